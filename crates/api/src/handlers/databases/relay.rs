//! Serves the `connect` and activity operations by relaying to a port of the database's container. This
//! avoids running a process in the container, which would count against the database's memory limit.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use temps_core::databases::{self, PROGRAM};
use temps_core::model::InstanceId;
use temps_wire::proto::{CommandInput, CommandOutput, StartCommand};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio_util::io::ReaderStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

use super::activity;
use crate::context::ApiContext;
use crate::result::ApiStream;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(200);
const MAX_RETRIES: usize = 5;
const BUFFER_BYTES: usize = 32 << 10;

/// Returns the address of a database container on this node, if `start` asks for an operation that can be
/// relayed to it. The operation is recognized by its command line.
pub(crate) fn find_target(context: &ApiContext, start: &StartCommand) -> Option<SocketAddr> {
    let state = context.ledger.state();
    let instance = state.instances.get(&InstanceId(start.instance?)).filter(|i| {
        i.node == context.ledger.node() && databases::is_alive(i) && databases::is_copy(&state, i.environment)
    })?;
    let engine = databases::owner(&state, instance.environment)?.database.settings.engine;
    let ports = [("connect", engine.port()), (activity::OPERATION, activity::PORT)];
    let (_, port) = ports.into_iter().find(|(operation, _)| start.words == [PROGRAM, *operation])?;
    let address: SocketAddr = instance.endpoint.as_ref()?.address.parse().ok()?;
    Some(SocketAddr::new(address.ip(), port))
}

/// Connects to `address`, sends `input` to it, and returns the response as command output. The relay ends
/// when the container closes the connection or the returned stream is dropped.
pub(crate) fn open(
    address: SocketAddr,
    mut input: BoxStream<'static, CommandInput>,
) -> ApiStream<CommandOutput> {
    let output = async move {
        let connection = tokio::time::timeout(CONNECT_TIMEOUT, connect(address)).await??;
        connection.set_nodelay(true)?;
        let (reader, mut writer) = connection.into_split();
        // Send from a separate task, because a client may write all of its input before it reads any output.
        let sending = AbortOnDropHandle::new(tokio::spawn(async move {
            while let Some(message) = input.next().await {
                if writer.write_all(&message.typed).await.is_err() {
                    break;
                }
            }
        }));
        // Treat a read error as the end of the output. PostgreSQL causes a connection reset when it closes
        // the socket with input still unread. No output is lost, because it has already sent its error
        // message.
        let chunks = ReaderStream::with_capacity(reader, BUFFER_BYTES)
            .filter_map(|chunk| std::future::ready(chunk.ok()));
        let messages =
            chunks.map(|text| CommandOutput { stream: "out".to_owned(), text, ..CommandOutput::default() });
        let exit = stream::once(async move {
            drop(sending);
            CommandOutput { exit_code: Some(0), ..CommandOutput::default() }
        });
        Ok::<_, std::io::Error>(messages.chain(exit).map(Ok::<_, Status>))
    };
    stream::once(output)
        .map_err(|error| Status::failed_precondition(format!("cannot connect to the primary: {error}")))
        .try_flatten()
        .boxed()
}

/// Connects to the database, and retries if the connection is refused. Retries are needed because Valkey
/// opens its port only a moment after it has become the primary.
async fn connect(address: SocketAddr) -> std::io::Result<TcpStream> {
    for _ in 0..MAX_RETRIES {
        match TcpStream::connect(address).await {
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionRefused => {
                tokio::time::sleep(RETRY_DELAY).await
            }
            result => return result,
        }
    }
    TcpStream::connect(address).await
}

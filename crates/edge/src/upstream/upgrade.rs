//! Single-use HTTP/1 connections to an instance or peer edge for protocol upgrades, driven by hyper.

use std::io;
use std::rc::Rc;

use hyper::client::conn::http1;
use tracing::debug;

use crate::http1::head::MAX_RESPONSE_HEADERS;
use crate::upstream::pool::ConnectionTask;
use crate::upstream::upload::RequestBody;

/// Allowance for the headers that a peer edge adds to a response.
const EDGE_HEADERS: usize = 8;

/// A connection for a single request that may upgrade the protocol.
#[derive(Debug)]
pub(crate) struct UpgradeConnection {
    pub(crate) sender: http1::SendRequest<RequestBody>,
    pub(crate) task: Rc<ConnectionTask>,
}

/// Performs the HTTP/1 handshake and spawns the connection's task. Any header of the response may be repaired,
/// because the connection is never reused.
pub(crate) async fn handshake<T>(io: T) -> io::Result<UpgradeConnection>
where
    T: hyper::rt::Read + hyper::rt::Write + Unpin + Send + 'static,
{
    let (sender, connection) = http1::Builder::new()
        .max_headers(MAX_RESPONSE_HEADERS + EDGE_HEADERS)
        .allow_spaces_after_header_name_in_responses(true)
        .allow_obsolete_multiline_headers_in_responses(true)
        .handshake(io)
        .await
        .map_err(io::Error::other)?;
    let task = tokio::task::spawn_local(async move {
        if let Err(error) = connection.with_upgrades().await {
            debug!(%error, "a connection for a protocol upgrade failed");
        }
    });
    Ok(UpgradeConnection { sender, task: Rc::new(ConnectionTask::new(task.abort_handle())) })
}

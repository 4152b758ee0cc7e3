//! Tunnels for upgraded connections: copies bytes in both directions until both sides close.

use std::io;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, copy_bidirectional};
use tracing::debug;

use super::observed::{IoObserver, ObservedIo};
use crate::client::monitoring::log_entry::LogRecord;
use crate::upstream::lease::Lease;
use crate::upstream::pool::UpstreamConnection;
use crate::upstream::websocket::{CloseInjector, CloseProgress, CloseState};
use crate::worker::Worker;

/// How long the client and application have to finish the WebSocket closing handshake.
const CLOSE_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);

/// Resources held for the lifetime of a tunnel.
#[derive(Debug)]
pub(crate) struct TunnelResources {
    pub(crate) connection: Option<UpstreamConnection>,
    /// Counts the tunnel as in flight at its instance.
    pub(crate) lease: Option<Lease>,
    /// The access log entry, written when the tunnel closes.
    pub(crate) record: Option<Rc<LogRecord>>,
    pub(crate) is_websocket: bool,
}

/// Joins the client and upstream connections once both are upgraded. Bytes that were buffered along with
/// either side's HTTP head are delivered first.
pub(crate) fn open(worker: &Rc<Worker>, client: OnUpgrade, upstream: OnUpgrade, resources: TunnelResources) {
    let guard = worker.open_tunnel();
    let task = resources.connection.as_ref().and_then(UpstreamConnection::upgrade_task).map(Rc::clone);
    let tunnel = tokio::task::spawn_local(async move {
        let upgrades = async { tokio::try_join!(client, upstream) };
        match upgrades.await {
            Ok((client, upstream)) => {
                let client = TokioIo::new(client);
                let mut upstream = TokioIo::new(upstream);
                let mut client = ObservedIo { io: client, observer: ByteCounter::default() };
                let result = match resources.lease.as_ref().filter(|_| resources.is_websocket) {
                    Some(lease) => copy_websocket(&mut client, upstream, lease).await,
                    None => copy_bidirectional(&mut client, &mut upstream).await.map(drop),
                };
                if let Err(error) = &result {
                    debug!(%error, "a tunnel failed");
                }
                if let Some(record) = &resources.record {
                    record.update(|entry| {
                        entry.bytes_in = client.observer.bytes_read;
                        entry.bytes_out = client.observer.bytes_written;
                        entry.error =
                            result.err().map(|error| format!("the tunnel was interrupted: {error}").into());
                    });
                }
            }
            Err(error) => debug!(%error, "a protocol upgrade failed"),
        }
        let TunnelResources { connection, lease, record, is_websocket: _ } = resources;
        drop((connection, lease, record, guard));
    });
    if let Some(connection_task) = task {
        connection_task.replace_task(tunnel.abort_handle());
    }
}

/// Proxies a WebSocket to a local instance. If the instance starts draining, closes the WebSocket according
/// to the close schedule.
async fn copy_websocket(
    client: &mut (impl AsyncRead + AsyncWrite + Unpin),
    upstream: impl AsyncRead + AsyncWrite + Unpin,
    lease: &Lease,
) -> io::Result<()> {
    let instance = &lease.pool.instance;
    let progress = CloseProgress::default();
    let mut client = ObservedIo { io: client, observer: &progress };
    let mut upstream = CloseInjector::new(upstream, &progress);
    let mut copy_future = pin!(copy_bidirectional(&mut client, &mut upstream));
    tokio::select! {
        result = &mut copy_future => return result.map(drop),
        () = instance.close_scheduler.wait_until_due() => progress.state.set(CloseState::Requested),
    }
    let close_future = std::future::poll_fn(|cx| match copy_future.as_mut().poll(cx) {
        Poll::Pending if progress.is_delivered() => Poll::Ready(None),
        poll => poll.map(Some),
    });
    let copy_result = close_future.await;
    if progress.state.get() == CloseState::Closed {
        instance.meter.record_socket_closed(lease.pool.worker);
    }
    match copy_result {
        Some(result) => result.map(drop),
        None => tokio::time::timeout(CLOSE_HANDSHAKE_TIMEOUT, copy_future)
            .await
            .map_or(Ok(()), |result| result.map(drop)),
    }
}

/// Counts a connection's bytes, so that the totals are available even after an error.
#[derive(Default)]
struct ByteCounter {
    bytes_read: u64,
    bytes_written: u64,
}

impl IoObserver for ByteCounter {
    fn on_read(&mut self, bytes: &[u8]) {
        self.bytes_read += bytes.len() as u64;
    }

    fn on_write(&mut self, n: usize) {
        self.bytes_written += n as u64;
    }
}

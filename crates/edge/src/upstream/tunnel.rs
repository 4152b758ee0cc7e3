//! A connection whose protocol changed: bytes both ways, until both ends are done.

use std::io;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, copy_bidirectional};
use tracing::debug;

use crate::client::log_entry::Record;
use crate::process::worker::Worker;
use crate::upstream::instance::Lease;
use crate::upstream::pool::Carrier;
use crate::upstream::watched::{Watch, Watched};
use crate::upstream::websocket::{Closable, Progress, State};

/// How long client and application have to finish the closing handshake of a WebSocket.
const HANDSHAKE: Duration = Duration::from_secs(2);

/// What lasts as long as a tunnel.
#[derive(Debug)]
pub(crate) struct Held {
    pub(crate) carrier: Option<Carrier>,
    /// A tunnel is in flight at its instance.
    pub(crate) lease: Option<Lease>,
    /// Its line in the log is written at its end.
    pub(crate) record: Option<Rc<Record>>,
    pub(crate) is_websocket: bool,
}

/// Joins both connections once each has changed its protocol. What either sent early is not lost: it
/// was read with the head, and comes first.
pub(crate) fn open(worker: &Rc<Worker>, client: OnUpgrade, upstream: OnUpgrade, held: Held) {
    let open = worker.open_tunnel();
    let line = held.carrier.as_ref().and_then(Carrier::line).map(Rc::clone);
    let tunnel = tokio::task::spawn_local(async move {
        let ends = async { tokio::try_join!(client, upstream) };
        match ends.await {
            Ok((client, upstream)) => {
                let (client, mut upstream) = (TokioIo::new(client), TokioIo::new(upstream));
                let mut client = Watched { io: client, watch: Counted::default() };
                let copied = match held.lease.as_ref().filter(|_| held.is_websocket) {
                    Some(lease) => copy_websocket(&mut client, upstream, lease).await,
                    None => copy_bidirectional(&mut client, &mut upstream).await.map(drop),
                };
                if let Err(error) = &copied {
                    debug!(%error, "a tunnel broke off");
                }
                if let Some(record) = &held.record {
                    record.note(|line| {
                        (line.bytes_in, line.bytes_out) = (client.watch.read, client.watch.written);
                        line.error =
                            copied.err().map(|error| format!("the tunnel broke off: {error}").into());
                    });
                }
            }
            Err(error) => debug!(%error, "a change of protocol broke off"),
        }
        let Held { carrier, lease, record, is_websocket: _ } = held;
        drop((carrier, lease, record, open));
    });
    if let Some(line) = line {
        line.carried_by(tunnel.abort_handle());
    }
}

/// Copies a WebSocket of an instance on this node, and closes it when its turn comes in the instance's drain.
async fn copy_websocket(
    client: &mut (impl AsyncRead + AsyncWrite + Unpin),
    upstream: impl AsyncRead + AsyncWrite + Unpin,
    lease: &Lease,
) -> io::Result<()> {
    let instance = &lease.pool.instance;
    let progress = Progress::default();
    let mut client = Watched { io: client, watch: &progress };
    let mut upstream = Closable::new(upstream, &progress);
    let mut copy = pin!(copy_bidirectional(&mut client, &mut upstream));
    tokio::select! {
        copied = &mut copy => return copied.map(drop),
        () = instance.closer.turn() => progress.state.set(State::Requested),
    }
    let ended = std::future::poll_fn(|cx| match copy.as_mut().poll(cx) {
        Poll::Pending if progress.is_delivered() => Poll::Ready(None),
        polled => polled.map(Some),
    });
    let ended = ended.await;
    if progress.state.get() == State::Closed {
        instance.gauge.socket_closed(lease.pool.worker);
    }
    match ended {
        Some(copied) => copied.map(drop),
        None => tokio::time::timeout(HANDSHAKE, copy).await.map_or(Ok(()), |copied| copied.map(drop)),
    }
}

/// Bytes of a connection, so that they are known however it ends.
#[derive(Default)]
struct Counted {
    read: u64,
    written: u64,
}

impl Watch for Counted {
    fn read(&mut self, bytes: &[u8]) {
        self.read += bytes.len() as u64;
    }

    fn wrote(&mut self, n: usize) {
        self.written += n as u64;
    }
}

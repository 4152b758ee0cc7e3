//! Pings the edges of all other nodes, so that no visitor's request is spent on finding out that one is dead.
//!
//! A ping is a request without an environment, which every version of the edge refuses at once. It takes the way of real
//! requests: the same port, mutual TLS, and a worker of the other edge.

use std::collections::BTreeSet;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use foldhash::HashMap;
use temps_core::model::NodeId;
use tokio::sync::Notify;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use crate::routing::reach::Liveness;
use crate::routing::table::Peer;
use crate::upstream::peer_client::PeerLink;
use crate::upstream::peer_tls::Tls;

/// Interval between pings while requests go to a peer.
const BUSY: Duration = Duration::from_millis(100);
/// Interval while none do, for every [`IDLE_PEERS`] peers.
const IDLE: Duration = Duration::from_millis(300);
const IDLE_PEERS: usize = 8;
/// After so many idle intervals the connection is replaced, as many firewalls block only new connections.
const RECONNECT: u32 = 30;
/// A ping without a response is given up after this time, with its connection.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Silence is counted in these steps and not by the clock, so that a pause of this process is not blamed on the peer.
const STEP: Duration = Duration::from_millis(50);

/// The silence after which a peer is suspect, or four round trips if that is longer; silent; and unreachable.
const SUSPECT: Duration = Duration::from_millis(300);
const SILENT: Duration = Duration::from_secs(1);
const UNREACHABLE: Duration = Duration::from_secs(3);

/// The pings to all peers. They stop when this is dropped.
#[derive(Debug)]
pub(crate) struct Pings {
    tls: Tls,
    /// Wakes whoever reports.
    news: Arc<Notify>,
    peers: HashMap<NodeId, (Arc<Peer>, AbortOnDropHandle<()>)>,
}

impl Pings {
    pub(crate) fn new(tls: Tls, news: Arc<Notify>) -> Self {
        Self { tls, news, peers: HashMap::default() }
    }

    /// Pings the peers of a new table, and no others.
    pub(crate) fn follow(&mut self, peers: &HashMap<NodeId, Arc<Peer>>) {
        self.peers.retain(|node, (known, _)| peers.get(node).is_some_and(|peer| Arc::ptr_eq(peer, known)));
        let idle = IDLE * u32::try_from(peers.len().div_ceil(IDLE_PEERS)).unwrap_or(1);
        for (node, peer) in peers {
            self.peers.entry(*node).or_insert_with(|| {
                let link = PeerLink::new(Arc::clone(peer), self.tls.clone());
                let pinger = Pinger {
                    link,
                    news: Arc::clone(&self.news),
                    idle,
                    silence: Duration::ZERO,
                    round_trip: Duration::ZERO,
                };
                (Arc::clone(peer), AbortOnDropHandle::new(spawn_local(pinger.run())))
            });
        }
    }

    /// The peers that are not known to respond: those that are unreachable, and the others.
    pub(crate) fn report(&self) -> (BTreeSet<NodeId>, BTreeSet<NodeId>) {
        let is = |node: &NodeId, liveness| self.peers[node].0.reach.is_at_least(liveness);
        let doubtful = self.peers.keys().filter(|node| is(node, Liveness::Unknown));
        doubtful.partition(|node| is(node, Liveness::Unreachable))
    }
}

/// Pings one peer.
struct Pinger {
    link: PeerLink,
    news: Arc<Notify>,
    idle: Duration,
    /// Since the first ping that has no response.
    silence: Duration,
    /// Smoothed.
    round_trip: Duration,
}

impl Pinger {
    async fn run(mut self) {
        let peer = Arc::clone(&self.link.peer);
        let mut connected = Instant::now();
        loop {
            // A worker that could not connect knows more than a connection that is open already.
            if connected.elapsed() > self.idle * RECONNECT || peer.down.is_down() {
                self.link.disconnect();
                connected = Instant::now();
            }
            let (began, was_unreachable) = (Instant::now(), peer.reach.is_at_least(Liveness::Unreachable));
            if let Err(error) = self.ping().await {
                if !was_unreachable && peer.reach.is_at_least(Liveness::Unreachable) {
                    warn!(node = %peer.node, address = peer.address, %error, "cannot reach the edge of another node");
                }
                self.link.disconnect();
                self.silence += STEP;
                sleep(if was_unreachable { BUSY } else { STEP }).await;
                continue;
            }
            if peer.reach.is_at_least(Liveness::Unreachable) {
                info!(node = %peer.node, address = peer.address, "the edge of another node responds again");
            }
            self.silence = Duration::ZERO;
            self.round_trip = (self.round_trip * 7 + began.elapsed().min(SILENT)) / 8;
            self.set(Liveness::Up);
            let due = Instant::now() + self.idle;
            sleep(BUSY).await;
            while !peer.reach.take_use() && Instant::now() < due {
                sleep(BUSY).await;
            }
        }
    }

    async fn ping(&mut self) -> io::Result<()> {
        let mut ping = pin!(timeout(TIMEOUT, self.link.ping()));
        loop {
            if let Some(liveness) = liveness(self.silence, self.round_trip) {
                self.set(liveness);
            }
            tokio::select! {
                biased;
                result = &mut ping => return result?,
                () = sleep(STEP) => self.silence += STEP,
            }
        }
    }

    fn set(&self, liveness: Liveness) {
        if self.link.peer.reach.set(liveness) {
            self.news.notify_one();
        }
    }
}

/// What a silence means; `None` while it means nothing.
fn liveness(silence: Duration, round_trip: Duration) -> Option<Liveness> {
    let suspect = SUSPECT.max(round_trip * 4);
    if silence >= UNREACHABLE {
        Some(Liveness::Unreachable)
    } else if silence >= SILENT.max(suspect * 2) {
        Some(Liveness::Silent)
    } else {
        (silence >= suspect).then_some(Liveness::Suspect)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Liveness, liveness};

    #[test]
    fn a_distant_peer_gets_more_time() {
        for (silence, round_trip, expected) in [
            (250, 1, None),
            (300, 1, Some(Liveness::Suspect)),
            (1_000, 1, Some(Liveness::Silent)),
            (750, 200, None),
            (1_000, 200, Some(Liveness::Suspect)),
            (1_600, 200, Some(Liveness::Silent)),
            (3_000, 900, Some(Liveness::Unreachable)),
        ] {
            let found = liveness(Duration::from_millis(silence), Duration::from_millis(round_trip));
            assert_eq!(found, expected, "{silence} ms at a round trip of {round_trip} ms");
        }
    }
}

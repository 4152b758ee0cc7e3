//! Pings all peer edges, so that a dead peer is detected before a client request fails on it.
//!
//! A ping is a request that names no environment, which every edge version rejects immediately. It takes the
//! same path as real requests: the same port, mutual TLS, and a worker of the peer.

use std::collections::BTreeSet;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use foldhash::HashMap;
use http::HeaderName;
use temps_core::model::NodeId;
use tokio::sync::Notify;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use crate::routing::reach::Liveness;
use crate::routing::table::Peer;
use crate::upstream::peer_client::PeerLink;
use crate::upstream::peer_tls::PeerTls;

/// A header in the response to a ping. It is set if the responder's routing table lists the pinging node as
/// lost, and contains that table's index.
pub(super) const LOST_AT: HeaderName = HeaderName::from_static("temps-lost-at");

/// Ping interval while a peer is receiving requests.
const BUSY_PING_INTERVAL: Duration = Duration::from_millis(100);
/// Base ping interval for idle peers. The actual interval grows by this much for every [`PEERS_PER_INTERVAL`]
/// peers.
const IDLE_INTERVAL: Duration = Duration::from_millis(300);
const PEERS_PER_INTERVAL: usize = 8;
/// Reconnect after this many idle intervals, to detect firewalls that block only new connections.
const PINGS_PER_RECONNECT: u32 = 30;
/// Time after which an unanswered ping and its connection are dropped.
const PING_TIMEOUT: Duration = Duration::from_secs(3);
/// The time without a response is counted in steps of this size instead of being read from the clock. That
/// way the peer is not blamed if this process is suspended.
const WAIT_TIMER_STEP: Duration = Duration::from_millis(50);

/// Time without a response after which a peer enters each [`Liveness`] state. The suspect threshold is at
/// least four round trips.
const SUSPECT_AFTER: Duration = Duration::from_millis(300);
const SILENT_AFTER: Duration = Duration::from_secs(1);
const UNREACHABLE_AFTER: Duration = Duration::from_secs(3);

/// The ping tasks for all peers. Dropping this stops them.
#[derive(Debug)]
pub(crate) struct PeerMonitor {
    tls: PeerTls,
    /// Wakes the control thread to send a report.
    wakeup: Arc<Notify>,
    peers: HashMap<NodeId, (Arc<Peer>, AbortOnDropHandle<()>)>,
}

impl PeerMonitor {
    pub(crate) fn new(tls: PeerTls, wakeup: Arc<Notify>) -> Self {
        Self { tls, wakeup, peers: HashMap::default() }
    }

    /// Starts and stops ping tasks to match the peers of a new routing table.
    pub(crate) fn set_peers(&mut self, peers: &HashMap<NodeId, Arc<Peer>>) {
        self.peers
            .retain(|node, (current, _)| peers.get(node).is_some_and(|peer| Arc::ptr_eq(peer, current)));
        let idle_interval =
            IDLE_INTERVAL * u32::try_from(peers.len().div_ceil(PEERS_PER_INTERVAL)).unwrap_or(1);
        for (node, peer) in peers {
            self.peers.entry(*node).or_insert_with(|| {
                let link = PeerLink::new(Arc::clone(peer), self.tls.clone());
                let pinger = Pinger {
                    link,
                    wakeup: Arc::clone(&self.wakeup),
                    idle_interval,
                    unanswered_for: Duration::ZERO,
                    smoothed_rtt: Duration::ZERO,
                };
                (Arc::clone(peer), AbortOnDropHandle::new(spawn_local(pinger.run())))
            });
        }
    }

    /// Returns two sets: the unreachable peers, and the remaining peers that are not known to be up.
    pub(crate) fn report(&self) -> (BTreeSet<NodeId>, BTreeSet<NodeId>) {
        let is_at_least = |node: &NodeId, liveness| self.peers[node].0.reachability.is_at_least(liveness);
        let unconfirmed_nodes = self.peers.keys().filter(|node| is_at_least(node, Liveness::Unknown));
        unconfirmed_nodes.partition(|node| is_at_least(node, Liveness::Unreachable))
    }
}

/// Pings one peer.
struct Pinger {
    link: PeerLink,
    wakeup: Arc<Notify>,
    idle_interval: Duration,
    /// Time since the first unanswered ping.
    unanswered_for: Duration,
    /// Smoothed round-trip time.
    smoothed_rtt: Duration,
}

impl Pinger {
    async fn run(mut self) {
        let peer = Arc::clone(&self.link.peer);
        let mut connected_at = Instant::now();
        loop {
            // Also reconnect if a worker failed to connect, because pings over an established connection
            // would hide that problem.
            if connected_at.elapsed() > self.idle_interval * PINGS_PER_RECONNECT || peer.down_marker.is_down()
            {
                self.link.disconnect();
                connected_at = Instant::now();
            }
            let started_at = Instant::now();
            let was_unreachable = peer.reachability.is_at_least(Liveness::Unreachable);
            if let Err(error) = self.ping().await {
                if !was_unreachable && peer.reachability.is_at_least(Liveness::Unreachable) {
                    warn!(node = %peer.node, address = peer.address, %error, "cannot reach the edge of another node");
                }
                self.link.disconnect();
                self.unanswered_for += WAIT_TIMER_STEP;
                sleep(if was_unreachable { BUSY_PING_INTERVAL } else { WAIT_TIMER_STEP }).await;
                continue;
            }
            if peer.reachability.is_at_least(Liveness::Unreachable) {
                info!(node = %peer.node, address = peer.address, "the edge of another node is responding again");
            }
            self.unanswered_for = Duration::ZERO;
            self.smoothed_rtt = (self.smoothed_rtt * 7 + started_at.elapsed().min(SILENT_AFTER)) / 8;
            self.set_liveness(Liveness::Up);
            let next_ping_at = Instant::now() + self.idle_interval;
            sleep(BUSY_PING_INTERVAL).await;
            while !peer.reachability.take_used_flag() && Instant::now() < next_ping_at {
                sleep(BUSY_PING_INTERVAL).await;
            }
        }
    }

    async fn ping(&mut self) -> io::Result<()> {
        let mut ping_future = pin!(timeout(PING_TIMEOUT, self.link.ping()));
        loop {
            if let Some(liveness) = liveness(self.unanswered_for, self.smoothed_rtt) {
                self.set_liveness(liveness);
            }
            tokio::select! {
                biased;
                result = &mut ping_future => return result?,
                () = sleep(WAIT_TIMER_STEP) => self.unanswered_for += WAIT_TIMER_STEP,
            }
        }
    }

    fn set_liveness(&self, liveness: Liveness) {
        if self.link.peer.reachability.set(liveness) {
            self.wakeup.notify_one();
        }
    }
}

/// Maps a period of silence to a liveness state. Returns `None` if it is below every threshold.
fn liveness(silence: Duration, round_trip: Duration) -> Option<Liveness> {
    let suspect_threshold = SUSPECT_AFTER.max(round_trip * 4);
    if silence >= UNREACHABLE_AFTER {
        Some(Liveness::Unreachable)
    } else if silence >= SILENT_AFTER.max(suspect_threshold * 2) {
        Some(Liveness::Silent)
    } else {
        (silence >= suspect_threshold).then_some(Liveness::Suspect)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Liveness, liveness};

    #[test]
    fn thresholds_scale_with_round_trip_time() {
        for (silence, round_trip, expected) in [
            (250, 1, None),
            (300, 1, Some(Liveness::Suspect)),
            (1_000, 1, Some(Liveness::Silent)),
            (750, 200, None),
            (1_000, 200, Some(Liveness::Suspect)),
            (1_600, 200, Some(Liveness::Silent)),
            (3_000, 900, Some(Liveness::Unreachable)),
        ] {
            let actual = liveness(Duration::from_millis(silence), Duration::from_millis(round_trip));
            assert_eq!(actual, expected, "{silence} ms at a round trip of {round_trip} ms");
        }
    }
}

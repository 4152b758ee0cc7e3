//! The compiled routing table that workers read: immutable, shared and fast to search.
//!
//! Unchanged parts are shared between successive tables, so their counters carry over and old tables use
//! little memory.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use foldhash::HashMap;
use http::StatusCode;
use temps_core::model::{EnvironmentId, InstanceId, Maintenance, NodeId, ReleaseId, SharedMap};
use temps_core::routing::table::{
    ByEnvironment, Challenge, InternalHostname, Protocol, Service, StickyCookie,
};
use temps_identity::CertSubject;
use tokio::sync::Notify;
use tracing::info;

use crate::assets::archive::Archive;
use crate::client::requests::admission::RouteOptions;
use crate::counters::{Cursors, EnvironmentMeter, ReleaseMeter, ShardedCounter};
use crate::routing::access::Access;
use crate::routing::hosts::HostIndex;
use crate::routing::outlier::{Failure, OutlierState};
use crate::routing::reach::{Liveness, Reachability};
use crate::routing::stall::StallDetector;
use crate::upstream::limiter::Limiter;
use crate::upstream::websocket::CloseScheduler;

/// After a target refuses a connection, it is skipped for this long if other targets are available.
const DOWN_DURATION_MS: u64 = 1_000;

/// How long a target stays marked down during a reconnect attempt. Longer than any connect timeout.
const RECONNECT_WINDOW_MS: u64 = 2_500;

/// Milliseconds since the edge started.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Uptime(Instant);

impl Uptime {
    pub(crate) fn start() -> Self {
        Self(Instant::now())
    }

    /// Returns a clock that started an hour ago, so that tests can use past timestamps.
    #[cfg(test)]
    pub(crate) fn started_an_hour_ago() -> Self {
        Self(Instant::now() - std::time::Duration::from_secs(3600))
    }

    pub(crate) fn now(self) -> u64 {
        u64::try_from(self.0.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}

/// Marks an address as down for a short time after a failed connection attempt.
#[derive(Debug)]
pub(crate) struct DownMarker {
    down_until: AtomicU64,
    uptime: Uptime,
}

impl DownMarker {
    pub(crate) fn new(uptime: Uptime) -> Self {
        Self { down_until: AtomicU64::new(0), uptime }
    }

    pub(crate) fn mark_down(&self) {
        self.down_until.store(self.uptime.now() + DOWN_DURATION_MS, Ordering::Relaxed);
    }

    /// Records a new connection attempt. If the address was marked down, other requests keep avoiding it
    /// while the attempt runs.
    pub(crate) fn begin_attempt(&self) {
        if self.down_until.load(Ordering::Relaxed) != 0 {
            self.down_until.store(self.uptime.now() + RECONNECT_WINDOW_MS, Ordering::Relaxed);
        }
    }

    /// Clears the mark after a successful connection.
    pub(crate) fn clear(&self) {
        if self.down_until.load(Ordering::Relaxed) != 0 {
            self.down_until.store(0, Ordering::Relaxed);
        }
    }

    pub(crate) fn is_down(&self) -> bool {
        // Read the clock only if the address was marked down.
        let down_until = self.down_until.load(Ordering::Relaxed);
        down_until != 0 && self.uptime.now() < down_until
    }
}

/// One incarnation of a local instance, at one address.
#[derive(Debug)]
pub(crate) struct Instance {
    /// An ID that is unique within this edge process.
    pub(crate) uid: u64,
    pub(crate) id: InstanceId,
    pub(crate) release: ReleaseId,
    pub(crate) address: SocketAddr,
    pub(crate) protocol: Protocol,
    pub(crate) in_flight: ShardedCounter,
    /// Counters shared by all instances of the release.
    pub(crate) meter: Arc<ReleaseMeter>,
    /// Set once the instance is removed from routing. From then on its connections are not pooled, and the
    /// edge reports to the server as soon as the last request finishes.
    pub(crate) withdrawn: AtomicBool,
    pub(crate) stall_detector: StallDetector,
    pub(crate) limiter: Option<Limiter>,
    pub(crate) close_scheduler: CloseScheduler,
    pub(crate) down_marker: DownMarker,
    pub(crate) outlier: OutlierState,
    pub(crate) uptime: Uptime,
    /// Wakes the control thread to send a report.
    pub(crate) wakeup: Arc<Notify>,
}

impl Instance {
    /// Feeds a response status into outlier detection.
    pub(crate) fn record_status(&self, status: StatusCode) {
        if matches!(status.as_u16(), 502..=504) {
            self.record_failure(Failure::Gateway);
        } else if self.outlier.record_success(|| self.uptime.now()) {
            info!(instance = %self.id, "an ejected instance is responding again");
        }
    }

    /// Feeds a failure into outlier detection, unless the instance has been removed from routing.
    pub(crate) fn record_failure(&self, failure: Failure) {
        if self.withdrawn.load(Ordering::Acquire) {
            return;
        }
        if let Some(millis) = self.outlier.record_failure(failure, self.uptime.now()) {
            info!(instance = %self.id, ?failure, millis, "ejected an instance after consecutive failures");
        }
    }
}

/// A route's entry for a local instance.
#[derive(Debug)]
pub(crate) struct LocalInstance {
    pub(crate) instance: Arc<Instance>,
    pub(crate) release: ReleaseId,
    pub(crate) draining: bool,
}

/// Counts requests forwarded to a release on another node that are not yet known to have arrived.
#[derive(Debug)]
pub(crate) struct PendingForwards(pub(crate) ShardedCounter);

/// A weighted backend: one release on one node.
#[derive(Debug)]
pub(crate) struct Backend {
    pub(crate) release: ReleaseId,
    pub(crate) node: NodeId,
    pub(crate) weight: u64,
    /// Always at least one.
    pub(crate) instance_count: u64,
    pub(crate) pending_forwards: Arc<PendingForwards>,
}

/// The edge of another node.
#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) node: NodeId,
    pub(crate) address: String,
    /// The node's public key fingerprint, as registered in the cluster. Empty if the routing table omits it.
    pub(crate) key: String,
    pub(crate) down_marker: DownMarker,
    pub(crate) reachability: Reachability,
    /// Set while the peer considers this edge's node lost: the index (version) of the peer's routing table
    /// that says so. 0 at all other times.
    pub(crate) lost_us_at: AtomicU64,
}

impl Peer {
    /// Returns whether requests should avoid this peer if another target is available.
    pub(crate) fn should_avoid(&self) -> bool {
        self.reachability.is_at_least(Liveness::Suspect) || self.down_marker.is_down()
    }
}

#[derive(Debug)]
pub(crate) struct Route {
    pub(crate) environment: EnvironmentId,
    /// The path prefix, without a trailing `/`. `None` if the route matches all paths.
    pub(crate) prefix: Option<Box<str>>,
    pub(crate) backends: Vec<Backend>,
    pub(crate) sticky: Option<StickyCookie>,
    pub(crate) maintenance: Option<Arc<Maintenance>>,
    pub(crate) local_instances: Vec<LocalInstance>,
    /// Number of serving instances across all nodes.
    pub(crate) serving_count: u64,
    pub(crate) redirect_to_https: bool,
    /// HSTS `max-age`, in seconds.
    pub(crate) hsts_max_age: Option<u64>,
    /// Options applied before a request is proxied. `None` if the route has none.
    pub(crate) options: Option<RouteOptions>,
    pub(crate) access: Access,
    pub(crate) meter: Arc<EnvironmentMeter>,
    pub(crate) cursors: Cursors,
    /// The releases in `backends`, newest first.
    pub(crate) releases: Vec<ReleaseId>,
    /// The release being rolled out, which gets new long-lived connections.
    pub(crate) incoming_release: Option<ReleaseId>,
    /// Nodes with a hung instance. Retryable requests that are waiting on these nodes are hedged.
    pub(crate) hung_nodes: BTreeSet<NodeId>,
    pub(crate) archives: Arc<[Archive]>,
}

impl Route {
    /// Returns whether more than one release has serving instances.
    pub(crate) fn has_multiple_releases(&self) -> bool {
        self.releases.len() > 1
    }
}

#[derive(Debug, Default)]
pub(crate) struct CompiledTable {
    /// Sequence number of the routing table within this edge process.
    pub(crate) seq: u64,
    pub(crate) node: NodeId,
    pub(crate) hosts: Arc<HostIndex>,
    pub(crate) environments: SharedMap<EnvironmentId, Arc<[Route]>>,
    pub(crate) peers: HashMap<NodeId, Arc<Peer>>,
    /// Whether `peers` lists every other node of the cluster.
    pub(crate) peers_complete: bool,
    /// See [`temps_core::routing::table::Table::out_of_service`].
    pub(crate) out_of_service: bool,
    pub(crate) index: u64,
    /// The peers whose nodes the cluster considers lost. This edge notifies them that their routing tables
    /// are outdated.
    pub(crate) lost_peers: BTreeSet<NodeId>,
    pub(crate) challenges: Vec<Challenge>,
    /// Internal host names, grouped by the environment that can resolve them.
    pub(crate) names: ByEnvironment<InternalHostname>,
    /// Non-HTTP processes that are reachable through internal host names.
    pub(crate) services: ByEnvironment<Service>,
}

impl CompiledTable {
    /// Returns whether the certificate's key is the one registered for its node, or `None` if that node is
    /// unknown.
    pub(crate) fn is_peer(&self, subject: &CertSubject) -> Option<bool> {
        if !self.peers_complete {
            return Some(true);
        }
        self.peers.get(&subject.node).map(|peer| peer.key == subject.key)
    }

    /// Returns whether all peers are unreachable while some route has only remote instances.
    pub(crate) fn is_isolated(&self) -> bool {
        let is_remote =
            |route: &Route| !route.backends.is_empty() && route.backends.iter().all(|c| c.node != self.node);
        self.peers.values().all(|peer| peer.reachability.is_at_least(Liveness::Unreachable))
            && self.environments.iter().any(|(_, routes)| routes.iter().any(is_remote))
    }

    /// Whether this routing table is known to be outdated, because a peer has a newer table that lists this
    /// node as lost. That means that this node's server has stopped sending current tables.
    pub(crate) fn is_outdated(&self) -> bool {
        self.peers.values().any(|peer| peer.lost_us_at.load(Ordering::Relaxed) > self.index)
    }

    #[cfg(test)]
    pub(crate) fn find(&self, host: &str, path: &str) -> Option<&Route> {
        super::lookup::RouteLookup::new(host, path).route(self)
    }

    pub(crate) fn routes(&self, environment: EnvironmentId) -> &[Route] {
        self.environments.get(&environment).map_or(&[], |routes| routes)
    }

    pub(crate) fn service(&self, (environment, process): &(EnvironmentId, String)) -> Option<&Service> {
        self.services.get(*environment).iter().find(|service| service.process == *process)
    }
}

/// A new routing table, and the changes that each worker must apply with it.
#[derive(Clone, Debug)]
pub(crate) struct TableUpdate {
    pub(crate) table: Arc<CompiledTable>,
    /// For each remote backend that this update removes, its counter of pending forwarded requests.
    pub(crate) removed_backends: Vec<Arc<PendingForwards>>,
    /// Instances that no longer take new requests, by UID.
    pub(crate) withdrawals: Vec<(u64, Withdrawal)>,
}

/// Why an instance no longer takes new requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Withdrawal {
    /// Still in the routing table, finishing its in-flight requests.
    Draining,
    /// Removed from the routing table after draining. In-flight requests run to completion.
    Drained,
    /// Removed from the routing table while serving, because it exited on its own. It will not respond.
    Exited,
}

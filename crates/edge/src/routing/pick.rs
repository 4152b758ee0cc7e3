//! Load balancing: picks a release, node and instance for a route, without I/O.
//!
//! Releases and nodes are picked by weight using an additive low-discrepancy sequence rather than random
//! numbers, so traffic matches the weights closely even over a few requests.

use std::cell::LazyCell;
use std::sync::Arc;

use temps_core::model::{NodeId, ReleaseId};

use crate::routing::access::Permit;
use crate::routing::outlier::Availability;
use crate::routing::reach::Liveness;
use crate::routing::sticky::Preference;
use crate::routing::table::{
    Backend, CompiledTable, DownMarker, Instance, LocalInstance, Peer, PendingForwards, Route,
};

mod outliers;

/// Which instances a peer edge may pick for a forwarded request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Selector {
    /// An instance of this release.
    Release(ReleaseId),
    /// Any instance that takes new requests.
    Any,
}

impl Selector {
    pub(crate) fn release(self) -> Option<ReleaseId> {
        match self {
            Self::Release(release) => Some(release),
            Self::Any => None,
        }
    }
}

/// Targets that a request must avoid, because it has already failed on them or may not access them.
#[derive(Debug, Default)]
pub(crate) struct Exclusions {
    pub(crate) instances: Vec<u64>,
    pub(crate) peers: Vec<(NodeId, Selector)>,
    /// Releases to avoid. Either the release lacks the requested file, or one of its instances was stopped
    /// before responding and the others may be stopping too.
    pub(crate) releases: Vec<ReleaseId>,
    /// The releases that the request may reach. Set from the current routing table before each pick.
    pub(crate) permit: Permit,
}

impl Exclusions {
    fn is_first_attempt(&self) -> bool {
        self.instances.is_empty() && self.peers.is_empty()
    }

    pub(crate) fn has_tried_peer(&self, node: NodeId, selector: Selector) -> bool {
        self.peers.contains(&(node, selector))
    }

    pub(crate) fn allows_release(&self, release: ReleaseId) -> bool {
        !self.releases.contains(&release)
    }
}

/// The target picked for a request.
#[derive(Debug)]
pub(crate) enum Pick<'t> {
    /// An instance on this node.
    Local(&'t Arc<Instance>),
    /// The edge of another node.
    Remote(&'t Arc<Peer>, Selector, Option<&'t Arc<PendingForwards>>),
    /// No target is left to try.
    Unavailable,
}

/// Whether to consider targets that recently refused a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tier {
    Preferred,
    Fallback,
}

impl Tier {
    const ALL: [Tier; 2] = [Tier::Preferred, Tier::Fallback];

    fn includes(self, down: &DownMarker) -> bool {
        self == Tier::Fallback || !down.is_down()
    }

    /// Whether this tier includes `peer`. No tier includes an unresponsive peer, because a request sent there
    /// may be lost.
    fn includes_peer(self, peer: &Peer) -> bool {
        match self {
            Tier::Preferred => !peer.should_avoid(),
            Tier::Fallback => !peer.reachability.is_at_least(Liveness::Silent),
        }
    }
}

/// Whether the routing table may be out of date.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Freshness {
    /// A server keeps the table up to date.
    Fresh,
    /// No server is connected to update the table.
    Stale,
}

/// Picks the target for a client request.
pub(crate) fn pick<'t>(
    table: &'t CompiledTable,
    route: &'t Route,
    preference: Option<Preference>,
    exclusions: &Exclusions,
    freshness: Freshness,
    worker: usize,
) -> Pick<'t> {
    if !exclusions.releases.is_empty()
        && let Some(pick) = pick_other_release(table, route, exclusions, worker)
    {
        return pick;
    }
    // If the preferred release is unavailable, fall back to any release.
    for preference in preference.map(Some).into_iter().chain([None]) {
        for tier in Tier::ALL {
            let is_preferred = |release| preference.is_none_or(|preference| preference.allows(release));
            if let Some(pick) = pick_by_weight(table, route, is_preferred, exclusions, worker, tier) {
                return pick;
            }
        }
    }
    // Try targets outside the route's backends only if an attempt has failed or the routing table may be
    // stale.
    if exclusions.is_first_attempt() && freshness == Freshness::Fresh {
        return Pick::Unavailable;
    }
    for tier in Tier::ALL {
        if let Some(instance) = pick_instance(route, None, exclusions, worker, tier) {
            return Pick::Local(instance);
        }
        let mut peers: Vec<_> = table.peers.values().filter(|peer| tier.includes_peer(peer)).collect();
        peers.sort_by_key(|peer| peer.node);
        if let Some(peer) =
            peers.into_iter().find(|peer| !exclusions.has_tried_peer(peer.node, Selector::Any))
        {
            return Pick::Remote(peer, Selector::Any, None);
        }
    }
    Pick::Unavailable
}

/// Picks a local instance or a remote node from a release that is not in [`Exclusions::releases`].
pub(crate) fn pick_other_release<'t>(
    table: &'t CompiledTable,
    route: &'t Route,
    exclusions: &Exclusions,
    worker: usize,
) -> Option<Pick<'t>> {
    pick_by_weight(
        table,
        route,
        |release| exclusions.allows_release(release),
        exclusions,
        worker,
        Tier::Preferred,
    )
}

/// Picks a local instance for a request forwarded by another edge.
pub(crate) fn pick_for_peer<'t>(
    route: &'t Route,
    selector: Selector,
    exclusions: &Exclusions,
    worker: usize,
) -> Option<&'t Arc<Instance>> {
    let release = match selector {
        Selector::Release(release) => Some(release),
        Selector::Any => None,
    };
    // An instance was stopped while handling this request. Let the forwarding edge retry it on another
    // release.
    let is_alternative =
        |choice: &Backend| exclusions.permit.weight(choice) > 0 && exclusions.allows_release(choice.release);
    if !exclusions.releases.is_empty() && route.backends.iter().any(is_alternative) {
        return None;
    }
    let mut pick = None;
    for tier in Tier::ALL {
        pick = pick.or_else(|| pick_instance(route, release, exclusions, worker, tier));
    }
    // A draining instance serves only peers that ask for its exact release. Such peers have not seen the new
    // routing table yet.
    let draining_fallback = || match selector {
        Selector::Release(release) => pick_round_robin(route, worker, |local| {
            local.release == release
                && exclusions.permit.allows(release)
                && local.draining
                && exclusions.releases.is_empty()
                && !exclusions.instances.contains(&local.instance.uid)
        }),
        Selector::Any => None,
    };
    pick.or_else(draining_fallback)
}

/// Picks a release that has a usable target, in exact proportion to its weight. Then picks one of its nodes
/// by weight, but prefers the local node if that is not noticeably busier.
///
/// The request stays local if the local instance's in-flight count is below the remote node's per-instance
/// average plus one. For remote nodes, this edge counts only the requests that it forwarded itself.
///
/// Under light load, all requests therefore stay on the node they arrived at. If all clients connect to one
/// node, its instances fill up first, and further requests are distributed by weight until the other nodes
/// are equally busy. If clients connect to all nodes, each edge underestimates the others' load, so under
/// heavy load nodes are picked by weight alone.
///
/// Conversely, if the local node is picked but another is clearly less busy, the request goes there. This
/// comparison assumes that every edge sends that node as many requests as this edge does.
fn pick_by_weight<'t>(
    table: &'t CompiledTable,
    route: &'t Route,
    is_wanted: impl Fn(ReleaseId) -> bool,
    exclusions: &Exclusions,
    worker: usize,
    tier: Tier,
) -> Option<Pick<'t>> {
    let is_wanted_backend =
        |choice: &Backend| exclusions.permit.weight(choice) > 0 && is_wanted(choice.release);
    let has_target = |choice: &Backend, filter: fn(&LocalInstance, &Exclusions) -> bool| {
        let is_eligible = |local: &LocalInstance| {
            is_candidate(local, Some(choice.release), exclusions, tier) && filter(local, exclusions)
        };
        is_wanted_backend(choice)
            && if choice.node == table.node {
                route.local_instances.iter().any(is_eligible)
            } else {
                !exclusions.has_tried_peer(choice.node, Selector::Release(choice.release))
                    && table.peers.get(&choice.node).is_some_and(|peer| tier.includes_peer(peer))
            }
    };
    let is_usable = |choice: &Backend| has_target(choice, |_, _| true);
    // If all local instances of a release are ejected, prefer another node that runs it.
    let is_healthy = |choice: &Backend| has_target(choice, is_available);
    let release_backends = |release| route.backends.iter().filter(move |choice| choice.release == release);
    let weight = |choice: &Backend| {
        if is_usable(choice) || release_backends(choice.release).any(is_usable) {
            exclusions.permit.weight(choice)
        } else {
            0
        }
    };
    let cursor = route.cursors.next_backend_point(worker);
    let mut backend = backend_at(cursor, route.backends.iter(), weight)?;
    if !is_healthy(backend) {
        let cursor = cursor.rotate_left(32);
        let weight_if = |choice: &Backend, is_eligible: bool| {
            if is_eligible { exclusions.permit.weight(choice) } else { 0 }
        };
        backend = backend_at(cursor, release_backends(backend.release), |choice| {
            weight_if(choice, is_healthy(choice))
        })
        .or_else(|| {
            backend_at(cursor, release_backends(backend.release), |choice| {
                weight_if(choice, is_usable(choice))
            })
        })?;
    }
    let release = Some(backend.release);
    if backend.node == table.node {
        let instance = pick_instance(route, release, exclusions, worker, tier)?;
        let others = release_backends(backend.release).filter(|c| c.node != table.node);
        let waiting = LazyCell::new(|| instance.stall_detector.pending_requests());
        let is_much_idler = |other: &&Backend| {
            *waiting > (forwarded_load(other) + 1) * (table.peers.len() as u64 + 1)
                && tier == Tier::Preferred
                && is_healthy(other)
                && !instance.outlier.is_probing()
        };
        match others.filter(is_much_idler).min_by_key(|other| forwarded_load(other)) {
            Some(other) => backend = other,
            None => return Some(Pick::Local(instance)),
        }
    } else if tier == Tier::Preferred
        && release_backends(backend.release).any(|c| c.node == table.node && is_healthy(c))
        && let Some(instance) = pick_instance(route, release, exclusions, worker, tier)
        // A request that was chosen to probe an ejected instance must go to that instance.
        && (instance.outlier.is_probing()
            || instance.in_flight.sum() * backend.instance_count < backend.pending_forwards.0.sum() + backend.instance_count)
    {
        return Some(Pick::Local(instance));
    }
    let peer = table.peers.get(&backend.node)?;
    Some(Pick::Remote(peer, Selector::Release(backend.release), Some(&backend.pending_forwards)))
}

/// Returns the average number of this edge's pending requests per instance of a remote backend.
fn forwarded_load(backend: &Backend) -> u64 {
    backend.pending_forwards.0.sum() / backend.instance_count
}

/// Scales `cursor` to the total weight and returns the backend whose range contains it.
fn backend_at<'t>(
    cursor: u64,
    choices: impl Iterator<Item = &'t Backend> + Clone,
    weight: impl Fn(&Backend) -> u64,
) -> Option<&'t Backend> {
    let total: u64 = choices.clone().map(&weight).sum();
    let mut point = u64::try_from((u128::from(cursor) * u128::from(total)) >> 64).unwrap_or(0);
    choices.into_iter().find(|choice| {
        let weight = weight(choice);
        let contains_point = point < weight;
        point = point.saturating_sub(weight);
        contains_point
    })
}

/// Returns whether a local instance accepts new requests and, if `release` is given, belongs to that release.
pub(crate) fn is_candidate(
    local: &LocalInstance,
    release: Option<ReleaseId>,
    exclusions: &Exclusions,
    tier: Tier,
) -> bool {
    !local.draining
        && exclusions.permit.allows(local.release)
        && release.is_none_or(|release| release == local.release)
        && !exclusions.instances.contains(&local.instance.uid)
        && tier.includes(&local.instance.down_marker)
}

/// Returns whether outlier detection lets the instance take this request. Retries are never used as probes.
fn is_available(local: &LocalInstance, exclusions: &Exclusions) -> bool {
    let instance = &local.instance;
    instance.outlier.is_healthy()
        || match instance.outlier.availability(instance.uptime.now()) {
            Availability::Share(_) => true,
            Availability::ProbeDue => exclusions.is_first_attempt(),
            Availability::Ejected => false,
        }
}

fn pick_instance<'t>(
    route: &'t Route,
    release: Option<ReleaseId>,
    exclusions: &Exclusions,
    worker: usize,
    tier: Tier,
) -> Option<&'t Arc<Instance>> {
    let is_eligible = |local: &LocalInstance| is_candidate(local, release, exclusions, tier);
    let is_healthy_or_excluded =
        |local: &LocalInstance| local.instance.outlier.is_healthy() || !is_eligible(local);
    if route.local_instances.iter().all(is_healthy_or_excluded) {
        return pick_round_robin(route, worker, is_eligible);
    }
    let instance_count = route
        .local_instances
        .iter()
        .filter(|local| is_candidate(local, release, exclusions, Tier::Fallback))
        .count();
    let candidates = route
        .local_instances
        .iter()
        .filter(|local| is_eligible(local))
        .map(|local| &local.instance)
        .collect();
    let cursor = route.cursors.next_instance(worker);
    outliers::choose_instance(candidates, instance_count, cursor, exclusions)
}

/// Picks the less busy of two adjacent candidates, advancing round-robin with each pick.
fn pick_round_robin(
    route: &Route,
    worker: usize,
    is_eligible: impl Fn(&LocalInstance) -> bool,
) -> Option<&Arc<Instance>> {
    let candidates = || route.local_instances.iter().filter(|local| is_eligible(local));
    let n = candidates().count();
    if n == 0 {
        return None;
    }
    let cursor = route.cursors.next_instance(worker);
    let first = candidates().nth(cursor % n)?;
    let second_candidate = candidates().nth((cursor + 1) % n)?;
    Some(less_busy(&first.instance, &second_candidate.instance))
}

fn less_busy<'t>(first: &'t Arc<Instance>, second: &'t Arc<Instance>) -> &'t Arc<Instance> {
    if second.in_flight.sum() < first.in_flight.sum() { second } else { first }
}

#[cfg(test)]
mod tests;

//! Compiles the server's routing table into the form that workers read, reusing unchanged parts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use foldhash::HashMap;
use temps_core::model::{EnvironmentId, InstanceId, NodeId, ReleaseId, SharedMap};
use temps_core::routing::table::{self, ByEnvironment, Table, Target};
use tokio::sync::Notify;
use tracing::warn;

use crate::assets::archive::Archives;
use crate::client::requests::admission::RouteOptions;
use crate::counters::{Cursors, ShardedCounter};
use crate::process::tally::TrafficTally;
use crate::routing::access::Access;
use crate::routing::hosts::HostIndex;
use crate::routing::outlier::OutlierState;
use crate::routing::reach::Reachability;
use crate::routing::stall::StallDetector;
use crate::routing::table::{
    Backend, CompiledTable, DownMarker, Instance, LocalInstance, Peer, PendingForwards, Route, TableUpdate,
    Uptime, Withdrawal,
};
use crate::upstream::limiter::Limiter;
use crate::upstream::websocket::CloseScheduler;

type BackendKey = (EnvironmentId, ReleaseId, NodeId);

/// An instance, and the sequence number of the first routing table that no longer lists it.
#[derive(Debug)]
struct TrackedInstance {
    instance: Arc<Instance>,
    environment: EnvironmentId,
    removed_at: Option<u64>,
}

/// Compiles routing tables into [`TableUpdate`]s, and holds the data that persists from one table to the
/// next.
#[derive(Debug)]
pub(crate) struct Compiler {
    worker_count: usize,
    uptime: Uptime,
    wakeup: Arc<Notify>,
    seq: u64,
    next_uid: u64,
    /// The node and routes of the previous routing table. `environments` and `hosts` hold their compiled
    /// form.
    node: NodeId,
    routes: ByEnvironment<table::Route>,
    environments: SharedMap<EnvironmentId, Arc<[Route]>>,
    hosts: Arc<HostIndex>,
    /// Environments with instances on this node.
    local_environments: BTreeSet<EnvironmentId>,
    instances: BTreeMap<Target, TrackedInstance>,
    pending_forwards: HashMap<BackendKey, Arc<PendingForwards>>,
    peers: HashMap<NodeId, Arc<Peer>>,
    pub(crate) tally: TrafficTally,
    archives: Archives,
}

impl Compiler {
    pub(crate) fn new(worker_count: usize, uptime: Uptime, wakeup: Arc<Notify>) -> Self {
        Self {
            worker_count,
            uptime,
            wakeup,
            seq: 0,
            next_uid: 0,
            node: NodeId::default(),
            routes: ByEnvironment::default(),
            environments: SharedMap::default(),
            hosts: Arc::default(),
            local_environments: BTreeSet::new(),
            instances: BTreeMap::new(),
            pending_forwards: HashMap::default(),
            peers: HashMap::default(),
            tally: TrafficTally::new(worker_count),
            archives: Archives::default(),
        }
    }

    pub(crate) fn with_archives(self, archives: Archives) -> Self {
        Self { archives, ..self }
    }

    pub(crate) fn compile(&mut self, table: &Table) -> TableUpdate {
        self.seq += 1;
        self.update_peers(table);
        let previous_routes = std::mem::replace(&mut self.routes, table.routes.clone());
        let mut changed_environments = table.routes.differing_environments(&previous_routes);
        if std::mem::replace(&mut self.node, table.node) != table.node {
            changed_environments.extend(table.routes.iter().map(|route| route.environment));
        }
        self.local_environments.extend(&changed_environments);
        self.local_environments
            .retain(|id| table.routes.get(*id).iter().any(|route| !route.local_targets.is_empty()));
        let listed_targets = self.update_instances(table);
        let mut removed_backends = Vec::new();
        for id in changed_environments.iter().copied() {
            removed_backends.extend(self.update_backends(previous_routes.get(id), table.routes.get(id)));
            let routes: Arc<[_]> = table.routes.get(id).iter().map(|spec| self.compile_route(spec)).collect();
            if routes.is_empty() {
                self.environments.remove(&id);
            } else {
                self.environments.insert(id, routes);
            }
        }
        if !changed_environments
            .iter()
            .all(|id| HostIndex::has_same_mounts(previous_routes.get(*id), table.routes.get(*id)))
        {
            self.hosts =
                Arc::new(HostIndex::build(self.environments.iter().map(|(id, _)| table.routes.get(*id))));
        }
        let compiled_table = CompiledTable {
            seq: self.seq,
            node: table.node,
            hosts: Arc::clone(&self.hosts),
            environments: self.environments.clone(),
            peers_complete: table.peers_complete,
            out_of_service: table.out_of_service,
            index: table.index,
            lost_peers: table.lost_peers.clone(),
            peers: self.peers.clone(),
            challenges: table.challenges.clone(),
            names: table.names.clone(),
            services: table.services.clone(),
        };
        TableUpdate {
            table: Arc::new(compiled_table),
            removed_backends,
            withdrawals: self.withdraw_instances(&listed_targets),
        }
    }

    /// Drops the traffic counters of environments that are no longer in the routing table.
    pub(crate) fn sweep_counters(&mut self, now: std::time::Instant) {
        self.tally.sweep(now, |id| self.environments.get(&id).is_some());
    }

    /// Returns the sequence number of the latest routing table.
    pub(crate) fn latest_seq(&self) -> u64 {
        self.seq
    }

    /// Returns the number of in-flight requests and streams per instance, including instances that were
    /// removed from the routing table.
    ///
    /// `acknowledged_seq` is the sequence number of the routing table that all workers use. This call stops
    /// tracking idle instances that were removed in that table or earlier.
    pub(crate) fn in_flight(&mut self, acknowledged_seq: u64) -> BTreeMap<InstanceId, u64> {
        let mut counts = BTreeMap::new();
        self.instances.retain(|_, tracked| {
            let n = tracked.instance.in_flight.sum();
            if n > 0 {
                *counts.entry(tracked.instance.id).or_insert(0) += n;
            }
            n > 0 || tracked.removed_at.is_none_or(|seq| seq > acknowledged_seq)
        });
        counts
    }

    /// Samples the instances, and returns those that have pending requests but have not responded for a while.
    pub(crate) fn stalled_instances(&self) -> BTreeSet<InstanceId> {
        let now = self.uptime.now();
        let mut stalled = BTreeSet::new();
        for TrackedInstance { instance, .. } in self.instances.values() {
            stalled.extend(instance.stall_detector.sample(now).then_some(instance.id));
            instance.stall_detector.count_backlog(now, &instance.meter);
        }
        stalled
    }

    pub(crate) fn busy_instances(&self) -> BTreeSet<InstanceId> {
        let now = self.uptime.now();
        let instances = self.instances.values().map(|tracked| &tracked.instance);
        instances
            .filter(|instance| instance.stall_detector.is_busy(now))
            .map(|instance| instance.id)
            .collect()
    }

    /// Returns the in-flight counts by release, for all tracked instances.
    pub(crate) fn in_flight_by_release(&self) -> BTreeMap<EnvironmentId, BTreeMap<ReleaseId, u64>> {
        let mut counts = BTreeMap::<_, BTreeMap<_, u64>>::new();
        for TrackedInstance { instance, environment, .. } in self.instances.values() {
            let count = counts.entry(*environment).or_default().entry(instance.release).or_default();
            *count += instance.in_flight.sum();
        }
        counts
    }

    fn update_peers(&mut self, table: &Table) {
        let mut peers = HashMap::default();
        for (node, peer) in table.peers.iter().filter(|(node, _)| **node != table.node) {
            let existing_peer = self
                .peers
                .get(node)
                .filter(|existing| existing.address == peer.address && existing.key == peer.key)
                .cloned();
            let peer = existing_peer.unwrap_or_else(|| {
                let address = peer.address.clone();
                let key = peer.key.clone();
                Arc::new(Peer {
                    node: *node,
                    address,
                    key,
                    down_marker: DownMarker::new(self.uptime),
                    reachability: Reachability::default(),
                    lost_us_at: 0.into(),
                })
            });
            peers.insert(*node, peer);
        }
        self.peers = peers;
    }

    /// Creates an [`Instance`] for each new target, and returns the routing table's serving and draining
    /// targets.
    fn update_instances(&mut self, table: &Table) -> ListedTargets {
        let mut listed_targets = ListedTargets::default();
        let last_uid = self.next_uid;
        let routes = self.local_environments.iter().flat_map(|id| table.routes.get(*id));
        let targets = routes.flat_map(|route| route.local_targets.iter().map(|t| (route.environment, t)));
        for (environment, target) in targets {
            let Ok(address) = target.endpoint.address.parse() else {
                warn!(instance = %target.instance, address = target.endpoint.address, "invalid instance address; skipping the instance");
                continue;
            };
            let key = target_key(target);
            if target.draining {
                listed_targets.draining.insert(key.clone());
            } else {
                listed_targets.serving.insert(key.clone());
            }
            let meter = self.tally.release_meter(environment, target.release);
            if self.instances.contains_key(&key) {
                continue;
            }
            self.next_uid += 1;
            // Apply slow start to an instance that joins a running release, but not to instances that exist
            // when the edge starts.
            let is_serving_sibling = |tracked: &TrackedInstance| {
                let instance = &tracked.instance;
                instance.uid <= last_uid
                    && Arc::ptr_eq(&instance.meter, &meter)
                    && !instance.withdrawn.load(Ordering::Relaxed)
            };
            let outlier = match last_uid > 0 && self.instances.values().any(is_serving_sibling) {
                true => OutlierState::slow_start(self.uptime.now()),
                false => OutlierState::default(),
            };
            let instance = Instance {
                uid: self.next_uid,
                id: target.instance,
                release: target.release,
                address,
                protocol: target.protocol,
                in_flight: ShardedCounter::new(self.worker_count),
                meter,
                withdrawn: AtomicBool::new(target.draining),
                stall_detector: StallDetector::new(self.worker_count),
                limiter: Limiter::new(target.limits),
                close_scheduler: CloseScheduler::default(),
                down_marker: DownMarker::new(self.uptime),
                outlier,
                uptime: self.uptime,
                wakeup: Arc::clone(&self.wakeup),
            };
            self.instances
                .insert(key, TrackedInstance { instance: Arc::new(instance), environment, removed_at: None });
        }
        listed_targets
    }

    /// Marks the instances that must no longer be picked.
    ///
    /// An instance is always removed from routing before it is stopped. So a serving instance that disappears
    /// without draining must have exited on its own, unless its whole environment was removed from the
    /// routing table.
    fn withdraw_instances(&mut self, listed_targets: &ListedTargets) -> Vec<(u64, Withdrawal)> {
        let mut withdrawals = Vec::new();
        for (key, tracked) in &mut self.instances {
            let is_serving = listed_targets.serving.contains(key);
            let is_removed = !is_serving && !listed_targets.draining.contains(key);
            tracked.removed_at = if is_removed { tracked.removed_at.or(Some(self.seq)) } else { None };
            let was_serving = !tracked.instance.withdrawn.swap(!is_serving, Ordering::AcqRel);
            if !is_serving {
                let withdrawal = match is_removed {
                    false => Withdrawal::Draining,
                    true if was_serving && !self.routes.get(tracked.environment).is_empty() => {
                        Withdrawal::Exited
                    }
                    true => Withdrawal::Drained,
                };
                withdrawals.push((tracked.instance.uid, withdrawal));
            }
        }
        withdrawals
    }

    /// Updates an environment's remote backends. For each removed backend, returns its counter of pending
    /// forwarded requests.
    fn update_backends(
        &mut self,
        previous: &[table::Route],
        current: &[table::Route],
    ) -> Vec<Arc<PendingForwards>> {
        let [previous, mut current] = [previous, current].map(active_backends);
        current.retain(|(_, _, node)| *node != self.node);
        for key in &current {
            self.pending_forwards
                .entry(*key)
                .or_insert_with(|| Arc::new(PendingForwards(ShardedCounter::new(self.worker_count))));
        }
        previous.difference(&current).filter_map(|key| self.pending_forwards.remove(key)).collect()
    }

    fn compile_route(&mut self, spec: &table::Route) -> Route {
        let worker_count = self.worker_count;
        let node = self.node;
        let meter = self.tally.meter(spec.environment);
        meter.slow_paths.declare(spec.longest_wait);
        let backends = spec.backends.iter().map(|choice| {
            let key = (spec.environment, choice.release, choice.node);
            Backend {
                release: choice.release,
                node: choice.node,
                weight: u64::from(choice.weight),
                instance_count: u64::from(choice.instances.max(1)),
                pending_forwards: self
                    .pending_forwards
                    .get(&key)
                    .cloned()
                    .unwrap_or_else(|| Arc::new(PendingForwards(ShardedCounter::new(worker_count)))),
            }
        });
        let local_instances = spec.local_targets.iter().filter_map(|target| {
            let tracked = self.instances.get(&target_key(target))?;
            if let Some(close_schedule) = target.close_schedule {
                tracked.instance.close_scheduler.begin_drain(close_schedule);
            }
            Some(LocalInstance {
                instance: Arc::clone(&tracked.instance),
                release: target.release,
                draining: target.draining,
            })
        });
        let local_instances: Vec<_> = local_instances.collect();
        let remote_backends = spec.backends.iter().filter(|c| c.weight > 0 && c.node != node);
        let local_count = local_instances.iter().filter(|local| !local.draining).count() as u64;
        let releases: BTreeSet<_> = spec.backends.iter().map(|choice| choice.release).collect();
        Route {
            releases: releases.into_iter().rev().collect(),
            incoming_release: spec.incoming_release,
            hung_nodes: spec.hung_nodes.clone(),
            archives: spec.archives.iter().map(|archive| self.archives.get(archive)).collect(),
            serving_count: local_count + remote_backends.map(|c| u64::from(c.instances.max(1))).sum::<u64>(),
            environment: spec.environment,
            prefix: Some(spec.path_prefix.trim_end_matches('/')).filter(|p| !p.is_empty()).map(Box::from),
            redirect_to_https: spec.redirect,
            hsts_max_age: spec.hsts,
            options: RouteOptions::from_options(&spec.options),
            access: Access::from_route(spec),
            backends: backends.collect(),
            sticky: spec.sticky.clone(),
            maintenance: spec.maintenance.clone().map(Arc::new),
            local_instances,
            meter,
            cursors: Cursors::new(worker_count),
        }
    }
}

/// The local targets listed in a routing table.
#[derive(Debug, Default)]
struct ListedTargets {
    serving: BTreeSet<Target>,
    draining: BTreeSet<Target>,
}

/// Returns the key that identifies a target across routing tables. It includes the incarnation and address,
/// but not the release or drain state.
fn target_key(target: &Target) -> Target {
    Target { release: ReleaseId::default(), draining: false, close_schedule: None, ..target.clone() }
}

/// Returns the backends that can receive requests. If releases have different access rules, this includes
/// backends with zero weight.
fn active_backends(routes: &[table::Route]) -> BTreeSet<BackendKey> {
    let backends = routes.iter().flat_map(|route| route.backends.iter().map(move |choice| (route, choice)));
    let usable_backends = backends.filter(|(route, choice)| choice.weight > 0 || !route.guards.is_empty());
    usable_backends.map(|(route, choice)| (route.environment, choice.release, choice.node)).collect()
}

#[cfg(test)]
mod model;
#[cfg(test)]
pub(crate) mod tests;

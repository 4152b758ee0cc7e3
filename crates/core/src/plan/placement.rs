//! Chooses the node and the slot for a new instance.

use std::collections::{BTreeMap, BTreeSet};

use super::Plan;
use super::evict::should_evict;
use super::goal::{Goal, occupies_slot};
use crate::command::Action;
use crate::model::{ClusterState, Environment, InstanceGroup, Node, NodeId, Release, ReleaseId};
use crate::nodes::capacity;
use crate::nodes::eligibility::{Purpose, Requirements};

/// An instance that an earlier action in the current plan will start.
struct PlannedStart<'a> {
    process: &'a str,
    release: ReleaseId,
    slot: u32,
    node: NodeId,
}

fn planned_starts(actions: &[Action]) -> impl Iterator<Item = PlannedStart<'_>> {
    actions.iter().filter_map(|action| match action {
        Action::Start { release, process, slot, node, .. } => {
            Some(PlannedStart { process, release: *release, slot: *slot, node: *node })
        }
        _ => None,
    })
}

/// Instance count and reserved memory per node, including the instances that the plan starts. Computed
/// lazily.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct NodeLoads {
    instance_counts: BTreeMap<NodeId, usize>,
    /// Bytes reserved by existing instances.
    reserved_bytes: BTreeMap<NodeId, u64>,
    /// Bytes reserved by the instances that the plan starts.
    planned_bytes: BTreeMap<NodeId, u64>,
    /// Number of the plan's actions that are already included in these totals.
    counted_actions: usize,
}

impl NodeLoads {
    fn update(&mut self, state: &ClusterState, actions: &[Action]) {
        if self.instance_counts.is_empty() {
            self.instance_counts = state.nodes.keys().map(|id| (*id, instance_count(state, *id))).collect();
        }
        for start in planned_starts(actions.get(self.counted_actions..).unwrap_or_default()) {
            *self.instance_counts.entry(start.node).or_default() += 1;
            let bytes = self.planned_bytes.entry(start.node).or_default();
            *bytes = bytes.saturating_add(
                state.releases.get(&start.release).map_or(0, |r| instance_memory(r, start.process)),
            );
        }
        self.counted_actions = actions.len();
    }

    fn has_free_memory(&mut self, state: &ClusterState, node: &Node, needed_bytes: u64) -> bool {
        let reserved_bytes = match needed_bytes {
            0 => 0,
            _ => *self
                .reserved_bytes
                .entry(node.id)
                .or_insert_with(|| capacity::reserved_memory(state, node.id)),
        };
        capacity::has_free_memory(
            node,
            reserved_bytes.saturating_add(self.planned_bytes.get(&node.id).copied().unwrap_or_default()),
            needed_bytes,
        )
    }
}

/// Returns the memory that one instance of a process reserves, in bytes.
fn instance_memory(release: &Release, process: &str) -> u64 {
    release.spec.processes.get(process).and_then(|process| process.memory).unwrap_or_default()
}

/// Returns the nodes that can run a release. Such a node is up, accepts instances, and has the required
/// runtime and labels.
///
/// A release with volumes is limited to the node that holds (or will hold) the volumes, so that all instances
/// in one plan are placed on the same node.
pub(super) fn candidate_nodes<'a>(
    state: &'a ClusterState,
    environment: &'a Environment,
    release: &'a Release,
) -> impl Iterator<Item = &'a Node> {
    let has_volumes = !release.spec.volumes.is_empty();
    let is_blocked = has_volumes && environment.volumes_lost.is_some();
    let requirements = Requirements::of_release(state, release);
    // Until its volumes have left a cordoned node, an application can run nowhere else.
    let has_record = has_volumes && state.volumes.contains_key(&environment.id);
    let pool_node = crate::databases::pool_node(state, environment.id);
    let is_exempt = move |n: &Node| {
        pool_node.is_some() || has_record && environment.volume_node == Some(n.id) && n.rebooting.is_none()
    };
    let purpose = move |n: &Node| if is_exempt(n) { Purpose::Pinned } else { Purpose::Start };
    let eligible_nodes =
        move || state.nodes.values().filter(move |n| !is_blocked && requirements.fits(n, purpose(n)));
    let least_loaded_node = || {
        let process_memory = |name: &String| {
            instance_memory(release, name)
                .saturating_mul(environment.instance_count(&release.spec, name).into())
        };
        let needed_bytes = release.spec.processes.keys().map(process_memory).fold(0, u64::saturating_add);
        let has_capacity = |n: &Node| {
            capacity::has_free_memory(
                n,
                if needed_bytes == 0 { 0 } else { capacity::reserved_memory(state, n.id) },
                needed_bytes,
            )
        };
        eligible_nodes()
            .min_by_key(|n| (n.unreachable, !has_capacity(n), instance_count(state, n.id), n.id))
            .map(|n| n.id)
    };
    let volume_node = has_volumes.then(|| environment.volume_node.or_else(least_loaded_node)).flatten();
    eligible_nodes().filter(move |n| volume_node.or(pool_node).is_none_or(|only_node| only_node == n.id))
}

fn instance_count(state: &ClusterState, node: NodeId) -> usize {
    state.instances.count(InstanceGroup::ByNode(node))
}

/// Number of a process's instances on one node, both for one release and across all releases.
#[derive(Clone, Copy, Default)]
struct NodeCounts {
    in_release: usize,
    total: usize,
}

/// The distribution of one process's instances over nodes and zones. A node's zone is its value for the label
/// named in `placement.spread`.
pub(super) struct TopologySpread<'a> {
    state: &'a ClusterState,
    zone_label: Option<&'a str>,
    nodes: BTreeMap<NodeId, NodeCounts>,
    counts_by_zone: BTreeMap<Option<&'a String>, usize>,
}

impl<'a> TopologySpread<'a> {
    /// Computes the distribution, including the instances that `actions` will start.
    pub(super) fn new(
        state: &'a ClusterState,
        environment: &Environment,
        process: &str,
        release: &'a Release,
        actions: &[Action],
    ) -> Self {
        let zone_label =
            Some(release.spec.placement.topology_key.as_str()).filter(|zone_label| *zone_label != "node");
        let mut spread = Self { state, zone_label, nodes: BTreeMap::new(), counts_by_zone: BTreeMap::new() };
        let existing_instances = state.instances_of(environment.id, process).filter(|i| i.occupies_node());
        let existing_instances =
            existing_instances.map(|i| (i.node, i.release == release.id && i.is_active()));
        let planned_instances = planned_starts(actions)
            .filter(|p| p.process == process)
            .map(|p| (p.node, p.release == release.id));
        for (node, in_release) in existing_instances.chain(planned_instances) {
            spread.add(node, in_release);
        }
        spread
    }

    pub(super) fn add(&mut self, node: NodeId, in_release: bool) {
        let counts = self.nodes.entry(node).or_default();
        counts.total += 1;
        counts.in_release += usize::from(in_release);
        *self.counts_by_zone.entry(self.zone(node)).or_default() += usize::from(in_release);
    }

    fn zone(&self, node: NodeId) -> Option<&'a String> {
        self.state.nodes.get(&node)?.facts.labels.get(self.zone_label?)
    }

    /// Returns a node's sort key, which consists of three instance counts: this release in the node's zone,
    /// this release on the node, and all releases on the node.
    pub(super) fn key(&self, node: NodeId) -> (usize, usize, usize) {
        let NodeCounts { in_release, total } = self.nodes.get(&node).copied().unwrap_or_default();
        (self.counts_by_zone.get(&self.zone(node)).copied().unwrap_or_default(), in_release, total)
    }

    /// Whether moving an instance from `from` to `to` improves the balance. The move must either even out the
    /// zones, or even out the nodes without making the zones less even.
    pub(super) fn move_improves_balance(&self, from: NodeId, to: NodeId) -> bool {
        let ((from_zone, from_node, _), (to_zone, to_node, _)) = (self.key(from), self.key(to));
        let keeps_zone_balance = self.zone(from) == self.zone(to) || from_zone == to_zone + 1;
        from_zone >= to_zone + 2 || keeps_zone_balance && from_node >= to_node + 2
    }
}

/// Returns the best node for a new instance, and whether that node has enough memory. Nodes are ranked by
/// [`TopologySpread::key`], then by total instance count. A node is chosen only as a last resort if it is
/// unreachable or full, or if the process has failed to start on it.
pub(super) fn best_node<'a>(
    state: &'a ClusterState,
    environment: &'a Environment,
    process: &str,
    release: &'a Release,
    spread: &TopologySpread<'_>,
    plan: &mut Plan,
) -> Option<(&'a Node, bool)> {
    plan.loads.update(state, &plan.actions);
    let needed_bytes = instance_memory(release, process);
    let ranked_nodes = candidate_nodes(state, environment, release).map(|node| {
        let failed_starts =
            environment.failures_of(release.id, process).and_then(|f| f.failed_starts.get(&node.id));
        let is_too_small = node.facts.memory.is_some_and(|memory| memory.total < needed_bytes);
        let has_capacity = plan.loads.has_free_memory(state, node, needed_bytes);
        let load = plan.loads.instance_counts.get(&node.id).copied().unwrap_or_default();
        (
            (
                node.unreachable,
                is_too_small,
                !has_capacity,
                failed_starts,
                spread.key(node.id),
                load,
                node.id,
            ),
            (node, has_capacity),
        )
    });
    ranked_nodes.min_by_key(|(key, _)| *key).map(|(_, best)| best)
}

/// Whether `node` has enough free memory for another instance of a process.
pub(super) fn has_room(
    state: &ClusterState,
    node: &Node,
    release: &Release,
    process: &str,
    plan: &mut Plan,
) -> bool {
    plan.loads.update(state, &plan.actions);
    plan.loads.has_free_memory(state, node, instance_memory(release, process))
}

/// Picks the node for a release's one-off task, such as its release command. Prefers nodes that already have the
/// artifact, then the node with the fewest instances.
pub(super) fn pick_task_node(
    state: &ClusterState,
    environment: &Environment,
    release: &Release,
) -> Option<NodeId> {
    let digest = release.artifact.as_ref().map(|artifact| artifact.digest.as_str());
    candidate_nodes(state, environment, release)
        .min_by_key(|n| (n.unreachable, task_rank(state, n, digest)))
        .map(|n| n.id)
}

/// Ranks a node for a one-off task; the lowest is best.
pub(super) fn task_rank(
    state: &ClusterState,
    node: &Node,
    artifact_digest: Option<&str>,
) -> (bool, usize, NodeId) {
    let lacks_artifact = artifact_digest.is_some_and(|digest| !node.artifacts.contains(digest));
    (lacks_artifact, instance_count(state, node.id), node.id)
}

/// Picks the node for a run of a job. Like [`pick_task_node`], but enough memory matters more than the artifact.
pub(super) fn pick_job_node(
    state: &ClusterState,
    environment: &Environment,
    release: &Release,
    job: &str,
) -> Option<NodeId> {
    let needed_bytes = capacity::job_memory(&release.spec, job).unwrap_or_default();
    let digest = release.artifact.as_ref().map(|artifact| artifact.digest.as_str());
    let rank = |n: &&Node| {
        let fits = capacity::has_free_memory(n, capacity::reserved_memory(state, n.id), needed_bytes);
        (n.unreachable, !fits, task_rank(state, n, digest))
    };
    candidate_nodes(state, environment, release).min_by_key(rank).map(|n| n.id)
}

/// Returns the slots that no running instance of the release uses, the lowest first.
pub(super) fn free_slots(
    state: &ClusterState,
    goal: &Goal<'_>,
    release: ReleaseId,
    plan: &Plan,
) -> impl Iterator<Item = u32> + use<> {
    let used_slots: BTreeSet<u32> = state
        .instances_of(goal.environment.id, goal.process)
        .filter(|i| i.release == release && occupies_slot(i) && !should_evict(state, i))
        .map(|i| i.slot)
        .chain(
            planned_starts(plan.environment_actions())
                .filter(|p| p.release == release && p.process == goal.process)
                .map(|p| p.slot),
        )
        .collect();
    (0..).filter(move |slot| !used_slots.contains(slot))
}

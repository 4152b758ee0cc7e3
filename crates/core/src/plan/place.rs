//! On which node, and in which place.

use std::collections::{BTreeMap, BTreeSet};

use super::Plan;
use super::converge::{Goal, holds_slot};
use super::leave::leaves;
use crate::capacity;
use crate::command::Action;
use crate::model::{ClusterState, Environment, InstanceGroup, Node, NodeId, Release, ReleaseId};

/// An instance that this plan starts already.
struct Planned<'a> {
    process: &'a str,
    release: ReleaseId,
    slot: u32,
    node: NodeId,
}

fn planned(actions: &[Action]) -> impl Iterator<Item = Planned<'_>> {
    actions.iter().filter_map(|action| match action {
        Action::Start { release, process, slot, node, .. } => {
            Some(Planned { process, release: *release, slot: *slot, node: *node })
        }
        _ => None,
    })
}

/// How many instances each node has and how much memory they reserve, with those that the plan starts. Counted when needed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Loads {
    nodes: BTreeMap<NodeId, usize>,
    /// Bytes that the instances in the state reserve.
    reserved: BTreeMap<NodeId, u64>,
    /// Bytes that those of the plan add.
    added: BTreeMap<NodeId, u64>,
    /// So many actions of the plan are taken into account.
    counted: usize,
}

impl Loads {
    fn count(&mut self, state: &ClusterState, actions: &[Action]) {
        if self.nodes.is_empty() {
            self.nodes = state.nodes.keys().map(|id| (*id, load(state, *id))).collect();
        }
        for new in planned(&actions[self.counted..]) {
            *self.nodes.entry(new.node).or_default() += 1;
            let added = self.added.entry(new.node).or_default();
            *added =
                added.saturating_add(state.releases.get(&new.release).map_or(0, |r| memory(r, new.process)));
        }
        self.counted = actions.len();
    }

    fn fits(&mut self, state: &ClusterState, node: &Node, needed: u64) -> bool {
        let reserved = match needed {
            0 => 0,
            _ => *self.reserved.entry(node.id).or_insert_with(|| capacity::reserved(state, node.id)),
        };
        capacity::fits(
            node,
            reserved.saturating_add(self.added.get(&node.id).copied().unwrap_or_default()),
            needed,
        )
    }
}

/// Bytes that one instance of a process reserves.
fn memory(release: &Release, process: &str) -> u64 {
    release.spec.processes.get(process).and_then(|process| process.memory).unwrap_or_default()
}

/// Nodes that can run instances of a release: they count, take instances, have what runs it and the labels it
/// requires. Where it has volumes, only the one that has them, or that will: all of one plan must come together.
pub(super) fn candidates<'a>(
    state: &'a ClusterState,
    environment: &'a Environment,
    release: &'a Release,
) -> impl Iterator<Item = &'a Node> {
    let volumes = !release.spec.volumes.is_empty();
    let is_blocked = volumes && environment.volumes_lost.is_some();
    let able = move || {
        state
            .up()
            .filter(move |n| !is_blocked && !n.cordoned && n.facts.trouble.is_none())
            .filter(|n| n.can_run(release.source.runtime()) && n.has_labels(&release.spec.placement.require))
            .filter(|n| release.artifact.as_ref().is_none_or(|artifact| n.suits(artifact)))
    };
    let emptiest = || {
        let each = |name: &String| {
            memory(release, name).saturating_mul(environment.scaled(&release.spec, name).into())
        };
        let needed = release.spec.processes.keys().map(each).fold(0, u64::saturating_add);
        let fits = |n: &Node| {
            capacity::fits(n, if needed == 0 { 0 } else { capacity::reserved(state, n.id) }, needed)
        };
        able().min_by_key(|n| (n.unreachable, !fits(n), load(state, n.id), n.id)).map(|n| n.id)
    };
    let home = volumes.then(|| environment.home.or_else(emptiest)).flatten();
    able().filter(move |n| home.is_none_or(|home| home == n.id))
}

/// How many instances a node has.
fn load(state: &ClusterState, node: NodeId) -> usize {
    state.instances.count(InstanceGroup::On(node))
}

/// How many instances of a process a node has: of one release, and at all.
#[derive(Clone, Copy, Default)]
struct Own {
    of_release: usize,
    all: usize,
}

/// How the instances of one process are spread over nodes, and over the values of the label that `placement.spread` names.
pub(super) struct Spread<'a> {
    state: &'a ClusterState,
    label: Option<&'a str>,
    nodes: BTreeMap<NodeId, Own>,
    zones: BTreeMap<Option<&'a String>, usize>,
}

impl<'a> Spread<'a> {
    /// With the instances that `actions` start.
    pub(super) fn of(
        state: &'a ClusterState,
        environment: &Environment,
        process: &str,
        release: &'a Release,
        actions: &[Action],
    ) -> Self {
        let label = Some(release.spec.placement.spread.as_str()).filter(|label| *label != "node");
        let mut spread = Self { state, label, nodes: BTreeMap::new(), zones: BTreeMap::new() };
        let running = state.instances_in(environment.id).filter(|i| i.process == process && i.occupies());
        let running = running.map(|i| (i.node, i.release == release.id && i.counts()));
        let planned =
            planned(actions).filter(|p| p.process == process).map(|p| (p.node, p.release == release.id));
        for (node, is_ours) in running.chain(planned) {
            let own = spread.nodes.entry(node).or_default();
            own.all += 1;
            own.of_release += usize::from(is_ours);
            *spread.zones.entry(spread.zone(node)).or_default() += usize::from(is_ours);
        }
        spread
    }

    fn zone(&self, node: NodeId) -> Option<&'a String> {
        self.state.nodes.get(&node)?.facts.labels.get(self.label?)
    }

    /// The instances of the release in the zone of a node, those on the node, and those of any release on the node.
    pub(super) fn key(&self, node: NodeId) -> (usize, usize, usize) {
        let Own { of_release, all } = self.nodes.get(&node).copied().unwrap_or_default();
        (self.zones.get(&self.zone(node)).copied().unwrap_or_default(), of_release, all)
    }

    /// Whether moving an instance makes zones more even, or else nodes while zones stay as even.
    pub(super) fn improves(&self, from: NodeId, to: NodeId) -> bool {
        let ((from_zone, from_node, _), (to_zone, to_node, _)) = (self.key(from), self.key(to));
        let keeps_zones = self.zone(from) == self.zone(to) || from_zone == to_zone + 1;
        from_zone >= to_zone + 2 || keeps_zones && from_node >= to_node + 2
    }
}

/// The node for a new instance of a goal's process.
pub(super) fn node(
    state: &ClusterState,
    goal: &Goal<'_>,
    release: ReleaseId,
    plan: &mut Plan,
) -> Option<NodeId> {
    best(state, goal.environment, goal.process, state.releases.get(&release)?, plan).map(|(node, _)| node.id)
}

/// The candidate with the fewest instances of the process by [`Spread::key`], then with the fewest at all; and whether the
/// instance fits into its memory. Candidates that are unreachable or full come last: they are still better than none.
pub(super) fn best<'a>(
    state: &'a ClusterState,
    environment: &'a Environment,
    process: &str,
    release: &'a Release,
    plan: &mut Plan,
) -> Option<(&'a Node, bool)> {
    plan.loads.count(state, &plan.actions);
    let spread = Spread::of(state, environment, process, release, &plan.actions[plan.own..]);
    let needed = memory(release, process);
    let rated = candidates(state, environment, release).map(|node| {
        let is_too_small = node.facts.memory.is_some_and(|memory| memory.total < needed);
        let fits = plan.loads.fits(state, node, needed);
        let load = plan.loads.nodes.get(&node.id).copied().unwrap_or_default();
        ((node.unreachable, is_too_small, !fits, spread.key(node.id), load, node.id), (node, fits))
    });
    rated.min_by_key(|(key, _)| *key).map(|(_, best)| best)
}

/// Where something of a release that is not an instance of a process is done: on a candidate that has the file
/// already, if one has; the one with the fewest instances.
pub(super) fn errand(
    state: &ClusterState,
    environment: &Environment,
    release: &Release,
    file: Option<&str>,
) -> Option<NodeId> {
    candidates(state, environment, release)
        .min_by_key(|n| {
            let lacks = file.is_some_and(|digest| !n.artifacts.contains(digest));
            (n.unreachable, lacks, load(state, n.id), n.id)
        })
        .map(|n| n.id)
}

/// The lowest place that no running instance of the release holds.
pub(super) fn slot(state: &ClusterState, goal: &Goal<'_>, release: ReleaseId, plan: &Plan) -> u32 {
    let taken: BTreeSet<u32> = state
        .instances_of(goal.environment.id, goal.process)
        .filter(|i| i.release == release && holds_slot(i) && !leaves(state, i))
        .map(|i| i.slot)
        .chain(
            planned(&plan.actions[plan.own..])
                .filter(|p| p.release == release && p.process == goal.process)
                .map(|p| p.slot),
        )
        .collect();
    (0..).find(|slot| !taken.contains(slot)).unwrap_or(0)
}

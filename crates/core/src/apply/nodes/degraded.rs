//! Determines from node reports which nodes are unreachable, degraded or stable.

use crate::apply::ApplyContext;
use crate::backoff;
use crate::model::{Degraded, EventKind, MachineEvent, Millis, NodeFacts, NodeId, NodeStatus};
use crate::nodes::reach;

/// How long a recovered node must stay available before instances are rebalanced onto it.
const STABLE_AFTER: Millis = 30_000;
/// A failure within this time after the node became stable counts as flapping.
const FLAP_WINDOW: Millis = 10 * 60_000;
/// Number of flaps that a node may have before it takes longer to count as stable again. Each further flap
/// doubles that time, from `STABLE_AFTER` up to `MAX_STABLE_AFTER`.
const MAX_TOLERATED_FLAPS: u32 = 1;
const MAX_STABLE_AFTER: Millis = 32 * STABLE_AFTER;

impl ApplyContext<'_> {
    pub(in crate::apply) fn update_facts(&mut self, id: NodeId, facts: &NodeFacts) -> bool {
        let Some(node) = self.state.nodes.get_mut(&id).filter(|node| node.facts != *facts) else {
            return false;
        };
        let old_facts = std::mem::replace(&mut node.facts, facts.clone());
        let placement_key =
            |f: &NodeFacts| (f.runtime, f.labels.clone(), f.arch.clone(), f.problem.is_some());
        if placement_key(&old_facts) != placement_key(facts) {
            self.reset_stability(id);
        }
        self.check_disk_space(id, facts);
        if (&old_facts.unreachable_peers, &old_facts.problem) != (&facts.unreachable_peers, &facts.problem) {
            self.update_node_health();
        }
        true
    }

    /// Restarts the stabilization period, which must pass before instances may be rebalanced onto the node.
    pub(in crate::apply) fn reset_stability(&mut self, id: NodeId) {
        let (clock, index) = (self.state.clock, self.index);
        if self.format.tracks_node_health()
            && let Some(node) = self.state.nodes.get_mut(&id)
        {
            let doublings = node.stability.flaps.saturating_sub(MAX_TOLERATED_FLAPS);
            node.stability.index = index;
            node.stability.stable_at =
                clock.saturating_add(backoff::delay(STABLE_AFTER, MAX_STABLE_AFTER, doublings));
        }
    }

    /// Counts an unplanned failure of a node.
    pub(in crate::apply) fn record_failure(&mut self, id: NodeId) {
        let clock = self.state.clock;
        if self.format.tracks_node_health()
            && let Some(node) = self.state.nodes.get_mut(&id).filter(|node| node.rebooting.is_none())
        {
            let stability = &mut node.stability;
            let is_flap = clock < stability.stable_at.saturating_add(FLAP_WINDOW);
            stability.flaps = if is_flap { stability.flaps.saturating_add(1) } else { 0 };
        }
    }

    /// Recomputes every node's `unreachable` and `degraded` fields after a report or a liveness change.
    pub(in crate::apply) fn update_node_health(&mut self) {
        if !self.format.tracks_node_health() {
            return;
        }
        let changed_nodes = self
            .state
            .nodes
            .values()
            .filter(|node| node.unreachable != reach::is_unreachable(self.state, node));
        let changed_nodes: Vec<_> = changed_nodes.map(|node| (node.id, !node.unreachable)).collect();
        for (id, unreachable) in &changed_nodes {
            let Some(node) = self.state.nodes.get_mut(id) else { continue };
            node.unreachable = *unreachable;
            // Do not count a new failure if this log entry has just marked the node as up: the other nodes'
            // reports still describe the previous failure.
            if *unreachable && node.stability.index != self.index {
                self.record_failure(*id);
            }
            self.reset_stability(*id);
        }
        for (id, _) in changed_nodes.into_iter().filter(|(_, unreachable)| *unreachable) {
            self.check_outages_on(id);
        }
        for id in self.state.nodes.keys().copied().collect::<Vec<_>>() {
            self.update_degraded(id);
        }
    }

    fn update_degraded(&mut self, id: NodeId) {
        let Some(node) = self.state.nodes.get(&id) else { return };
        let is_up = node.status == NodeStatus::Up;
        let old_degraded = node.degraded;
        if old_degraded.is_some() == (is_up && reach::node_problem(self.state, node).is_some()) {
            return;
        }
        let since = self.state.clock;
        if let Some(node) = self.state.nodes.get_mut(&id) {
            node.degraded = old_degraded.is_none().then_some(Degraded { since, reported: false });
        }
        if is_up && old_degraded.is_some_and(|degraded| degraded.reported) {
            self.broadcast_event(&EventKind::Machine { change: MachineEvent::NodeRecovered { node: id } });
        }
    }

    pub(in crate::apply) fn report_degraded(&mut self, id: NodeId) {
        let reason = self.state.nodes.get(&id).and_then(|node| reach::node_problem(self.state, node));
        let degraded = self.state.nodes.get_mut(&id).and_then(|node| node.degraded.as_mut());
        let Some(degraded) = degraded.filter(|degraded| !degraded.reported) else { return };
        degraded.reported = true;
        self.broadcast_event(&EventKind::Machine {
            change: MachineEvent::NodeDegraded { node: id, reason: reason.unwrap_or_default() },
        });
    }
}

//! What the cluster concludes from the reports of all nodes: which are unreachable, degraded or stable.

use super::Change;
use crate::model::{Degraded, MachineEvent, Millis, NodeFacts, NodeId, NodeStatus, What};
use crate::reach;
use crate::version::MACHINES;

/// How long a node takes instances again before work moves back to it.
const STABLE_AFTER: Millis = 30_000;
/// A failure within this time after the node became stable counts as flapping.
const FLAP_WINDOW: Millis = 10 * 60_000;
/// Flaps that do not lengthen the wait. Each further one doubles it, this many times at most.
const FLAPS_TOLERATED: u32 = 1;
const DOUBLINGS_MAX: u32 = 5;

impl Change<'_> {
    pub(super) fn facts_reported(&mut self, id: NodeId, facts: &NodeFacts) -> bool {
        let Some(node) = self.state.nodes.get_mut(&id).filter(|node| node.facts != *facts) else {
            return false;
        };
        let before = std::mem::replace(&mut node.facts, facts.clone());
        let placement =
            |f: &NodeFacts| (f.runtime, f.labels.clone(), f.processors.clone(), f.trouble.is_some());
        if placement(&before) != placement(facts) {
            self.unsettle(id);
        }
        self.note_space(id, facts.free);
        if (&before.unreachable, &before.trouble) != (&facts.unreachable, &facts.trouble) {
            self.review_nodes();
        }
        true
    }

    /// Starts the wait after which work moves to a node.
    pub(super) fn unsettle(&mut self, id: NodeId) {
        let (clock, index) = (self.state.clock, self.index);
        if self.version >= MACHINES
            && let Some(node) = self.state.nodes.get_mut(&id)
        {
            let doublings = node.stability.flaps.saturating_sub(FLAPS_TOLERATED).min(DOUBLINGS_MAX);
            node.stability.index = index;
            node.stability.stable_at = clock.saturating_add(STABLE_AFTER << doublings);
        }
    }

    /// Counts an unplanned failure of a node.
    pub(super) fn note_failure(&mut self, id: NodeId) {
        let clock = self.state.clock;
        if self.version >= MACHINES
            && let Some(node) = self.state.nodes.get_mut(&id).filter(|node| node.rebooting.is_none())
        {
            let stability = &mut node.stability;
            let is_flap = clock < stability.stable_at.saturating_add(FLAP_WINDOW);
            stability.flaps = if is_flap { stability.flaps.saturating_add(1) } else { 0 };
        }
    }

    /// Updates `unreachable` and `degraded` of all nodes, after a report or the set of live nodes has changed.
    pub(super) fn review_nodes(&mut self) {
        if self.version < MACHINES {
            return;
        }
        let changed = self
            .state
            .nodes
            .values()
            .filter(|node| node.unreachable != reach::is_unreachable(self.state, node));
        let changed: Vec<_> = changed.map(|node| (node.id, !node.unreachable)).collect();
        for (id, unreachable) in &changed {
            let Some(node) = self.state.nodes.get_mut(id) else { continue };
            node.unreachable = *unreachable;
            // If it has returned with this entry, the reports about it are from its last failure.
            if *unreachable && node.stability.index != self.index {
                self.note_failure(*id);
            }
            self.unsettle(*id);
        }
        for (id, _) in changed.into_iter().filter(|(_, unreachable)| *unreachable) {
            self.check_outages_on(id);
        }
        for id in self.state.nodes.keys().copied().collect::<Vec<_>>() {
            self.review_problem(id);
        }
    }

    fn review_problem(&mut self, id: NodeId) {
        let Some(node) = self.state.nodes.get(&id) else { return };
        let is_up = node.status == NodeStatus::Up;
        let before = node.degraded;
        if before.is_some() == (is_up && reach::problem(self.state, node).is_some()) {
            return;
        }
        let since = self.state.clock;
        if let Some(node) = self.state.nodes.get_mut(&id) {
            node.degraded = before.is_none().then_some(Degraded { since, reported: false });
        }
        if is_up && before.is_some_and(|degraded| degraded.reported) {
            self.tell_all(&What::Machine { change: MachineEvent::NodeRecovered { node: id } });
        }
    }

    pub(super) fn report_degraded(&mut self, id: NodeId) {
        let why = self.state.nodes.get(&id).and_then(|node| reach::problem(self.state, node));
        let degraded = self.state.nodes.get_mut(&id).and_then(|node| node.degraded.as_mut());
        let Some(degraded) = degraded.filter(|degraded| !degraded.reported) else { return };
        degraded.reported = true;
        self.tell_all(&What::Machine {
            change: MachineEvent::NodeTrouble { node: id, why: why.unwrap_or_default() },
        });
    }
}

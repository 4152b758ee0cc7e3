//! Decides which nodes are alive, using only the leader's monotonic clock.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use temps_core::command::Command;
use temps_core::model::{ClusterState, Node, NodeId, NodeStatus};
use temps_core::version;
use temps_ledger::Ledger;
use tracing::warn;

use crate::duty::{Duty, propose};

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Marks a node as lost when its lease expires, and as up when it returns. This is a separate duty, so that
/// slow planning cannot delay it.
pub struct LivenessMonitor {
    ledger: Arc<dyn Ledger>,
    lease: Duration,
    /// When this node first checked the others as their leader.
    first_check: Option<Instant>,
}

impl LivenessMonitor {
    /// A node is marked as lost when the leader has not heard from it for `lease`.
    #[must_use]
    pub fn new(ledger: Arc<dyn Ledger>, lease: Duration) -> Self {
        Self { ledger, lease, first_check: None }
    }

    fn next_change(&mut self) -> Option<Command> {
        let (state, mut time_since_contact) = (self.ledger.state(), self.ledger.time_since_contact());
        let running_for = self.first_check.get_or_insert_with(Instant::now).elapsed();
        // A node that cannot read the log still answers heartbeats. It gets one lease to record a newer version.
        let is_too_old = |node: &&Node| version::supported_by(&node.version) < version::current(&state);
        for node in state.nodes.values().filter(is_too_old) {
            let silence = if node.status == NodeStatus::Lost { Duration::MAX } else { running_for };
            time_since_contact.entry(node.id).and_modify(|elapsed| *elapsed = silence);
        }
        let command = liveness_change(&state, self.ledger.node(), &time_since_contact, self.lease)?;
        if let Command::Liveness { lost, returned } = &command {
            let names = |ids: &[NodeId]| ids.iter().map(|id| state.node_name(*id)).collect::<Vec<_>>();
            warn!(lost = ?names(lost), returned = ?names(returned), "node liveness changed");
        }
        Some(command)
    }
}

impl Duty for LivenessMonitor {
    const NAME: &str = "the detection of lost nodes";

    fn ledger(&self) -> &dyn Ledger {
        &*self.ledger
    }

    async fn tick(&mut self) -> Result<Duration, String> {
        if let Some(command) = self.next_change() {
            propose(&*self.ledger, command).await?;
        }
        Ok(CHECK_INTERVAL)
    }
}

/// Returns a command that marks nodes as lost or recovered, based on the time since each node last responded.
/// Returns `None` if nothing changed.
///
/// The leader always counts as alive. Other nodes without an entry in `time_since_contact` keep their status.
pub(crate) fn liveness_change(
    state: &ClusterState,
    leader: NodeId,
    time_since_contact: &BTreeMap<NodeId, Duration>,
    lease: Duration,
) -> Option<Command> {
    // If the leader cannot reach a majority, the leader itself is probably cut off from the network.
    let reachable_count =
        1 + time_since_contact.iter().filter(|(id, elapsed)| **id != leader && **elapsed < lease / 2).count();
    let has_majority = 2 * reachable_count > state.nodes.len().max(time_since_contact.len() + 1);
    let mut lost = Vec::new();
    let mut returned = Vec::new();
    let leader_entry = (&leader, &Duration::ZERO);
    for (id, elapsed) in time_since_contact.iter().filter(|(id, _)| **id != leader).chain([leader_entry]) {
        match state.nodes.get(id).map(|n| n.status) {
            Some(NodeStatus::Up) if *elapsed > lease && has_majority => lost.push(*id),
            Some(NodeStatus::Lost) if *elapsed < lease / 2 => returned.push(*id),
            Some(NodeStatus::Up | NodeStatus::Lost) | None => {}
        }
    }
    (!lost.is_empty() || !returned.is_empty()).then_some(Command::Liveness { lost, returned })
}

//! Reconciles Raft membership with the cluster state: the leader adds nodes that joined and drops nodes that
//! were removed.

use std::time::Duration;

use temps_ledger::Ledger;
use tracing::{debug, info};

use super::RaftLedger;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const REMOVAL_TASK: &str = "the removal of former nodes from the Raft group";

impl RaftLedger {
    /// While this node is the leader, keeps the Raft membership in sync with the nodes in the cluster state.
    /// Never returns.
    pub async fn reconcile_members(self) {
        // Use separate loops, so that a slow promotion does not delay a removal.
        tokio::join!(self.promote_joined_nodes(), self.drop_removed_nodes());
    }

    /// Promotes every node in the cluster state to a voting member. A joining node normally requests its own
    /// promotion, but a restart can lose its join settings before it does so.
    async fn promote_joined_nodes(&self) {
        loop {
            self.next_poll_as_leader().await;
            let state = self.state();
            let status = self.status();
            let is_voter = |id| status.members.get(id).is_some_and(|member| member.is_voter);
            for node in state.nodes.values().filter(|node| !is_voter(&node.id)) {
                if let Err(error) = self.add_member(node.id, &node.control_addr).await {
                    debug!(node = node.name, %error, "node is not a voting member yet");
                }
            }
        }
    }

    async fn drop_removed_nodes(&self) {
        loop {
            self.next_poll_as_leader().await;
            let removed_nodes = self.state().removed_nodes.clone();
            let mut result = Ok(());
            for node in self.status().members.keys().filter(|id| removed_nodes.contains_key(id)) {
                match self.remove_member(*node).await {
                    Ok(()) => info!(%node, "removed a former cluster node from the Raft membership"),
                    Err(error) => result = Err(format!("{node}: {error}")),
                }
            }
            self.tasks().record(REMOVAL_TASK, result);
        }
    }

    async fn next_poll_as_leader(&self) {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            if self.leadership().borrow().leader == Some(self.node()) {
                return;
            }
            self.tasks().clear(REMOVAL_TASK);
        }
    }
}

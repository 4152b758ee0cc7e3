//! Copies the persistent errors of this node's background tasks into the cluster state. Runs on every node.

use std::sync::Arc;
use std::time::Duration;

use temps_core::command::{Command, ProblemCommand};
use temps_core::model::ClusterState;
use temps_ledger::{Ledger, Proposal};
use tokio::time::sleep;
use tracing::{debug, warn};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Delay after the cluster has rejected this node's list of failing tasks. It is long, because even a
/// rejected proposal adds an entry to the replicated log.
const REJECTION_DELAY: Duration = Duration::from_secs(60);

/// Records this node's failing background tasks in the cluster state whenever they change. Never returns.
pub async fn report_task_failures(ledger: Arc<dyn Ledger>) {
    loop {
        sleep(CHECK_INTERVAL).await;
        // Do not count task errors while the node is degraded or has no quorum. Many tasks fail then, and the
        // common cause is already reported as a problem.
        let is_degraded =
            ledger.state().nodes.get(&ledger.node()).is_some_and(|node| node.degraded.is_some());
        if is_degraded || !ledger.time_without_quorum().is_zero() {
            ledger.tasks().discount_recent_errors();
        }
        let Some(command) = next_report(&*ledger, &ledger.state()) else { continue };
        let proposal = Proposal { key: None, actor: format!("node {}", ledger.node()), command };
        match ledger.propose(proposal).await.map(|reply| reply.result()) {
            Ok(Ok(_)) => {}
            Ok(Err(error)) => {
                warn!(%error, "the cluster rejected the list of failing tasks");
                sleep(REJECTION_DELAY).await;
            }
            Err(error) => debug!(%error, "failed to report the failing tasks"),
        }
    }
}

fn next_report(ledger: &dyn Ledger, state: &ClusterState) -> Option<Command> {
    let (node, failures) = (ledger.node(), ledger.tasks().failures());
    let is_recorded = state.task_failures.get(&node).into_iter().flatten().eq(&failures);
    (!is_recorded && state.nodes.contains_key(&node))
        .then_some(Command::Problems(ProblemCommand::TaskFailures { node, failures }))
}

#[cfg(test)]
mod tests {
    use temps_core::model::ClusterState;
    use temps_ledger::{Ledger, MemoryLedger};

    use super::next_report;
    use crate::testing::{bootstrap_ledger, write};

    #[tokio::test]
    async fn reports_changes_once_and_clears_them_after_a_restart() {
        let report = |ledger: &MemoryLedger| next_report(ledger, &ledger.state());
        let ledger = bootstrap_ledger().await;
        assert_eq!(report(&ledger), None);
        for task in 0..100 {
            ledger.tasks().record_final(&format!("task {task}"), Err("x".repeat(2_000)));
        }
        write(&ledger, report(&ledger).unwrap()).await;
        assert_eq!(report(&ledger), None);

        let restarted = MemoryLedger::new(ledger.node(), ClusterState::clone(&ledger.state()));
        write(&restarted, report(&restarted).unwrap()).await;
        assert_eq!(restarted.state().task_failures.values().flatten().count(), 0);
        assert_eq!(report(&restarted), None);
    }
}

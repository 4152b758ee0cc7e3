//! Writes to this node's log when a port between it and other nodes is blocked. That is where somebody looks after a join.

use std::sync::Arc;
use std::time::Duration;

use temps_core::reach;
use temps_ledger::Ledger;
use tracing::warn;

/// Interval between checks. A problem is logged when two in a row find it.
const EVERY: Duration = Duration::from_secs(1);

/// Never completes.
pub(super) async fn log_problems(ledger: Arc<dyn Ledger>) {
    let (mut seen, mut logged) = (None, None);
    loop {
        tokio::time::sleep(EVERY).await;
        let state = ledger.state();
        let problem = state.nodes.get(&ledger.node()).and_then(|node| reach::network_problem(&state, node));
        if problem == seen && problem != logged {
            if let Some(problem) = &problem {
                warn!("{problem}; open that port in the firewall, and check with `temps doctor`");
            }
            logged.clone_from(&problem);
        }
        seen = problem;
    }
}

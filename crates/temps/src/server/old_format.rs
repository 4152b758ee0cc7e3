//! Brings data from before version 0.17 into a log format that this version runs.

use std::sync::Arc;
use std::time::Duration;

use temps_core::command::Command;
use temps_core::version::{self, FORMAT_0_17, old_format_error};
use temps_ledger::{Ledger, Proposal};
use tokio::time::{Instant, timeout};
use tracing::{debug, error};

const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How often a node says why it waits. The servers of a cluster usually start within this time of each other.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Waits until this node has a state in a format that it runs. As the leader, it switches to that format, which
/// [`version::for_command`] allows once enough nodes have recorded their new version. If all nodes can read the
/// format, it also asks a leader of version 0.17 for the switch, which that version would not make by itself.
pub(super) async fn wait_for_switch(ledger: Arc<dyn Ledger>) {
    let mut changes = ledger.changes();
    let mut report_at = Instant::now() + REPORT_INTERVAL;
    loop {
        changes.mark_unchanged();
        let state = ledger.state();
        if state.format().can_run() {
            return;
        }
        let leader = ledger.leadership().borrow().leader;
        let has_leader_of_0_17 = leader.and_then(|id| state.nodes.get(&id)).is_some_and(|leader| {
            [version::supported_by(&leader.version), version::supported_by_all(&state)] == [FORMAT_0_17; 2]
        });
        if (leader == Some(ledger.node()) || has_leader_of_0_17) && version::pending_upgrade(&state).is_some()
        {
            let actor = format!("node {}", ledger.node());
            match ledger.propose(Proposal { key: None, actor, command: Command::Upgrade }).await {
                Ok(reply) => debug!(?reply, "proposed a newer log format"),
                Err(error) => debug!(%error, "failed to switch the log format"),
            }
        }
        // A node that is joining has no state yet.
        if !state.nodes.is_empty() && Instant::now() >= report_at {
            error!("this node only replays the log, because {}", old_format_error(version::current(&state)));
            report_at = Instant::now() + REPORT_INTERVAL;
        }
        drop(state);
        let _ = timeout(RETRY_DELAY, changes.changed()).await;
    }
}

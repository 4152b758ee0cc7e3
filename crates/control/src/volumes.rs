//! Begins the backups of volumes that are due, and the moves off draining nodes. The nodes do the work.

use std::sync::Arc;
use std::time::Duration;

use temps_core::apply::MAX_CLOCK_SKEW;
use temps_core::command::{Command, TaskRequest, VolumeCommand};
use temps_core::model::{ClusterState, FailureSeries, Millis, NodeStatus, TaskFailure, TaskStage, VolumeSet};
use temps_core::volumes::{self, prepare};
use temps_ledger::{Ledger, Proposal, wall_clock};
use temps_schedule::Schedule;
use tracing::warn;

use crate::duty::Duty;

pub struct VolumeTimer {
    ledger: Arc<dyn Ledger>,
}

impl VolumeTimer {
    #[must_use]
    pub fn new(ledger: Arc<dyn Ledger>) -> Self {
        Self { ledger }
    }
}

impl Duty for VolumeTimer {
    fn ledger(&self) -> &dyn Ledger {
        &*self.ledger
    }

    async fn tick(&mut self) -> Duration {
        if let Some(command) = next_task(&self.ledger.state(), self.ledger.now(), wall_clock()) {
            let proposal =
                Proposal { key: None, actor: "planner".to_owned(), command: Command::Volumes(command) };
            if let Err(error) = self.ledger.propose(proposal).await {
                warn!(%error, "failed to begin a backup or move of volumes");
            }
        }
        Duration::from_secs(1)
    }
}

/// Returns the due task that has waited longest. A node's volumes have one such task at a time.
fn next_task(state: &ClusterState, now: Millis, wall_now: Millis) -> Option<VolumeCommand> {
    let busy_nodes: Vec<_> = volumes::tasks(state)
        .filter(|(_, task)| task.stage != TaskStage::Waiting)
        .filter_map(|(set, _)| volumes::node_of(state, set))
        .collect();
    let due_request = |set: &VolumeSet| {
        let node = state.nodes.get(&volumes::node_of(state, set)?)?;
        if set.task.is_some()
            || node.status != NodeStatus::Up
            || node.rebooting.is_some()
            || busy_nodes.contains(&node.id)
        {
            return None;
        }
        let may_retry =
            |failures: &Option<FailureSeries>| failures.as_ref().is_none_or(|series| now >= series.retry_at);
        if volumes::is_evacuated(node) && may_retry(&set.move_failures) {
            return Some(TaskRequest::Move { node: None });
        }
        let source = volumes::schedule(state, set).filter(|_| set.current().next().is_some())?;
        let is_due = match &set.backup_failures {
            Some(series) if now >= series.retry_at => true,
            None if volumes::is_backup_misplaced(state, set) && !was_cancelled(set) => true,
            _ => {
                let schedule = Schedule::parse(&source.expression, &source.timezone).ok()?;
                set.handled_until > wall_now.saturating_add(MAX_CLOCK_SKEW)
                    || schedule.times_after(set.handled_until).next()? <= wall_now
            }
        };
        is_due.then_some(TaskRequest::Backup)
    };
    let due_sets = state.volumes.values().filter_map(|set| Some((set, due_request(set)?)));
    let (set, request) = due_sets.min_by_key(|(set, _)| set.last_task())?;
    let refusal = prepare::prepare(state, set, &request).err();
    Some(VolumeCommand::Due { environment: set.id, after: set.last_task(), request, refusal })
}

fn was_cancelled(set: &VolumeSet) -> bool {
    set.history.first().is_some_and(|task| task.failure == Some(TaskFailure::Cancelled))
}

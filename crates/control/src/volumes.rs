//! Begins the backups of volumes that are due, and the moves off draining nodes. The nodes do the work.

use std::sync::Arc;
use std::time::Duration;

use temps_core::apply::MAX_CLOCK_SKEW;
use temps_core::command::{Command, TaskRequest, VolumeCommand};
use temps_core::model::{
    ClusterState, EnvironmentId, FailureSeries, Millis, NodeStatus, TaskStage, VolumeSet,
};
use temps_core::volumes::{self, prepare};
use temps_ledger::{Ledger, wall_clock};

use crate::due_times::DueTimes;
use crate::duty::{Duty, propose};

pub struct VolumeTimer {
    ledger: Arc<dyn Ledger>,
    due_times: DueTimes<EnvironmentId>,
}

impl VolumeTimer {
    #[must_use]
    pub fn new(ledger: Arc<dyn Ledger>) -> Self {
        Self { ledger, due_times: DueTimes::default() }
    }
}

impl Duty for VolumeTimer {
    const NAME: &str = "the scheduling of volume backups and moves";

    fn ledger(&self) -> &dyn Ledger {
        &*self.ledger
    }

    async fn tick(&mut self) -> Result<Duration, String> {
        let command = next_task(&mut self.due_times, &self.ledger.state(), self.ledger.now(), wall_clock());
        self.due_times.drop_unused();
        if let Some(command) = command {
            propose(&*self.ledger, Command::Volumes(command)).await?;
        }
        Ok(Duration::from_secs(1))
    }
}

/// Returns the due task that has waited longest. A node's volumes have one such task at a time. Tasks that users request
/// do not count, so that one project cannot hold up the backups of others.
fn next_task(
    due_times: &mut DueTimes<EnvironmentId>,
    state: &ClusterState,
    now: Millis,
    wall_now: Millis,
) -> Option<VolumeCommand> {
    let busy_nodes: Vec<_> = volumes::tasks(state)
        .filter(|(_, task)| task.requested_by.is_none() && task.stage != TaskStage::Waiting)
        .filter_map(|(set, _)| volumes::node_of(state, set))
        .collect();
    let mut due_request = |set: &VolumeSet| {
        let node = state.nodes.get(&volumes::node_of(state, set)?)?;
        if set.task.is_some()
            || temps_core::databases::is_copy(state, set.id)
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
            None if volumes::is_backup_urgent(state, set)
                || volumes::first_backup_at(state, set).is_some_and(|due_at| now >= due_at) =>
            {
                true
            }
            _ => {
                set.handled_until > wall_now.saturating_add(MAX_CLOCK_SKEW)
                    || due_times.due_schedule(set.id, &source, set.handled_until, wall_now).is_some()
            }
        };
        is_due.then_some(TaskRequest::Backup)
    };
    let due_sets = state.volumes.values().filter_map(|set| Some((set, due_request(set)?)));
    let (set, request) = due_sets.min_by_key(|(set, _)| set.last_task())?;
    let refusal = prepare::prepare(state, set, &request).err();
    Some(VolumeCommand::Due { environment: set.id, after: set.last_task(), request, refusal })
}

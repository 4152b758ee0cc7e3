//! Handles the results of actions on instances.

use std::time::{Duration, Instant};

use temps_core::backoff;
use temps_core::model::{Exit, InstanceId};

use super::{RETRY_DELAY, Reconciler};
use crate::health::HealthStatus;
use crate::local::{LifecycleStage, MonitorMode};
use crate::runtime::{RunInfo, StartError};

/// Initial backoff after a start failed with a transient error. Doubles with each attempt.
const INITIAL_BACKOFF: Duration = Duration::from_millis(500);
const MAX_BACKOFF: Duration = Duration::from_secs(5);

impl Reconciler {
    pub(super) fn on_started(&mut self, id: InstanceId, result: Result<RunInfo, StartError>) {
        let can_fetch_again = self.has_artifact_sources(id);
        let result = result.map_err(recognize_lack_of_space);
        if let Err(StartError::NoSpace(reason)) = &result
            && self.give_up_start(id, reason)
        {
            return;
        }
        let Some(instance) = self.local_instances.get_mut(&id) else { return };
        match result {
            Ok(running) => {
                tracing::info!(instance = %id, incarnation = running.incarnation, "instance started");
                instance.start_attempts = 0;
                instance.health.last_check = None;
                instance.set_stage(LifecycleStage::Up(running, MonitorMode::Unmonitored));
                self.watch_exit(id);
            }
            Err(StartError::Unavailable(reason) | StartError::NoSpace(reason)) => {
                tracing::warn!(instance = %id, reason, "instance cannot start yet; will retry");
                let backoff = backoff::delay(INITIAL_BACKOFF, MAX_BACKOFF, instance.start_attempts);
                instance.start_attempts = instance.start_attempts.saturating_add(1);
                instance.retry_at = Some(Instant::now() + backoff);
                instance.health.last_check = Some(format!("waiting: {reason}"));
                instance.set_stage(LifecycleStage::Unstarted);
            }
            Err(StartError::Damaged) if can_fetch_again => {
                tracing::warn!(instance = %id, "the stored artifact is damaged; fetching it again");
                if let Some(instance) = self.local_instances.remove(&id) {
                    self.delete_artifact(instance.digest);
                }
            }
            Err(error) => {
                tracing::warn!(instance = %id, %error, "failed to start instance");
                let exit = self.explain_exit(id, Exit { error: Some(error.to_string()), ..Exit::default() });
                if let Some(instance) = self.local_instances.get_mut(&id) {
                    instance.set_stage(LifecycleStage::Exited(exit));
                }
            }
        }
    }

    fn has_artifact_sources(&self, id: InstanceId) -> bool {
        let digest = self.assignment.instances.get(&id).map(|task| &task.artifact.digest);
        digest
            .and_then(|d| self.assignment.artifacts.get(d))
            .is_some_and(|artifact| !artifact.source_nodes.is_empty())
    }

    pub(super) fn on_health_checked(&mut self, id: InstanceId, health: HealthStatus) {
        let forced_exit = self.explain_failed_check(id, &health);
        if let Some(instance) = self.local_instances.get_mut(&id)
            && matches!(instance.stage, LifecycleStage::Up(_, MonitorMode::Health))
        {
            tracing::info!(instance = %id, observed = ?health.observed, last_check = health.last_check, "instance health changed");
            instance.health = health;
            if let Some(exit) = forced_exit {
                instance.mark_defunct(exit);
            }
        }
    }

    pub(super) fn on_hung_changed(&mut self, id: InstanceId, hung: bool) {
        if let Some(instance) = self.local_instances.get_mut(&id) {
            tracing::warn!(instance = %id, hung, "instance stopped or resumed responding");
            instance.hung = hung;
        }
    }

    /// Marks the instance as exited, so that it gets no more requests.
    pub(super) fn on_exiting(&mut self, id: InstanceId) {
        if let Some(instance) = self.local_instances.get_mut(&id)
            && instance.running().is_some()
        {
            instance.stop_health_checks();
            instance.has_exited = true;
        }
    }

    pub(super) fn on_exited(&mut self, id: InstanceId, exit: Exit) {
        let exit = self.explain_exit(id, exit);
        let Some(instance) = self.local_instances.get_mut(&id) else { return };
        match &instance.stage {
            LifecycleStage::Starting | LifecycleStage::Up(..) | LifecycleStage::Stopping(_) => {}
            // Either the exit status is already known, or this exit belongs to another run of the instance.
            LifecycleStage::Unstarted
            | LifecycleStage::Exited(_)
            | LifecycleStage::Removing(_)
            | LifecycleStage::Removed(_) => return,
        }
        tracing::info!(instance = %id, exit = exit.describe(), requested = exit.requested, external = exit.external_cause, "instance exited");
        instance.mark_exited(exit);
    }

    pub(super) fn on_stopped(&mut self, id: InstanceId, result: std::io::Result<()>) {
        let Some(instance) = self.local_instances.get_mut(&id) else { return };
        let LifecycleStage::Stopping(running) = &instance.stage else { return };
        self.ledger.tasks().record(&removal_task(id), result.as_ref());
        match result {
            // `mark_defunct` has already set the exit status to report, so the actual exit status is ignored.
            Ok(()) if instance.forced_exit.is_some() => instance.mark_exited(Exit::default()),
            // The exit watcher reports the exit and its status.
            Ok(()) => {}
            Err(_) => {
                instance.set_stage(LifecycleStage::Up(running.clone(), MonitorMode::Drain));
                instance.retry_at = Some(Instant::now() + RETRY_DELAY);
            }
        }
    }

    pub(super) fn on_keeping_data(&mut self, id: InstanceId) {
        if let Some(instance) = self.local_instances.get_mut(&id) {
            instance.is_keeping_data = true;
        }
    }

    pub(super) fn on_removed(&mut self, id: InstanceId, result: std::io::Result<()>) {
        let Some(instance) = self.local_instances.get_mut(&id) else { return };
        let LifecycleStage::Removing(exit) = &mut instance.stage else { return };
        self.ledger.tasks().record(&removal_task(id), result.as_ref());
        let exit = exit.take();
        match result {
            Ok(()) => {
                tracing::info!(instance = %id, "instance removed");
                instance.set_stage(LifecycleStage::Removed(exit));
            }
            Err(_) => {
                instance.set_stage(exit.map_or(LifecycleStage::Unstarted, LifecycleStage::Exited));
                instance.retry_at = Some(Instant::now() + RETRY_DELAY);
            }
        }
    }
}

fn recognize_lack_of_space(error: StartError) -> StartError {
    match &error {
        StartError::Io(cause) if cause.kind() == std::io::ErrorKind::StorageFull => {
            StartError::NoSpace(format!("no space on this node: {cause}"))
        }
        _ => error,
    }
}

/// Returns the name of the background task under which errors from stopping or removing an instance are
/// recorded. Stopping and removing share one name, so that a successful removal also clears the error of a
/// failed stop.
fn removal_task(id: InstanceId) -> String {
    format!("the removal of instance {id}")
}

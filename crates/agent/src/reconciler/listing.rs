//! Periodically lists the runtime's instances and compares them with the agent's local state.
//!
//! A failed listing changes nothing. If an instance changed stage after a listing was requested, that listing
//! is ignored for the instance.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use temps_core::backoff;
use temps_core::model::{Exit, InstanceId};

use super::{Event, Reconciler};
use crate::local::{LifecycleStage, LocalInstance, MonitorMode};
use crate::runtime::{ListedInstance, RunInfo, RunState};

/// Interval at which instances are listed if the runtime signals no change.
const LIST_INTERVAL: Duration = Duration::from_secs(10);
/// Minimum interval between listings, even if the runtime signals many changes.
const MIN_LIST_INTERVAL: Duration = Duration::from_millis(100);
/// Delay before a missing instance is checked again. Gives the exit watcher time to report the exit status.
const RECHECK_DELAY: Duration = Duration::from_millis(500);
const LIST_TIMEOUT: Duration = Duration::from_secs(60);
/// Initial backoff after a failed listing. Doubles with each failure.
const INITIAL_BACKOFF: Duration = Duration::from_millis(500);
const MAX_BACKOFF: Duration = Duration::from_secs(5);

/// Decides when to list the runtime's instances next.
#[derive(Debug)]
pub(super) struct ListSchedule {
    has_listed: bool,
    in_progress: bool,
    next_due_at: Instant,
    failures: u32,
}

impl ListSchedule {
    pub(super) fn new() -> Self {
        Self { has_listed: false, in_progress: false, next_due_at: Instant::now(), failures: 0 }
    }

    /// Returns whether a listing has succeeded since the server started.
    pub(super) fn has_listed(&self) -> bool {
        self.has_listed
    }

    /// Schedules the next listing for `at`, unless one is already due earlier.
    pub(super) fn schedule(&mut self, at: Instant) {
        self.next_due_at = self.next_due_at.min(at);
    }

    fn try_start(&mut self, now: Instant) -> bool {
        let is_due = !self.in_progress && now >= self.next_due_at;
        if is_due {
            self.in_progress = true;
            self.next_due_at = now + LIST_INTERVAL;
        }
        is_due
    }

    fn finish(&mut self, requested_at: Instant, succeeded: bool, now: Instant) {
        self.in_progress = false;
        if succeeded {
            self.has_listed = true;
            self.failures = 0;
            self.next_due_at = self.next_due_at.max(requested_at + MIN_LIST_INTERVAL);
        } else {
            let backoff = backoff::delay(INITIAL_BACKOFF, MAX_BACKOFF, self.failures);
            self.failures = self.failures.saturating_add(1);
            self.next_due_at = now + backoff;
        }
    }
}

impl Reconciler {
    /// Spawns a task that sends [`Event::RuntimeChanged`] whenever the runtime signals a change.
    pub(super) fn watch_changes(&mut self) {
        let runtime = Arc::clone(&self.runtime);
        let event_tx = self.event_tx.clone();
        self.tasks.spawn(async move {
            loop {
                runtime.changed().await;
                let _ = event_tx.send(Event::RuntimeChanged);
                tokio::time::sleep(MIN_LIST_INTERVAL).await;
            }
        });
    }

    pub(super) fn list_if_due(&mut self, now: Instant) {
        if !self.list_schedule.try_start(now) {
            return;
        }
        let secrets = self.secrets.clone();
        let event_tx = self.event_tx.clone();
        self.tasks.spawn(async move {
            let requested_at = Instant::now();
            let timeout_error = |_| Err(io::Error::new(io::ErrorKind::TimedOut, "timed out"));
            let result =
                tokio::time::timeout(LIST_TIMEOUT, secrets.list()).await.unwrap_or_else(timeout_error);
            let _ = event_tx.send(Event::Listed(requested_at, result));
        });
    }

    pub(super) fn on_listed(&mut self, requested_at: Instant, result: io::Result<Vec<ListedInstance>>) {
        let now = Instant::now();
        self.list_schedule.finish(requested_at, result.is_ok(), now);
        let Some(instances) = self.ledger.tasks().record("the listing of instances", result) else { return };
        let running_instances = self
            .local_instances
            .iter()
            .filter(|(_, local)| local.stage_started_at <= requested_at && local.running().is_some());
        let mut missing_ids: BTreeSet<InstanceId> = running_instances.map(|(id, _)| *id).collect();
        for listed_instance in instances {
            missing_ids.remove(&listed_instance.instance);
            self.sync_instance(requested_at, listed_instance);
        }
        for id in missing_ids {
            self.on_instance_missing(id, now);
        }
    }

    fn sync_instance(&mut self, requested_at: Instant, listed_instance: ListedInstance) {
        let id = listed_instance.instance;
        let Some(instance) = self.local_instances.get_mut(&id) else {
            let instance = LocalInstance::from_listed_instance(listed_instance);
            tracing::info!(instance = %id, phase = ?instance.phase(), "discovered instance");
            let is_running = instance.running().is_some();
            self.local_instances.insert(id, instance);
            if is_running {
                self.watch_exit(id);
            }
            return;
        };
        if instance.stage_started_at > requested_at {
            return;
        }
        instance.missing_from_listing = false;
        match (&instance.stage, listed_instance.state) {
            (
                LifecycleStage::Up(known_run, _) | LifecycleStage::Stopping(known_run),
                RunState::Running(listed_run),
            ) => {
                if known_run.incarnation != listed_run.incarnation {
                    instance.mark_defunct(external_restart_exit());
                } else if known_run.endpoint != listed_run.endpoint {
                    self.on_address_changed(id, listed_run);
                }
            }
            (LifecycleStage::Up(..) | LifecycleStage::Stopping(_), RunState::Exited(exit)) => {
                self.on_exited(id, exit)
            }
            (LifecycleStage::Unstarted, RunState::Running(running)) => {
                tracing::info!(instance = %id, incarnation = running.incarnation, "found a running instance that was recorded as not started");
                instance.set_stage(LifecycleStage::Up(running, MonitorMode::Unmonitored));
                self.watch_exit(id);
            }
            (LifecycleStage::Unstarted, RunState::Exited(exit)) => {
                instance.set_stage(LifecycleStage::Exited(exit))
            }
            // An instance that has exited still counts as exited if it is restarted externally.
            (LifecycleStage::Exited(exit), RunState::Running(running)) => {
                instance.forced_exit = Some(exit.clone());
                instance.set_stage(LifecycleStage::Up(running, MonitorMode::Unmonitored));
            }
            (
                LifecycleStage::Up(..)
                | LifecycleStage::Stopping(_)
                | LifecycleStage::Unstarted
                | LifecycleStage::Exited(_),
                _,
            )
            | (LifecycleStage::Starting | LifecycleStage::Removing(_) | LifecycleStage::Removed(_), _) => {}
        }
    }

    /// Handles an instance whose address changed without a restart. The old address may now belong to another
    /// instance.
    fn on_address_changed(&mut self, id: InstanceId, listed_run: RunInfo) {
        let Some(instance) = self.local_instances.get_mut(&id) else { return };
        tracing::info!(instance = %id, endpoint = ?listed_run.endpoint, "instance address changed");
        match &mut instance.stage {
            LifecycleStage::Up(running, MonitorMode::Health) => {
                *running = listed_run;
                let health = instance.health.clone();
                self.start_health_checks(id, health);
            }
            LifecycleStage::Up(running, MonitorMode::Unmonitored | MonitorMode::Drain)
            | LifecycleStage::Stopping(running) => *running = listed_run,
            LifecycleStage::Unstarted
            | LifecycleStage::Starting
            | LifecycleStage::Exited(_)
            | LifecycleStage::Removing(_)
            | LifecycleStage::Removed(_) => {}
        }
    }

    fn on_instance_missing(&mut self, id: InstanceId, now: Instant) {
        let Some(instance) = self.local_instances.get_mut(&id) else { return };
        if !instance.missing_from_listing {
            instance.missing_from_listing = true;
            self.list_schedule.schedule(now + RECHECK_DELAY);
            return;
        }
        let was_stop_requested = matches!(instance.stage, LifecycleStage::Stopping(_));
        let error =
            Some("the instance disappeared from its node: it was removed outside of Temps".to_owned());
        self.on_exited(
            id,
            Exit { error, requested: was_stop_requested, external_cause: true, ..Exit::default() },
        );
    }
}

/// Returns the exit status to report for an instance that was restarted externally.
pub(super) fn external_restart_exit() -> Exit {
    let error = Some("the instance was restarted outside of Temps".to_owned());
    Exit { error, external_cause: true, ..Exit::default() }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::ListSchedule;

    #[test]
    fn change_during_a_listing_triggers_another_promptly() {
        let start = Instant::now();
        let at_ms = |ms| start + Duration::from_millis(ms);
        let mut schedule = ListSchedule { next_due_at: start, ..ListSchedule::new() };
        assert!(
            schedule.try_start(start) && !schedule.try_start(at_ms(20_000)),
            "only one listing runs at a time"
        );
        schedule.schedule(at_ms(40));
        schedule.finish(start, true, at_ms(50));
        assert!(schedule.has_listed());
        assert!(!schedule.try_start(at_ms(99)) && schedule.try_start(at_ms(100)));
        schedule.finish(at_ms(100), true, at_ms(110));
        assert!(
            !schedule.try_start(at_ms(10_099)) && schedule.try_start(at_ms(10_100)),
            "listings repeat every ten seconds"
        );
    }

    #[test]
    fn failed_listings_back_off_exponentially() {
        let start = Instant::now();
        let mut schedule = ListSchedule { next_due_at: start, ..ListSchedule::new() };
        let mut now = start;
        for backoff_ms in [500, 1_000, 2_000, 4_000, 5_000, 5_000] {
            assert!(schedule.try_start(now));
            schedule.finish(now, false, now);
            assert!(!schedule.has_listed());
            now += Duration::from_millis(backoff_ms);
            assert!(!schedule.try_start(now - Duration::from_millis(1)));
        }
        assert!(schedule.try_start(now));
        schedule.finish(now, true, now);
        assert!(schedule.has_listed());
    }
}

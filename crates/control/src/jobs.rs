//! Turns the leader's wall clock into runs of scheduled jobs. The planner starts the runs.
//!
//! How far each schedule has been handled is in the replicated state, so a new leader continues where the previous one
//! stopped, and a leader whose clock is behind repeats nothing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use temps_core::command::{Command, JobCommand};
use temps_core::model::{ClusterState, CronSchedule, EnvironmentId, Millis};
use temps_ledger::{Ledger, Proposal, wall_clock};
use temps_schedule::Schedule;
use tracing::warn;

use crate::duty::Duty;

/// Limits the time spent on counting the due times of a long outage.
const MAX_SKIPPED_COUNT: usize = 1_000;

pub struct JobTimer {
    ledger: Arc<dyn Ledger>,
    due_times: DueTimes,
}

/// Finds the jobs that are due. Caches the next due time of each job.
#[derive(Default)]
struct DueTimes(BTreeMap<(EnvironmentId, String), NextDueTime>);

struct NextDueTime {
    source: CronSchedule,
    after: Millis,
    /// The schedule and its first time after `after`. `None` if this node cannot interpret the schedule.
    next: Option<(Schedule, Millis)>,
}

impl JobTimer {
    #[must_use]
    pub fn new(ledger: Arc<dyn Ledger>) -> Self {
        Self { ledger, due_times: DueTimes::default() }
    }
}

impl Duty for JobTimer {
    fn ledger(&self) -> &dyn Ledger {
        &*self.ledger
    }

    async fn tick(&mut self) -> Duration {
        for command in self.due_times.due_jobs(&self.ledger.state(), wall_clock()) {
            let proposal =
                Proposal { key: None, actor: "planner".to_owned(), command: Command::Jobs(command) };
            if let Err(error) = self.ledger.propose(proposal).await {
                warn!(%error, "failed to queue the run of a job");
                break;
            }
        }
        // Polling notices a change of the wall clock.
        Duration::from_millis(1_000 - wall_clock() % 1_000)
    }
}

impl DueTimes {
    fn due_jobs(&mut self, state: &ClusterState, now: Millis) -> Vec<JobCommand> {
        let (mut previous, mut commands) = (std::mem::take(&mut self.0), Vec::new());
        for environment in state.environments.values() {
            for (name, job) in &environment.jobs {
                let Some(source) = &job.schedule else { continue };
                let (key, after) = ((environment.id, name.clone()), job.handled_until);
                let cached =
                    previous.remove(&key).filter(|cached| cached.after == after && cached.source == *source);
                let entry = cached.unwrap_or_else(|| NextDueTime::new(source, after));
                if let Some((due_at, skipped_count)) = entry.newest_due_time(now) {
                    let (environment, job) = key.clone();
                    commands.push(JobCommand::Due { environment, job, after, due_at, skipped_count });
                }
                self.0.insert(key, entry);
            }
        }
        commands
    }
}

impl NextDueTime {
    fn new(source: &CronSchedule, after: Millis) -> Self {
        let schedule = Schedule::parse(&source.expression, &source.timezone)
            .inspect_err(|error| warn!(%error, "a job does not run while this node is the leader"));
        let next = schedule.ok().and_then(|schedule| {
            let time = schedule.times_after(after).next()?;
            Some((schedule, time))
        });
        Self { source: source.clone(), after, next }
    }

    /// Returns the newest time that is due at `now`, and the number of earlier ones.
    fn newest_due_time(&self, now: Millis) -> Option<(Millis, u64)> {
        let (schedule, _) = self.next.as_ref().filter(|(_, time)| *time <= now)?;
        let due_at = schedule.last_between(self.after, now)?;
        let skipped_times = schedule.times_after(self.after).take_while(|time| *time < due_at);
        Some((due_at, skipped_times.take(MAX_SKIPPED_COUNT).count() as u64))
    }
}

#[cfg(test)]
mod tests;

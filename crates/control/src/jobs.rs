//! Turns the leader's wall clock into runs of scheduled jobs. The planner starts the runs.
//!
//! How far each schedule has been handled is in the replicated state, so a new leader continues where the previous one
//! stopped, and a leader whose clock is behind repeats nothing.

use std::sync::Arc;
use std::time::Duration;

use temps_core::command::{Command, JobCommand};
use temps_core::model::{ClusterState, EnvironmentId, Millis};
use temps_ledger::{Ledger, wall_clock};

use crate::due_times::DueTimes;
use crate::duty::{Duty, propose};

/// Limits the time spent on counting the due times of a long outage.
const MAX_SKIPPED_COUNT: usize = 1_000;

type JobKey = (EnvironmentId, String);

pub struct JobTimer {
    ledger: Arc<dyn Ledger>,
    due_times: DueTimes<JobKey>,
}

impl JobTimer {
    #[must_use]
    pub fn new(ledger: Arc<dyn Ledger>) -> Self {
        Self { ledger, due_times: DueTimes::default() }
    }
}

impl Duty for JobTimer {
    const NAME: &str = "the scheduling of jobs";

    fn ledger(&self) -> &dyn Ledger {
        &*self.ledger
    }

    async fn tick(&mut self) -> Result<Duration, String> {
        for command in due_jobs(&mut self.due_times, &self.ledger.state(), wall_clock()) {
            propose(&*self.ledger, Command::Jobs(command)).await?;
        }
        // Polling notices a change of the wall clock.
        Ok(Duration::from_millis(1_000 - wall_clock() % 1_000))
    }
}

fn due_jobs(due_times: &mut DueTimes<JobKey>, state: &ClusterState, now: Millis) -> Vec<JobCommand> {
    let mut commands = Vec::new();
    for environment in state.environments.values() {
        for (name, job) in &environment.jobs {
            let Some(source) = &job.schedule else { continue };
            let environment = environment.id;
            let after = job.handled_until;
            if job.has_skipped(now) {
                commands.push(JobCommand::Rewind { environment, job: name.clone() });
                continue;
            }
            let Some(schedule) = due_times.due_schedule((environment, name.clone()), source, after, now)
            else {
                continue;
            };
            let Some(due_at) = schedule.last_between(after, now) else { continue };
            let skipped_times = schedule.times_after(after).take_while(|time| *time < due_at);
            let skipped_count = skipped_times.take(MAX_SKIPPED_COUNT).count() as u64;
            commands.push(JobCommand::Due { environment, job: name.clone(), after, due_at, skipped_count });
        }
    }
    due_times.drop_unused();
    commands
}

#[cfg(test)]
mod tests;

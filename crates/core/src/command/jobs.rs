//! Commands for scheduled jobs.

use serde::{Deserialize, Serialize};

use crate::model::{EnvironmentId, Millis};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobCommand {
    /// Queues a scheduled run. The leader proposes it when its wall clock has passed a due time.
    Due {
        environment: EnvironmentId,
        job: String,
        /// The job's [`handled_until`](crate::model::Job::handled_until). The command has no effect if that has
        /// changed.
        after: Millis,
        /// The newest due time, on the wall clock.
        due_at: Millis,
        /// Number of scheduled times before `due_at` that were skipped. The count is capped.
        skipped_count: u64,
    },
    /// Moves a schedule back to the current time, after a wrong clock had advanced it into the future. See
    /// [`Job::has_skipped`](crate::model::Job::has_skipped).
    Rewind { environment: EnvironmentId, job: String },
    /// A user's request.
    Control { project: String, environment: String, job: String, operation: JobOperation },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobOperation {
    /// Queues a run, even if the job is paused.
    Run,
    /// Ends the waiting and running runs.
    Cancel,
    /// Suspends the schedule. A run that has started continues.
    Pause,
    /// Continues with the next due time.
    Resume,
}

impl JobOperation {
    /// Returns the operation's name in the audit log.
    pub(crate) fn audit_name(self) -> &'static str {
        match self {
            Self::Run => "job run",
            Self::Cancel => "job cancel",
            Self::Pause => "job pause",
            Self::Resume => "job resume",
        }
    }
}

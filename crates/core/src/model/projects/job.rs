//! Scheduled jobs and their runs.

use serde::{Deserialize, Serialize};

use crate::model::deployments::instance::Exit;
use crate::model::id::{InstanceId, Millis, NodeId, ReleaseId};
use crate::text;

/// Maximum number of jobs in a release.
pub const MAX_JOBS: usize = 50;
/// The instances of the job `report` have the process name `job.report`, which no process can have.
const PROCESS_PREFIX: &str = "job.";

/// A command that runs on a schedule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobSpec {
    /// The command to run. It has the same syntax as [`crate::model::ProcessSpec::command`], but is never
    /// empty.
    pub command: String,
    pub schedule: CronSchedule,
    pub timeout: Millis,
    /// The process from which the job inherits its container options and resource limits.
    pub process: String,
    /// Overrides the process's memory limit, in bytes.
    pub memory: Option<u64>,
    /// Overrides the process's CPU limit, in millicores.
    pub cpus: Option<u32>,
}

/// A schedule as the user wrote it. This crate does not interpret it, because time zones differ between machines.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CronSchedule {
    pub expression: String,
    pub timezone: String,
}

/// The state of one job of an environment. It outlives the releases that define the job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    /// The schedule in effect. `None` while the job must not run by itself, for example because it is paused.
    pub schedule: Option<CronSchedule>,
    /// No due time up to this wall-clock time will be accepted.
    pub handled_until: Millis,
    /// Start and end, in wall-clock time, of the last long period in which due runs were skipped.
    /// [`Self::has_skipped`] uses it to detect that a leader's clock was far ahead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub skipped_span: Option<(Millis, Millis)>,
    pub paused_by: Option<String>,
    /// The newest runs and some older failures, oldest first.
    pub runs: Vec<JobRun>,
    /// When a failure was last reported, on the cluster clock. A success resets it.
    pub failure_reported_at: Option<Millis>,
    /// When a missed run was last reported, on the cluster clock.
    pub miss_reported_at: Option<Millis>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobRun {
    /// Counts the job's runs from 1.
    pub number: u64,
    /// The wall-clock time at which the run was due or requested.
    pub due_at: Millis,
    /// `None` for a scheduled run.
    pub requested_by: Option<String>,
    pub start: Option<RunStart>,
    pub end: Option<RunEnd>,
    /// Whether this run's failure was reported in a notification. Never set before log format 22.
    #[serde(default, skip_serializing_if = "crate::model::is_default")]
    pub is_reported: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunStart {
    pub instance: InstanceId,
    pub node: NodeId,
    pub release: ReleaseId,
    pub wall_time: Millis,
    /// When the run times out, on the cluster clock.
    pub deadline: Millis,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunEnd {
    pub outcome: RunOutcome,
    pub wall_time: Millis,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RunOutcome {
    Succeeded,
    /// The command failed. The log lines are removed from the `Exit` before it is stored.
    Failed(Box<Exit>),
    TimedOut,
    /// The run's node was lost or removed.
    Unknown,
    /// A user cancelled the run, or it is no longer wanted, for example because the environment was stopped.
    Cancelled,
    /// The run had not started yet when the next run was due.
    Missed,
}

crate::named_enum! {
    /// The state of a run, as users and the API name it.
    pub enum RunState {
        Waiting = "waiting",
        Running = "running",
        Succeeded = "succeeded",
        Failed = "failed",
        TimedOut = "timed_out",
        Unknown = "unknown",
        Cancelled = "cancelled",
        Missed = "missed",
    }
}

/// Returns the process name of a job's instances.
#[must_use]
pub fn job_process(job: &str) -> String {
    format!("{PROCESS_PREFIX}{job}")
}

/// The inverse of [`job_process`].
#[must_use]
pub fn job_of_process(process: &str) -> Option<&str> {
    process.strip_prefix(PROCESS_PREFIX)
}

impl Job {
    /// Returns whether the schedule has jumped past the wall-clock time `now`, because an earlier leader's
    /// clock was far ahead. No run started in the skipped span, so the schedule can resume from `now` without
    /// repeating a run.
    #[must_use]
    pub fn has_skipped(&self, now: Millis) -> bool {
        self.skipped_span
            .is_some_and(|(from, to)| from <= now && now.saturating_add(crate::apply::MAX_CLOCK_SKEW) < to)
    }

    /// Returns the oldest run that is waiting or running.
    #[must_use]
    pub fn open_run(&self) -> Option<&JobRun> {
        self.runs.iter().find(|run| run.end.is_none())
    }

    /// Returns the run that starts next.
    #[must_use]
    pub fn waiting_run(&self) -> Option<&JobRun> {
        self.runs.iter().find(|run| run.is_waiting())
    }

    /// Returns the start of the run that has started and not ended.
    #[must_use]
    pub fn running(&self) -> Option<RunStart> {
        self.runs.iter().filter(|run| run.end.is_none()).find_map(|run| run.start)
    }

    #[must_use]
    pub fn run_of(&self, instance: InstanceId) -> Option<&JobRun> {
        self.runs.iter().find(|run| run.start.is_some_and(|start| start.instance == instance))
    }
}

impl JobRun {
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        self.start.is_none() && self.end.is_none()
    }

    #[must_use]
    pub fn state(&self) -> RunState {
        match self.end.as_ref().map(|end| &end.outcome) {
            None if self.start.is_none() => RunState::Waiting,
            None => RunState::Running,
            Some(RunOutcome::Succeeded) => RunState::Succeeded,
            Some(RunOutcome::Failed(_)) => RunState::Failed,
            Some(RunOutcome::TimedOut) => RunState::TimedOut,
            Some(RunOutcome::Unknown) => RunState::Unknown,
            Some(RunOutcome::Cancelled) => RunState::Cancelled,
            Some(RunOutcome::Missed) => RunState::Missed,
        }
    }
}

impl RunOutcome {
    /// Says what went wrong. Returns `None` unless the run started and needs attention.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        match self {
            Self::Failed(exit) => Some(exit.describe()),
            Self::TimedOut => Some("it did not finish within its timeout".to_owned()),
            Self::Unknown => Some("its node was lost, so the outcome is unknown".to_owned()),
            Self::Succeeded | Self::Cancelled | Self::Missed => None,
        }
    }
}

/// A problem with a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobProblem {
    Failed {
        run: u64,
        outcome: RunOutcome,
    },
    /// The cluster handled a due time late, and skipped `skipped_count` earlier ones.
    Late {
        delay: Millis,
        skipped_count: u64,
    },
    /// A run was still waiting when the next one was due.
    Skipped {
        run: u64,
    },
}

impl JobProblem {
    /// Returns the rest of a sentence that begins with the job.
    pub(crate) fn describe(&self) -> String {
        match self {
            Self::Failed { run, outcome } => {
                format!("failed in run {run}: {}", outcome.failure().unwrap_or_default())
            }
            Self::Late { delay, skipped_count: 0 } => {
                format!("missed a run, which is made up {} late", text::duration(delay / 1_000 * 1_000))
            }
            Self::Late { skipped_count, .. } => {
                format!(
                    "missed at least {} runs; only the newest is made up",
                    skipped_count.saturating_add(1)
                )
            }
            Self::Skipped { run } => {
                format!("missed run {run}, which could not start before the next was due")
            }
        }
    }
}

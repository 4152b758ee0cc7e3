//! Describes the runs of scheduled jobs.

use temps_core::text;

use crate::proto::{Job, JobRun};

/// Whether one of the job's runs is waiting or running.
#[must_use]
pub fn has_open_run(job: &Job) -> bool {
    job.runs.iter().any(|run| run.ended_ms.is_none())
}

/// Returns how long a run took, once it has ended.
#[must_use]
pub fn duration(run: &JobRun) -> Option<String> {
    Some(text::duration(run.ended_ms?.saturating_sub(run.started_ms?)))
}

/// Returns `r4 on n2, requested by anna: exit code 1`, without the parts that do not apply.
#[must_use]
pub fn details(run: &JobRun) -> String {
    let place = run.release.map(|release| format!("r{release} on {}", run.node));
    let origin = (!run.requested_by.is_empty()).then(|| format!("requested by {}", run.requested_by));
    let context = place.into_iter().chain(origin).collect::<Vec<_>>().join(", ");
    let separator = if context.is_empty() || run.detail.is_empty() { "" } else { ": " };
    format!("{context}{separator}{}", run.detail)
}

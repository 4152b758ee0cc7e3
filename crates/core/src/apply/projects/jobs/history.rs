//! Prunes a job's history. It keeps the newest runs, and older failed runs that were mentioned in a
//! notification.

use super::REPORT_INTERVAL;
use crate::model::{DAY, JobRun, Millis};

const MAX_RUNS: usize = 20;
/// Maximum number of failed runs that are kept besides the newest runs. This is enough for a day of
/// notifications about a job that keeps failing.
const MAX_OLD_FAILURES: usize = 50;
/// How long a failed run stays in the history if a notification mentioned it. Nodes keep the log of a run for
/// the same time.
const FAILURE_RETENTION: Millis = 7 * DAY;

/// If the history exceeds its limits, removes one run and returns it.
pub(super) fn remove_excess_run(runs: &mut Vec<JobRun>, wall_now: Millis) -> Option<JobRun> {
    let age = |run: &JobRun| run.end.as_ref().map_or(0, |end| wall_now.saturating_sub(end.wall_time));
    let is_old_failure = |(i, run): &(usize, &JobRun)| {
        run.is_reported && i + MAX_RUNS < runs.len() && age(run) < FAILURE_RETENTION
    };
    let (failures, others): (Vec<_>, Vec<_>) = runs.iter().enumerate().partition(is_old_failure);
    let (index, _) = if others.len() > MAX_RUNS {
        // Remove missed runs (those that never started) first if they are the majority. A hanging run causes
        // many missed runs, which must not push the hanging run out of the history.
        let is_mostly_missed = runs.iter().filter(|run| run.start.is_none()).count() > MAX_RUNS / 2;
        others.into_iter().find(|(_, run)| run.end.is_some() && (run.start.is_none() || !is_mostly_missed))?
    } else if failures.len() > MAX_OLD_FAILURES {
        // Prefer to remove a failure that closely follows another, so that the remaining failures still cover
        // a whole day. Failures can come in quick succession, because a job that alternates between failure
        // and success sends a notification for each one.
        let oldest = *failures.first()?;
        let mut pairs = failures.iter().zip(failures.iter().skip(1));
        let close_pair = pairs.find(|((_, a), (_, b))| age(a).abs_diff(age(b)) < REPORT_INTERVAL);
        close_pair.filter(|_| age(oldest.1) < DAY).map_or(oldest, |(_, later)| *later)
    } else {
        return None;
    };
    Some(runs.remove(index))
}

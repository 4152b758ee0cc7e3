//! Decides which runs a job's history keeps: the newest ones, and older failures that a notification names.

use super::REPORT_INTERVAL;
use crate::model::{DAY, JobRun, Millis};

const MAX_RUNS: usize = 20;
/// Maximum number of older failures. Covers a day of notifications about a job that keeps failing.
const MAX_OLD_FAILURES: usize = 50;
/// Matches how long nodes retain the log of a run.
const FAILURE_RETENTION: Millis = 7 * DAY;

/// Removes and returns one run, unless the history is within its limits.
pub(super) fn remove_excess_run(runs: &mut Vec<JobRun>, wall_now: Millis) -> Option<JobRun> {
    let age = |i: usize| runs[i].end.as_ref().map_or(0, |end| wall_now.saturating_sub(end.wall_time));
    let is_old_failure =
        |&i: &usize| runs[i].is_reported && i + MAX_RUNS < runs.len() && age(i) < FAILURE_RETENTION;
    let (failures, others): (Vec<_>, Vec<_>) = (0..runs.len()).partition(is_old_failure);
    let index = if others.len() > MAX_RUNS {
        // A hanging run causes many missed runs. They must not push the hanging run out of the history.
        let is_mostly_missed = runs.iter().filter(|run| run.start.is_none()).count() > MAX_RUNS / 2;
        others
            .into_iter()
            .find(|&i| runs[i].end.is_some() && (runs[i].start.is_none() || !is_mostly_missed))?
    } else if failures.len() > MAX_OLD_FAILURES {
        // A job that fails and succeeds in turn reports every failure. Thin these out, so that they cover a day.
        let close_pair =
            failures.windows(2).find(|pair| age(pair[0]).abs_diff(age(pair[1])) < REPORT_INTERVAL);
        close_pair.filter(|_| age(failures[0]) < DAY).map_or(failures[0], |pair| pair[1])
    } else {
        return None;
    };
    Some(runs.remove(index))
}

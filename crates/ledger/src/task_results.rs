//! Tracks which background tasks of this node keep failing, and logs their errors.
//!
//! The results are in memory, so a restart clears them. A separate task copies [`TaskResults::failures`] into
//! the cluster state, so that users see each failure in the list of problems.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use temps_core::model::FailingTask;
use temps_core::text;
use tracing::{info, warn};

use crate::wall_clock;

/// An error counts as persistent after this many consecutive failed rounds (runs of the task), if they span
/// at least `MIN_DURATION`.
const MIN_ROUNDS: u32 = 3;
const MIN_DURATION: Duration = Duration::from_secs(60);
/// Minimum interval between updates of a failure's reason. Each update adds an entry to the replicated log,
/// so a reason that contains a time or a random name would otherwise flood the log.
const REASON_UPDATE_INTERVAL: Duration = Duration::from_secs(60 * 60);
const MAX_FAILURES: usize = 64;
const MAX_REASON_BYTES: usize = 1_000;

/// The failures of this node's background tasks, by task name. A name is a noun phrase for users, such as
/// "the daily local backup". Users see the errors too, so they must not contain secrets.
#[derive(Debug, Default)]
pub struct TaskResults(Mutex<BTreeMap<String, Streak>>);

/// The consecutive failed rounds of one task.
#[derive(Debug)]
struct Streak {
    failure: FailingTask,
    reason_updated_at: Instant,
    /// The time of the first failed round, and the number of failed rounds since then, including the first.
    /// [`TaskResults::discount_recent_errors`] resets this to `None`.
    counted: Option<(Instant, u32)>,
    is_persistent: bool,
}

impl TaskResults {
    #[must_use]
    pub const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    /// Records the result of one round of a background task. Returns the `Ok` value, or `None` if the round
    /// failed.
    pub fn record<T>(&self, task: &str, result: Result<T, impl Display>) -> Option<T> {
        match &result {
            Ok(_) => self.clear(task),
            Err(error) => self.add_failure(task, &error.to_string(), Instant::now()),
        }
        result.ok()
    }

    /// Like [`Self::record`], for an error that no retry can fix. The error counts as persistent immediately.
    pub fn record_final(&self, task: &str, result: Result<(), impl Display>) {
        self.record(task, result);
        if let Some(streak) = self.0.lock().get_mut(task) {
            streak.is_persistent = true;
            streak.failure.is_warning = false;
        }
    }

    /// Like [`Self::record_final`], but records a warning instead of an error. Users see only `message`,
    /// without the task's name. Passing `None` clears the warning.
    pub fn record_warning(&self, task: &str, message: Option<&str>) {
        let Some(message) = message else { return self.clear(task) };
        self.add_failure(task, message, Instant::now());
        if let Some(streak) = self.0.lock().get_mut(task) {
            streak.is_persistent = true;
            streak.failure.is_warning = true;
        }
    }

    /// Forgets a task's errors. Call this when the task no longer runs on this node.
    pub fn clear(&self, task: &str) {
        if self.0.lock().remove(task).is_some() {
            info!(task, "a background task no longer fails");
        }
    }

    /// Restarts the count of failed rounds for all tasks. Errors that are already persistent stay so.
    pub fn discount_recent_errors(&self) {
        self.0.lock().values_mut().for_each(|streak| streak.counted = None);
    }

    /// Returns the persistent errors by task.
    #[must_use]
    pub fn failures(&self) -> BTreeMap<String, FailingTask> {
        let streaks = self.0.lock();
        let persistent = streaks.iter().filter(|(_, streak)| streak.is_persistent).take(MAX_FAILURES);
        persistent.map(|(task, streak)| (task.clone(), streak.failure.clone())).collect()
    }

    fn add_failure(&self, task: &str, error: &str, now: Instant) {
        let mut reason = text::sanitize(&error.replace('\n', " "), MAX_REASON_BYTES);
        while reason.len() > MAX_REASON_BYTES {
            reason.pop();
        }
        let mut streaks = self.0.lock();
        let streak = streaks.entry(task.to_owned()).or_insert_with(|| {
            warn!(task, error, "a background task failed");
            let failure = FailingTask { since: wall_clock(), reason: reason.clone(), is_warning: false };
            Streak { failure, reason_updated_at: now, counted: None, is_persistent: false }
        });
        let (first_at, rounds) = streak.counted.get_or_insert((now, 0));
        *rounds = rounds.saturating_add(1);
        let is_update_due = if streak.is_persistent {
            reason != streak.failure.reason && now - streak.reason_updated_at >= REASON_UPDATE_INTERVAL
        } else {
            *rounds >= MIN_ROUNDS && now - *first_at >= MIN_DURATION
        };
        if is_update_due {
            warn!(task, error, "a background task keeps failing");
            streak.failure.reason = reason;
            streak.reason_updated_at = now;
            streak.is_persistent = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;
    use std::time::{Duration, Instant};

    use super::{MAX_FAILURES, MAX_REASON_BYTES, TaskResults};

    /// Fails a round at each of the times, with the time as its error, and returns the reported reason.
    fn fail_at(results: &TaskResults, seconds: &[u64]) -> Option<String> {
        static START: LazyLock<Instant> = LazyLock::new(Instant::now);
        for second in seconds {
            results.add_failure("task", &second.to_string(), *START + Duration::from_secs(*second));
        }
        results.failures().remove("task").map(|failure| failure.reason)
    }

    #[test]
    fn reports_only_persistent_errors_and_rarely_changes_their_reason() {
        for (seconds, expected) in [
            (&[0, 1, 2, 59][..], None),
            (&[0, 600], None),
            (&[0, 1, 60], Some("60")),
            (&[0, 1, 60, 61, 3_659], Some("60")),
            (&[0, 1, 60, 3_660, 3_661], Some("3660")),
        ] {
            assert_eq!(fail_at(&TaskResults::new(), seconds).as_deref(), expected, "{seconds:?}");
        }
    }

    #[test]
    fn success_or_a_known_cause_restarts_the_count() {
        let results = TaskResults::new();
        fail_at(&results, &[0, 30]);
        results.discount_recent_errors();
        assert_eq!(fail_at(&results, &[60, 90]), None);
        assert!(fail_at(&results, &[120]).is_some());
        results.discount_recent_errors();
        assert!(fail_at(&results, &[]).is_some());
        results.record("task", Ok::<_, String>(()));
        assert_eq!(fail_at(&results, &[150]), None);
    }

    #[test]
    fn failures_are_bounded() {
        let results = TaskResults::new();
        for task in 0..100 {
            results.record_final(&task.to_string(), Err("€".repeat(2_000)));
        }
        assert_eq!(results.failures().len(), MAX_FAILURES);
        assert!(results.failures().values().all(|failure| failure.reason.len() <= MAX_REASON_BYTES));
    }
}

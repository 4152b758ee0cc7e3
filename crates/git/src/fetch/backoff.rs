//! Delays the retries of commits that keep failing. A repository's commits are handled one at a time, so each
//! attempt delays all others, and it may download a lot.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use temps_control::PendingCommit;
use temps_core::backoff;
use temps_core::model::CommitOutcome;

const MIN_ATTEMPT_TIME: Duration = Duration::from_secs(1);
const MAX_DELAY: Duration = Duration::from_secs(30 * 60);
/// The delays before the last attempt add up to more than an hour.
const MAX_ATTEMPTS: u32 = 13;
/// Failures that last longer than this are no longer treated as a temporary outage.
const BRIEF_OUTAGE: Duration = Duration::from_secs(10 * 60);

/// The failing commits, by project and ref. A new leader starts without any.
#[derive(Default)]
pub(super) struct Backoff(BTreeMap<(String, String), FailedCommit>);

struct FailedCommit {
    commit: String,
    reason: String,
    attempts: u32,
    first_failed_at: Instant,
    retry_at: Instant,
    /// When a requested poll may try again. The pause is as long as the last attempt, so that frequent webhooks
    /// cannot keep the repository busy with this commit.
    early_retry_at: Instant,
}

impl FailedCommit {
    fn is_due(&self, pending: &PendingCommit, now: Instant) -> bool {
        now >= self.retry_at || pending.is_requested && now >= self.early_retry_at
    }
}

impl Backoff {
    /// Fails with the last reason if it is too early to try the commit again.
    pub(super) fn check(&self, project: &str, pending: &PendingCommit, now: Instant) -> Result<(), String> {
        match self.0.get(&(project.to_owned(), pending.reference.clone())) {
            Some(failed) if failed.commit == pending.commit && !failed.is_due(pending, now) => {
                Err(failed.reason.clone())
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Returns whether the commit has been failing for at least [`BRIEF_OUTAGE`].
    pub(super) fn keeps_failing(&self, project: &str, pending: &PendingCommit, now: Instant) -> bool {
        let failed = self.0.get(&(project.to_owned(), pending.reference.clone()));
        failed.is_some_and(|failed| {
            failed.commit == pending.commit && now >= failed.first_failed_at + BRIEF_OUTAGE
        })
    }

    /// Records an attempt and returns its result. The delay doubles with each failure, starting from the time
    /// that the attempt took. Only the default branch is retried forever. An early attempt does not count.
    pub(super) fn record(
        &mut self,
        project: &str,
        pending: &PendingCommit,
        (started_at, now): (Instant, Instant),
        result: Result<CommitOutcome, String>,
    ) -> Result<CommitOutcome, String> {
        let key = (project.to_owned(), pending.reference.clone());
        let previous = self.0.remove(&key).filter(|failed| failed.commit == pending.commit);
        // Forget refs that were deleted.
        self.0.retain(|_, failed| now < failed.retry_at + 2 * MAX_DELAY);
        let Err(reason) = result else { return result };
        let early_retry_at = now + (now - started_at);
        let previous = match previous {
            Some(failed) if started_at < failed.retry_at => {
                self.0.insert(key, FailedCommit { reason: reason.clone(), early_retry_at, ..failed });
                return Err(reason);
            }
            previous => previous,
        };
        let first_failed_at = previous.as_ref().map_or(now, |failed| failed.first_failed_at);
        let attempts = previous.map_or(1, |failed| failed.attempts + 1);
        if attempts >= MAX_ATTEMPTS && pending.default_branch.as_ref() != Some(&pending.reference) {
            let reason = format!("{attempts} attempts failed; push a new commit to try again: {reason}");
            return Ok(CommitOutcome::NotDeployed { reason });
        }
        let delay = backoff::delay((now - started_at).max(MIN_ATTEMPT_TIME), MAX_DELAY, attempts);
        let (commit, retry_at) = (pending.commit.clone(), now + delay);
        self.0.insert(
            key,
            FailedCommit {
                commit,
                reason: reason.clone(),
                attempts,
                first_failed_at,
                retry_at,
                early_retry_at,
            },
        );
        Err(reason)
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use temps_control::PendingCommit;

    use super::{BRIEF_OUTAGE, Backoff, MAX_ATTEMPTS, MAX_DELAY};

    fn pending(reference: &str, commit: &str) -> PendingCommit {
        PendingCommit {
            reference: reference.to_owned(),
            fetch_ref: reference.to_owned(),
            commit: commit.to_owned(),
            branch: None,
            from_fork: false,
            fork_url: None,
            previews_require_pr: true,
            default_branch: Some("main".to_owned()),
            is_requested: false,
            has_moved: false,
        }
    }

    #[test]
    fn delays_a_failed_commit_but_not_its_successor() {
        let (mut backoff, start, minute) = (Backoff::default(), Instant::now(), Duration::from_secs(60));
        let commit = pending("main", "a");
        assert!(backoff.record("shop", &commit, (start, start + minute), Err("down".to_owned())).is_err());
        assert_eq!(backoff.check("shop", &commit, start + 2 * minute), Err("down".to_owned()));
        assert_eq!(backoff.check("shop", &commit, start + 3 * minute), Ok(()));
        assert_eq!(backoff.check("shop", &pending("main", "b"), start + minute), Ok(()));
        assert_eq!(backoff.check("blog", &commit, start + minute), Ok(()));
    }

    #[test]
    fn requested_poll_retries_early_without_using_up_attempts() {
        let (mut backoff, start, second) = (Backoff::default(), Instant::now(), Duration::from_secs(1));
        let (commit, down) = (pending("tag", "a"), || Err("down".to_owned()));
        let requested = PendingCommit { is_requested: true, ..commit.clone() };
        assert!(backoff.record("shop", &commit, (start, start + 100 * second), down()).is_err());
        assert!(backoff.check("shop", &requested, start + 199 * second).is_err());
        for attempt in 0..2 * MAX_ATTEMPTS {
            let now = start + (200 + attempt) * second;
            assert!(backoff.check("shop", &commit, now).is_err());
            assert_eq!(backoff.check("shop", &requested, now), Ok(()));
            assert!(backoff.record("shop", &requested, (now, now), down()).is_err());
        }
        assert_eq!(backoff.check("shop", &commit, start + 300 * second), Ok(()));
    }

    #[test]
    fn outage_counts_from_the_first_failure_of_a_commit() {
        let (mut backoff, start, commit) = (Backoff::default(), Instant::now(), pending("main", "a"));
        for now in [start, start + BRIEF_OUTAGE / 2] {
            assert!(!backoff.keeps_failing("shop", &commit, now));
            assert!(backoff.record("shop", &commit, (now, now), Err("down".to_owned())).is_err());
        }
        assert!(backoff.keeps_failing("shop", &commit, start + BRIEF_OUTAGE));
        assert!(!backoff.keeps_failing("shop", &pending("main", "b"), start + BRIEF_OUTAGE));
    }

    #[test]
    fn gives_up_except_on_the_default_branch() {
        let (mut backoff, start) = (Backoff::default(), Instant::now());
        for attempt in 1..=MAX_ATTEMPTS {
            let now = start + attempt * MAX_DELAY;
            let mut is_retried = |name| {
                backoff.record("shop", &pending(name, "a"), (now, now), Err("down".to_owned())).is_err()
            };
            assert_eq!((is_retried("main"), is_retried("tag")), (true, attempt < MAX_ATTEMPTS));
        }
    }
}

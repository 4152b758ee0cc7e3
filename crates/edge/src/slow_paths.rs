//! Decides whether a long wait for a response is expected.
//!
//! A long wait is not necessarily a failure, because long polls wait by design. None of this code runs for a
//! request that gets a prompt response.

use std::hash::{BuildHasher, Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use foldhash::HashMap;
use foldhash::fast::FixedState;
use parking_lot::Mutex;
use temps_core::model::Millis;

use crate::outcome::Ending;

/// A wait is still normal for a slow path if it exceeds the path's slowest successful response by at most
/// this much.
const SLOW_PATH_MARGIN: Duration = Duration::from_secs(5);
/// Minimum time without any response before an instance counts as unresponsive. From then on, its waiting
/// requests count as failures.
const MIN_SILENCE: Duration = Duration::from_secs(15);
/// An instance that sends no response for longer than this counts as unresponsive, even if it has slow paths.
const MAX_SILENCE: Duration = Duration::from_secs(65);
/// How long a path is remembered as slow after its last slow response.
const RETENTION: Duration = Duration::from_secs(15 * 60);
const MAX_PATHS: usize = 256;

/// The record of slow responses for an environment, or for one of its releases.
#[derive(Debug, Default)]
pub(crate) struct SlowPaths {
    /// Normal response times, shared between an environment and its releases.
    waits: Arc<UsualWaits>,
    slow_successes: AtomicU64,
    /// The number of fast successful responses, and the time when that number last increased.
    prompt_successes: Mutex<(u64, Option<Instant>)>,
}

#[derive(Debug, Default)]
struct UsualWaits {
    /// The configured `response_timeout` plus any allowed queue time, in milliseconds. A shorter wait is
    /// normal on any path. 0 if there is no `response_timeout`.
    declared: AtomicU64,
    /// The longest successful wait on each slow path, and when that path last responded slowly.
    observed: Mutex<HashMap<u64, (Duration, Instant)>>,
}

impl SlowPaths {
    pub(crate) fn for_release(&self) -> Self {
        Self { waits: Arc::clone(&self.waits), ..Self::default() }
    }

    pub(crate) fn declare(&self, longest_wait: Option<Millis>) {
        self.waits.declared.store(longest_wait.unwrap_or_default(), Ordering::Relaxed);
    }

    /// Records a successful response after a [long wait](crate::outcome::LONG_WAIT).
    #[cold]
    pub(crate) fn record_slow_success(&self, path: &str, waited: Duration, now: Instant) {
        self.slow_successes.fetch_add(1, Ordering::SeqCst);
        self.record_pause(path, waited, now);
    }

    /// Records that a response on this path resumed after a long pause.
    #[cold]
    pub(crate) fn record_pause(&self, path: &str, waited: Duration, now: Instant) {
        let mut observed = self.waits.observed.lock();
        observed.retain(|_, (_, at)| now.duration_since(*at) < RETENTION);
        let key = path_key(path);
        let longest = observed.remove(&key).map_or(waited, |(longest, _)| longest.max(waited));
        if observed.len() < MAX_PATHS {
            observed.insert(key, (longest, now));
        }
    }

    /// Updates the count of fast successful responses, given the `total` of all successful responses. Called
    /// each time the edge reports its counters to the server.
    pub(crate) fn observe_successes(&self, total: u64, now: Instant) {
        let count = total.saturating_sub(self.slow_successes.load(Ordering::SeqCst));
        let mut known = self.prompt_successes.lock();
        if count > known.0 {
            *known = (count, Some(now));
        }
    }

    /// Returns the `Ending` for a client that disconnected while waiting for a response. The wait counts as
    /// expected if it is within the configured timeouts.
    ///
    /// A wait that is usual for this path also counts as expected, given evidence that the application is not
    /// stuck. Either another request got a fast response during the wait, or slow responses are common and
    /// this path is known to take at least `MIN_SILENCE`.
    #[cold]
    pub(crate) fn departure(&self, path: &str, waited: Duration, now: Instant) -> Ending {
        let (prompt_count, served_at) = *self.prompt_successes.lock();
        let has_served_meanwhile = served_at.is_some_and(|at| now.duration_since(at) < waited);
        let is_often_slow = self.slow_successes.load(Ordering::SeqCst) * 3 >= prompt_count;
        let is_usual = |entry: &(Duration, Instant)| {
            explains(entry, waited, now) && (has_served_meanwhile || entry.0 >= MIN_SILENCE && is_often_slow)
        };
        let is_wait_expected =
            waited < self.declared() || self.waits.observed.lock().get(&path_key(path)).is_some_and(is_usual);
        Ending::ClientLeft { waited, is_wait_expected }
    }

    /// Whether an instance has been unresponsive for too long: longer than the configured timeouts allow, and
    /// longer than any known slow path would explain.
    pub(crate) fn is_silence_excessive(&self, silence: Duration, now: Instant) -> bool {
        silence >= MIN_SILENCE.max(self.declared())
            && (silence > MAX_SILENCE
                || !self.waits.observed.lock().values().any(|entry| explains(entry, silence, now)))
    }

    fn declared(&self) -> Duration {
        Duration::from_millis(self.waits.declared.load(Ordering::Relaxed))
    }
}

fn explains((longest, at): &(Duration, Instant), waited: Duration, now: Instant) -> bool {
    now.duration_since(*at) < RETENTION && waited <= *longest + SLOW_PATH_MARGIN
}

/// Hashes a path. Ignores segments with a digit, because long polls often have a client ID in their path.
fn path_key(path: &str) -> u64 {
    let mut hasher = FixedState::default().build_hasher();
    for segment in path.split('/') {
        Some(segment).filter(|segment| !segment.bytes().any(|byte| byte.is_ascii_digit())).hash(&mut hasher);
    }
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::{RETENTION, SlowPaths};
    use crate::outcome::{Outcome, classify};

    fn is_failure(paths: &SlowPaths, path: &str, seconds: u64, now: Instant) -> bool {
        classify(paths.departure(path, Duration::from_secs(seconds), now)) != Outcome::Cancelled
    }

    #[test]
    fn long_poll_is_excused_only_for_its_usual_time() {
        let (paths, seconds, now) = (SlowPaths::default(), Duration::from_secs, Instant::now());
        let fails = |path, waited| is_failure(&paths, path, waited, now);
        assert!(!fails("/", 3) && paths.is_silence_excessive(seconds(20), now));
        paths.record_slow_success("/bus/7f3a/poll", seconds(25), now);
        paths.record_slow_success("/report", seconds(9), now);
        paths.observe_successes(2, now);
        assert!(!fails("/bus/91bc/poll", 20), "the application has only long polls");
        assert!(fails("/report", 9), "the application is overloaded");
        paths.observe_successes(100, now);
        assert!(!fails("/report", 9) && !fails("/bus/91bc/poll", 20));
        assert!(fails("/bus/91bc/poll", 40) && fails("/", 5));
        assert!(!paths.for_release().is_silence_excessive(seconds(20), now));

        let later = now + RETENTION;
        paths.observe_successes(200, later);
        assert!(is_failure(&paths, "/report", 9, later) && paths.is_silence_excessive(seconds(20), later));
    }

    #[test]
    fn declared_wait_is_expected_on_a_path_that_has_never_responded() {
        let (paths, seconds, now) = (SlowPaths::default(), Duration::from_secs, Instant::now());
        let release = paths.for_release();
        assert!(is_failure(&release, "/poll", 30, now));
        paths.declare(Some(90_000));
        assert!(!is_failure(&release, "/poll", 30, now) && is_failure(&release, "/poll", 90, now));
        assert!(
            !release.is_silence_excessive(seconds(80), now) && release.is_silence_excessive(seconds(91), now)
        );
    }
}

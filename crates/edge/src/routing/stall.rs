//! Detects instances that stop responding while requests are pending.
//!
//! A stall is not necessarily a fault, because the requests may just be slow. It is reported to the agent,
//! which then runs a health check.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::counters::{ReleaseMeter, ShardedCounter};

/// An instance counts as stalled once requests have waited this many milliseconds without any response.
const STALL_THRESHOLD_MS: u64 = 600;
/// A response that takes at least this long counts as late. A late response suggests that its request was
/// queued behind others.
pub(crate) const LATE_RESPONSE: Duration = Duration::from_millis(500);
/// An instance counts as busy for this many milliseconds after several successful responses that each took at
/// least `LATE_RESPONSE`.
const BUSY_PERIOD_MS: u64 = 5_000;
const MIN_LATE_SERIES: u64 = 2;

/// Counts an instance's pending requests and received response heads.
#[derive(Debug)]
pub(crate) struct StallDetector {
    pending_requests: ShardedCounter,
    response_count: ShardedCounter,
    /// `last_response_count` is the value of `response_count` at the last sample. `pending_since` is the time
    /// since which requests have been pending without a new response. Only `sample` writes these fields.
    last_response_count: AtomicU64,
    pending_since: AtomicU64,
    /// The highest number of pending requests since the instance was found to be unresponsive. Only requests
    /// beyond this peak are newly counted as stalled, so that no request is counted twice.
    peak_backlog: AtomicU64,
    excused_until: AtomicU64,
    /// Number of late successful responses (see `LATE_RESPONSE`) since the last sample. Each sample adds this
    /// number to `late_series`, or resets `late_series` if fewer than half of its responses were late.
    new_late_successes: AtomicU64,
    late_series: AtomicU64,
    busy_until: AtomicU64,
}

impl StallDetector {
    pub(crate) fn new(worker_count: usize) -> Self {
        let pending_requests = ShardedCounter::new(worker_count);
        let response_count = ShardedCounter::new(worker_count);
        Self {
            pending_requests,
            response_count,
            last_response_count: AtomicU64::new(0),
            pending_since: AtomicU64::new(u64::MAX),
            peak_backlog: AtomicU64::new(0),
            excused_until: AtomicU64::new(0),
            new_late_successes: AtomicU64::new(0),
            late_series: AtomicU64::new(0),
            busy_until: AtomicU64::new(0),
        }
    }

    pub(crate) fn record_request(&self, worker: usize) {
        self.pending_requests.add(worker, 1);
    }

    pub(crate) fn record_response(&self, worker: usize) {
        self.response_count.add(worker, 1);
    }

    pub(crate) fn record_late_success(&self) {
        self.new_late_successes.fetch_add(1, Ordering::Relaxed);
    }

    /// Whether the instance is working through a backlog, as of the last sample. A series of slow but
    /// successful responses indicates a backlog.
    pub(crate) fn is_busy(&self, now: u64) -> bool {
        now < self.busy_until.load(Ordering::Relaxed)
            && self.late_series.load(Ordering::Relaxed) >= MIN_LATE_SERIES
    }

    fn sample_lateness(&self, new_responses: u64, now: u64) {
        let late_count = self.new_late_successes.swap(0, Ordering::Relaxed);
        if late_count * 2 < new_responses {
            self.late_series.store(0, Ordering::Relaxed);
        } else if late_count > 0 {
            self.late_series.fetch_add(late_count, Ordering::Relaxed);
            self.busy_until.store(now + BUSY_PERIOD_MS, Ordering::Relaxed);
        }
    }

    /// Records that a request is no longer pending, whatever its outcome.
    pub(crate) fn finish_request(&self, worker: usize) {
        self.pending_requests.decrement(worker);
    }

    pub(crate) fn pending_requests(&self) -> u64 {
        self.pending_requests.sum()
    }

    /// Returns for how long requests have been pending without any response, as of the last sample.
    pub(crate) fn silence(&self, now: u64) -> Duration {
        let since =
            self.pending_since.load(Ordering::Relaxed).max(self.excused_until.load(Ordering::Relaxed));
        Duration::from_millis(now.saturating_sub(since))
    }

    pub(crate) fn excuse_silence(&self, now: u64) {
        self.excused_until.store(now, Ordering::Relaxed);
    }

    /// Counts newly queued requests as stalled once the instance has been unresponsive for too long. Without
    /// this, the failure would show only minutes later, when the browsers give up.
    pub(crate) fn count_backlog(&self, now: u64, meter: &ReleaseMeter) {
        let pending = self.pending_requests();
        if !meter.slow_paths.is_silence_excessive(self.silence(now), Instant::now()) {
            return self.peak_backlog.store(pending, Ordering::Relaxed);
        }
        meter.record_stalled(pending.saturating_sub(self.peak_backlog.fetch_max(pending, Ordering::Relaxed)));
    }

    /// Samples the counters and returns whether the instance is stalled. `now` is in milliseconds.
    pub(crate) fn sample(&self, now: u64) -> bool {
        let response_count = self.response_count.sum();
        let new_responses = response_count - self.last_response_count.swap(response_count, Ordering::Relaxed);
        self.sample_lateness(new_responses, now);
        let pending_since = match (self.pending_requests.sum(), new_responses > 0) {
            (0, _) => u64::MAX,
            (_, true) => now,
            (_, false) => self.pending_since.load(Ordering::Relaxed).min(now),
        };
        self.pending_since.store(pending_since, Ordering::Relaxed);
        now.saturating_sub(pending_since) >= STALL_THRESHOLD_MS
    }
}

#[cfg(test)]
mod tests {
    use super::StallDetector;

    #[test]
    fn is_busy_only_while_late_successes_keep_coming() {
        let detector = StallDetector::new(1);
        let respond = |now, late_count, other_count| {
            (0..late_count).for_each(|_| detector.record_late_success());
            (0..late_count + other_count).for_each(|_| detector.record_response(0));
            detector.sample(now);
            detector.is_busy(now)
        };
        assert!(!respond(0, 1, 0) && respond(1_000, 1, 0) && respond(4_000, 0, 0));
        assert!(!respond(7_000, 0, 0), "it has stopped responding");
        assert!(!respond(8_000, 2, 9), "it has long polls, but no backlog");
    }

    #[test]
    fn stalls_only_while_requests_are_pending_without_responses() {
        let detector = StallDetector::new(1);
        assert!(!detector.sample(0) && !detector.sample(5_000), "an idle instance is not stalled");
        detector.record_request(0);
        detector.record_request(0);
        assert!(!detector.sample(6_000) && detector.sample(6_600));
        detector.record_response(0);
        detector.finish_request(0);
        assert!(!detector.sample(7_000), "one slow request is not a stall while others get responses");
        assert!(detector.sample(7_600));
        detector.finish_request(0);
        assert!(!detector.sample(9_000));
    }
}

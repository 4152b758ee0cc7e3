//! Whether an instance has stopped responding while requests wait for it.
//!
//! That alone is no fault: it may serve slow requests. The agent learns of it and checks the instance's health.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::process::counters::Sharded;

/// How long requests wait without any response before an instance counts as stalled, in milliseconds.
const STALL: u64 = 600;

/// The requests that wait for the head of a response from one instance, and the heads that came.
#[derive(Debug)]
pub(crate) struct Progress {
    waiting: Sharded,
    responses: Sharded,
    /// The responses at the last sample, and since when requests have waited without another. Only the sampler uses them.
    sampled: AtomicU64,
    since: AtomicU64,
}

impl Progress {
    pub(crate) fn new(workers: usize) -> Self {
        let (waiting, responses) = (Sharded::new(workers), Sharded::new(workers));
        Self { waiting, responses, sampled: AtomicU64::new(0), since: AtomicU64::new(u64::MAX) }
    }

    pub(crate) fn sent(&self, worker: usize) {
        self.waiting.add(worker, 1);
    }

    pub(crate) fn responded(&self, worker: usize) {
        self.responses.add(worker, 1);
    }

    /// A request waits no longer, for whatever reason.
    pub(crate) fn settled(&self, worker: usize) {
        self.waiting.take(worker);
    }

    /// Takes a sample; `now` is in milliseconds.
    pub(crate) fn is_stalled(&self, now: u64) -> bool {
        let responses = self.responses.sum();
        let has_responded = self.sampled.swap(responses, Ordering::Relaxed) != responses;
        let since = match (self.waiting.sum(), has_responded) {
            (0, _) => u64::MAX,
            (_, true) => now,
            (_, false) => self.since.load(Ordering::Relaxed).min(now),
        };
        self.since.store(since, Ordering::Relaxed);
        now.saturating_sub(since) >= STALL
    }
}

#[cfg(test)]
mod tests {
    use super::Progress;

    #[test]
    fn an_instance_is_stalled_only_while_requests_wait_and_none_gets_a_response() {
        let progress = Progress::new(1);
        assert!(!progress.is_stalled(0) && !progress.is_stalled(5_000), "idle");
        progress.sent(0);
        progress.sent(0);
        assert!(!progress.is_stalled(6_000) && progress.is_stalled(6_600));
        progress.responded(0);
        progress.settled(0);
        assert!(!progress.is_stalled(7_000), "a slow request beside others that get responses");
        assert!(progress.is_stalled(7_600));
        progress.settled(0);
        assert!(!progress.is_stalled(9_000));
    }
}

//! Outlier detection and slow start for local instances.
//!
//! An instance that fails repeatedly is ejected for a time that doubles with each further ejection. A single
//! request then probes it. After a successful probe, its share of traffic grows over [`SLOW_START_MS`]. Newly
//! added instances ramp up the same way.
//!
//! This module tracks each instance in isolation; the load balancer decides whether other instances can serve
//! in its place. The caller passes the time, in milliseconds since the edge started.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use temps_core::backoff;

/// An instance is ejected when the weights of its consecutive failures add up to this value.
const EJECTION_THRESHOLD: u32 = 15;

/// Initial and maximum ejection time.
const BASE_EJECTION_MS: u64 = 1_000;
const MAX_EJECTION_MS: u64 = 30_000;

/// If a probe has not finished after this long, another request may probe the instance. Longer than the
/// connect timeout including retries.
const PROBE_TIMEOUT_MS: u64 = 2_500;

/// Time for the share to ramp up from [`MIN_SHARE`] to [`FULL_SHARE`].
const SLOW_START_MS: u64 = 5_000;

/// Full and minimum traffic share, in thousandths.
pub(crate) const FULL_SHARE: u32 = 1_000;
const MIN_SHARE: u64 = 100;

/// How an instance failed a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The connection was refused, or closed before the response. Three such failures in a row eject the
    /// instance.
    Connection,
    /// The instance responded with 502, 503 or 504. Five such responses in a row eject it. A 500 does not
    /// count, because an application bug affects all instances alike.
    Gateway,
}

impl Failure {
    fn weight(self) -> u32 {
        match self {
            Failure::Connection => EJECTION_THRESHOLD / 3,
            Failure::Gateway => EJECTION_THRESHOLD / 5,
        }
    }
}

/// Whether an instance should get requests, and how many.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Availability {
    /// The instance gets this share of a normal instance's traffic, out of [`FULL_SHARE`].
    Share(u32),
    /// The ejection has expired, so one request may probe the instance.
    ProbeDue,
    Ejected,
}

/// The outlier detection and slow start state of one instance.
#[derive(Debug, Default)]
pub(crate) struct OutlierState {
    /// An encoded [`Phase`]. Healthy is 0, so the common case costs a single load.
    phase: AtomicU64,
    /// Total weight of consecutive failures. Nonzero while the instance is ejected.
    failure_score: AtomicU32,
    /// Number of ejections since the instance was last fully healthy.
    ejection_count: AtomicU32,
}

#[derive(Clone, Copy)]
enum Phase {
    Healthy,
    /// Ejected until this time.
    Ejected(u64),
    /// A probe request is in flight and times out at this time.
    Probing(u64),
    /// Ramping up since this time.
    SlowStart(u64),
}

impl Phase {
    fn from_bits(bits: u64) -> Self {
        match (bits & 3, bits >> 2) {
            (1, time) => Phase::Ejected(time),
            (2, time) => Phase::Probing(time),
            (3, time) => Phase::SlowStart(time),
            _ => Phase::Healthy,
        }
    }

    fn to_bits(self) -> u64 {
        match self {
            Phase::Healthy => 0,
            Phase::Ejected(time) => time << 2 | 1,
            Phase::Probing(time) => time << 2 | 2,
            Phase::SlowStart(time) => time << 2 | 3,
        }
    }
}

impl OutlierState {
    /// Returns the initial state of an instance that is added to an already serving release.
    pub(crate) fn slow_start(now: u64) -> Self {
        Self { phase: AtomicU64::new(Phase::SlowStart(now).to_bits()), ..Self::default() }
    }

    pub(crate) fn is_healthy(&self) -> bool {
        self.phase.load(Ordering::Relaxed) == 0
    }

    /// Returns whether a probe request to this instance is in flight.
    pub(crate) fn is_probing(&self) -> bool {
        matches!(Phase::from_bits(self.phase.load(Ordering::Relaxed)), Phase::Probing(_))
    }

    pub(crate) fn availability(&self, now: u64) -> Availability {
        let bits = self.phase.load(Ordering::Relaxed);
        match Phase::from_bits(bits) {
            Phase::Healthy => Availability::Share(FULL_SHARE),
            Phase::Ejected(until) | Phase::Probing(until) => {
                if now < until {
                    Availability::Ejected
                } else {
                    Availability::ProbeDue
                }
            }
            Phase::SlowStart(since) => {
                let age = now.saturating_sub(since);
                if age >= SLOW_START_MS {
                    if self.transition(bits, Phase::Healthy) {
                        self.ejection_count.store(0, Ordering::Relaxed);
                    }
                    return Availability::Share(FULL_SHARE);
                }
                let share = u64::from(FULL_SHARE) * age / SLOW_START_MS;
                Availability::Share(u32::try_from(share.max(MIN_SHARE)).unwrap_or(FULL_SHARE))
            }
        }
    }

    /// Tries to reserve the single probe request. Returns `true` if the caller should send the probe.
    pub(crate) fn try_probe(&self, now: u64) -> bool {
        let bits = self.phase.load(Ordering::Relaxed);
        let is_due =
            matches!(Phase::from_bits(bits), Phase::Ejected(until) | Phase::Probing(until) if now >= until);
        let is_claimed = is_due && self.transition(bits, Phase::Probing(now + PROBE_TIMEOUT_MS));
        if is_claimed {
            self.failure_score.store(EJECTION_THRESHOLD, Ordering::Relaxed);
        }
        is_claimed
    }

    /// Records a successful response. Returns `true` if it ends an ejection and begins the slow start.
    pub(crate) fn record_success(&self, now: impl FnOnce() -> u64) -> bool {
        if self.failure_score.load(Ordering::Relaxed) == 0 {
            return false;
        }
        let bits = self.phase.load(Ordering::Relaxed);
        let has_recovered = match Phase::from_bits(bits) {
            // The request was sent before the ejection, or as a last resort, so it is not a probe.
            Phase::Ejected(_) => return false,
            Phase::Probing(_) => self.transition(bits, Phase::SlowStart(now())),
            Phase::Healthy | Phase::SlowStart(_) => false,
        };
        self.failure_score.store(0, Ordering::Relaxed);
        has_recovered
    }

    /// Records a failure. Returns the ejection time in milliseconds if this failure ejects the instance.
    pub(crate) fn record_failure(&self, failure: Failure, now: u64) -> Option<u64> {
        if let Availability::Share(_) = self.availability(now) {
            let weight = failure.weight();
            if self.failure_score.fetch_add(weight, Ordering::Relaxed) + weight < EJECTION_THRESHOLD {
                return None;
            }
        }
        let bits = self.phase.load(Ordering::Relaxed);
        if let Phase::Ejected(_) = Phase::from_bits(bits) {
            return None;
        }
        let ejection_count = self.ejection_count.load(Ordering::Relaxed);
        let ejection_ms = backoff::delay(BASE_EJECTION_MS, MAX_EJECTION_MS, ejection_count);
        let is_ejected = self.transition(bits, Phase::Ejected(now + ejection_ms));
        is_ejected.then(|| {
            self.ejection_count.store(ejection_count + 1, Ordering::Relaxed);
            ejection_ms
        })
    }

    /// Changes the phase atomically. If several workers race, only one succeeds.
    fn transition(&self, current_bits: u64, new_phase: Phase) -> bool {
        self.phase
            .compare_exchange(current_bits, new_phase.to_bits(), Ordering::Relaxed, Ordering::Relaxed)
            .is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::{Availability, FULL_SHARE, Failure, OutlierState};

    fn fail_n_times(state: &OutlierState, failure: Failure, n: usize, now: u64) -> Option<u64> {
        assert!((1..n).all(|_| state.record_failure(failure, now).is_none()));
        state.record_failure(failure, now)
    }

    #[test]
    fn ejects_after_consecutive_failures() {
        for (failure, n) in [(Failure::Connection, 3), (Failure::Gateway, 5)] {
            let state = OutlierState::default();
            assert_eq!(fail_n_times(&state, failure, n - 1, 0), None);
            assert!(!state.record_success(|| 0));
            assert_eq!(fail_n_times(&state, failure, n - 1, 0), None, "a success resets the count");
            assert_eq!(state.availability(0), Availability::Share(FULL_SHARE));
            assert_eq!(state.record_failure(failure, 10), Some(1_000));
            assert_eq!(state.availability(1_009), Availability::Ejected);
            assert_eq!(state.record_failure(failure, 20), None, "the request was sent before the ejection");
            assert!(!state.record_success(|| 30), "this request was also sent before the ejection");
            assert_eq!(state.availability(1_009), Availability::Ejected);
        }
    }

    #[test]
    fn allows_one_probe_and_doubles_ejection_time() {
        let state = OutlierState::default();
        let mut ejection_ms = fail_n_times(&state, Failure::Connection, 3, 0).unwrap();
        let mut now = 0;
        for expected in [1_000, 2_000, 4_000, 8_000, 16_000, 30_000, 30_000] {
            assert_eq!(ejection_ms, expected);
            now += ejection_ms;
            assert_eq!(state.availability(now - 1), Availability::Ejected);
            assert_eq!(state.availability(now), Availability::ProbeDue);
            assert!(state.try_probe(now));
            assert!(!state.try_probe(now), "only one probe at a time");
            ejection_ms = state.record_failure(Failure::Gateway, now).unwrap();
        }
        now += ejection_ms;
        assert!(state.try_probe(now));
        assert!(!state.try_probe(now + 2_499));
        assert!(state.try_probe(now + 2_500), "the previous probe timed out");
    }

    #[test]
    fn successful_probe_ramps_share_and_resets_backoff() {
        let state = OutlierState::default();
        fail_n_times(&state, Failure::Connection, 3, 0);
        assert!(state.try_probe(1_000));
        assert!(state.record_success(|| 1_100));
        let shares = [1_100, 1_600, 2_600, 3_600, 6_099].map(|now| state.availability(now));
        assert_eq!(shares, [100, 100, 300, 500, 999].map(Availability::Share));
        // Another ejection during slow start lasts twice as long. Full recovery resets the ejection time.
        assert_eq!(fail_n_times(&state, Failure::Connection, 3, 6_099), Some(2_000));
        assert!(state.try_probe(9_000) && state.record_success(|| 9_000));
        assert_eq!(state.availability(14_000), Availability::Share(FULL_SHARE));
        assert!(state.is_healthy());
        assert_eq!(fail_n_times(&state, Failure::Connection, 3, 14_000), Some(1_000));
    }
}

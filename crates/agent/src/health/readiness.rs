//! Derives readiness from health check results. Pure logic without a clock.
//!
//! The rules: a success always counts; a failure of a starting instance counts only if the check began after
//! the start period; a ready instance becomes unready only after `unhealthy_threshold` consecutive failures.
//! Running the checks and detecting process exits happen elsewhere.

use temps_core::model::{Health, Millis, ObservedState};

/// Maximum delay before retrying a failed check during the start period.
const MAX_RETRY_DELAY: Millis = 1_000;

/// Readiness of one instance, derived from its consecutive check results.
#[derive(Clone, Debug)]
pub(crate) struct ReadinessGate {
    health: Health,
    state: ObservedState,
    successes: u32,
    failures: u32,
    /// Whether the release has been healthy before, so that a starting instance is checked more often.
    is_proven: bool,
}

impl ReadinessGate {
    /// Creates a gate that resumes from a previously observed state. Pass [`ObservedState::Starting`] for a
    /// new instance.
    pub(crate) fn new(health: Health, state: ObservedState) -> Self {
        Self { health, state: resumed_state(state), successes: 0, failures: 0, is_proven: false }
    }

    pub(crate) fn with_proven_release(self, is_proven: bool) -> Self {
        Self { is_proven, ..self }
    }

    /// Returns `Starting`, `Ready` or `Unready`.
    pub(crate) fn state(&self) -> ObservedState {
        self.state
    }

    /// Records a check that began `started_at` milliseconds after the instance started. Returns the delay
    /// until the next check, measured from the start of this one.
    pub(crate) fn record_check(&mut self, started_at: Millis, passed: bool) -> Millis {
        let in_start_period = self.state == ObservedState::Starting && started_at < self.health.start_period;
        if passed {
            self.successes = self.successes.saturating_add(1);
            self.failures = 0;
            if self.successes >= self.health.healthy_threshold {
                self.state = ObservedState::Ready;
            }
        } else {
            self.successes = 0;
            if !in_start_period {
                self.failures = self.failures.saturating_add(1);
            }
            if self.failures >= self.health.unhealthy_threshold {
                self.state = ObservedState::Unready;
            }
        }
        let delay = if in_start_period && !passed { self.retry_delay() } else { self.health.interval };
        // Failures that count keep their spacing, so that an instance is not given up sooner.
        let is_hurried =
            self.is_proven && self.state == ObservedState::Starting && (passed || in_start_period);
        if is_hurried { delay.min(self.health.start_interval) } else { delay }
    }

    /// Returns the delay before a failed check is retried during the start period, measured from the start of
    /// the failed check.
    pub(crate) fn retry_delay(&self) -> Millis {
        self.health.interval.min(MAX_RETRY_DELAY)
    }
}

/// Returns the state from which to resume an instance's health checks. `Ready` and `Unready` are unchanged,
/// and every other state becomes `Starting`.
pub(super) fn resumed_state(observed: ObservedState) -> ObservedState {
    match observed {
        ObservedState::Ready | ObservedState::Unready => observed,
        ObservedState::Pending | ObservedState::Starting | ObservedState::Exited | ObservedState::Gone => {
            ObservedState::Starting
        }
    }
}

#[cfg(test)]
mod tests {
    use temps_core::model::{Health, Millis, ObservedState};

    use super::ReadinessGate;

    fn health_config() -> Health {
        Health { interval: 1_000, timeout: 3_000, start_period: 10_000, ..Health::default() }
    }

    /// Runs checks in virtual time until the readiness state changes. Returns the new state, the time and the
    /// number of checks. `app` maps a time to whether the check passes and how long the check takes.
    fn run_until_change(
        gate: &mut ReadinessGate,
        app: impl Fn(Millis) -> (bool, Millis),
    ) -> (ObservedState, Millis, u32) {
        let initial_state = gate.state();
        let (mut now, mut check_count) = (0, 0);
        while now < 120_000 {
            let started_at = now;
            let (passes, latency) = app(started_at);
            let passed = passes && latency <= 3_000;
            now += latency.min(3_000);
            check_count += 1;
            let delay = gate.record_check(started_at, passed);
            if gate.state() != initial_state {
                return (gate.state(), now, check_count);
            }
            now = now.max(started_at + delay);
        }
        (gate.state(), now, check_count)
    }

    #[test]
    fn decides_startup_outcome_within_expected_time() {
        type FakeApp = fn(Millis) -> (bool, Millis);
        let cases: [(&str, FakeApp, ObservedState, std::ops::RangeInclusive<Millis>); 6] = [
            ("refused for 8 s, then healthy", |t| (t >= 8_000, 1), ObservedState::Ready, 8_000..=10_000),
            ("503 for 8 s, then healthy", |t| (t >= 8_000, 5), ObservedState::Ready, 8_000..=10_000),
            ("never healthy", |_| (false, 1), ObservedState::Unready, 12_000..=13_500),
            ("healthy immediately", |_| (true, 5), ObservedState::Ready, 0..=1_100),
            (
                "first response after 6 s",
                |t| (true, 6_000_u64.saturating_sub(t).max(5)),
                ObservedState::Ready,
                4_000..=8_000,
            ),
            ("hangs forever", |_| (true, 60_000), ObservedState::Unready, 15_000..=21_000),
        ];
        for (name, app, expected, time_range) in cases {
            let (actual_state, elapsed, _) =
                run_until_change(&mut ReadinessGate::new(health_config(), ObservedState::Starting), app);
            assert_eq!(actual_state, expected, "{name}");
            assert!(time_range.contains(&elapsed), "{name}: decided after {elapsed} ms");
        }
    }

    #[test]
    fn becomes_ready_after_two_consecutive_successes() {
        let (state, _, check_count) =
            run_until_change(&mut ReadinessGate::new(health_config(), ObservedState::Starting), |_| {
                (true, 1)
            });
        assert_eq!((state, check_count), (ObservedState::Ready, 2));

        let mut gate = ReadinessGate::new(health_config(), ObservedState::Starting);
        for passed in [true, false, true, false] {
            gate.record_check(0, passed);
            assert_eq!(gate.state(), ObservedState::Starting);
        }
    }

    #[test]
    fn becomes_unready_after_three_consecutive_failures_even_in_start_period() {
        let mut gate = ReadinessGate::new(health_config(), ObservedState::Ready);
        for passed in [false, false, true, false, false] {
            gate.record_check(0, passed);
            assert_eq!(gate.state(), ObservedState::Ready);
        }
        gate.record_check(0, false);
        assert_eq!(gate.state(), ObservedState::Unready);
        gate.record_check(0, true);
        assert_eq!(gate.state(), ObservedState::Unready);
        gate.record_check(0, true);
        assert_eq!(gate.state(), ObservedState::Ready);
    }

    #[test]
    fn checks_proven_release_at_start_interval_until_it_is_ready() {
        let proven_gate =
            |health| ReadinessGate::new(health, ObservedState::Starting).with_proven_release(true);
        let mut gate = proven_gate(Health::default());
        assert_eq!(gate.record_check(0, false), 250);
        assert_eq!(gate.record_check(31_000, false), 5_000);
        assert_eq!(gate.record_check(36_000, true), 250);
        assert_eq!((gate.record_check(36_250, true), gate.state()), (5_000, ObservedState::Ready));

        let mut gate = proven_gate(Health { start_interval: 5_000, ..Health::default() });
        assert_eq!((gate.record_check(0, false), gate.record_check(1_000, true)), (1_000, 5_000));
    }

    #[test]
    fn retries_failures_quickly_only_in_start_period() {
        let mut gate =
            ReadinessGate::new(Health { interval: 5_000, ..health_config() }, ObservedState::Starting);
        assert_eq!(gate.record_check(0, false), 1_000);
        assert_eq!(gate.record_check(1_000, true), 5_000);
        assert_eq!(gate.record_check(12_000, false), 5_000);
        let mut short_interval_gate =
            ReadinessGate::new(Health { interval: 200, ..health_config() }, ObservedState::Starting);
        assert_eq!(short_interval_gate.record_check(0, false), 200);
    }
}

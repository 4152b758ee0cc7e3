//! Finds the environments whose requests keep failing at this node's edge. Only failing environments are
//! reported, so a healthy environment adds no entries to the replicated log.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use temps_core::command::Observation;
use temps_core::model::{EnvironmentId, MILLION, Ratio, SharedMap, TrafficStats};

use super::outbox::{Fact, FactKey};

/// Minimum number of failed requests per period. An environment counts as failing if each of the last three
/// periods reaches this number and has a failure rate above `MIN_RATE`.
const MIN_FAILURES: u64 = 3;
const MIN_RATE: u64 = MILLION / 10;
/// The lengths of a period, as a number of samples of the edge's counters. The shorter period is tried first.
/// The longer period detects failures in applications that get few requests.
const PERIODS: [usize; 2] = [2, 8];
const UPDATE_INTERVAL: Duration = Duration::from_secs(60);

/// Minimum length of a streak of consecutive failed requests. To be reported, the streak must also have
/// lasted for `MIN_STREAK_TIME`.
const MIN_STREAK: u64 = 5;
const MIN_STREAK_TIME: Duration = Duration::from_secs(60);
/// How long a streak is still reported after its last failure. A time limit is needed because the environment
/// may recover without this node's edge ever seeing the successful request that would end the streak.
const STREAK_REPORT_TIME: Duration = Duration::from_secs(60 * 60);
const STREAK_RETENTION: Duration = Duration::from_secs(24 * 60 * 60);

pub(super) type Failures = BTreeMap<EnvironmentId, Ratio>;

/// Tracks each environment's current streak of consecutive failed requests. This detects failures on sites
/// that get too few requests for [`find`].
#[derive(Debug, Default)]
pub(super) struct Streaks(BTreeMap<EnvironmentId, Streak>);

#[derive(Debug)]
struct Streak {
    count: u64,
    first_at: Instant,
    last_at: Instant,
}

impl Streaks {
    /// Updates the streaks with the requests that arrived between two samples of the edge's counters.
    pub(super) fn record(
        &mut self,
        newer: &SharedMap<EnvironmentId, TrafficStats>,
        older: &SharedMap<EnvironmentId, TrafficStats>,
        now: Instant,
    ) {
        self.0.retain(|_, streak| now.duration_since(streak.last_at) < STREAK_RETENTION);
        for id in newer.differing_keys(older) {
            let [new, old] =
                [newer, older].map(|sample| sample.get(&id).map(|stats| stats.traffic).unwrap_or_default());
            let traffic = new.since(old);
            // Do not count requests that reached no instance. Such an outage is reported separately, and that
            // report clears as soon as the outage ends.
            let count = traffic.app_errors + traffic.reset + traffic.unanswered;
            if traffic.requests > traffic.app_errors + traffic.failed() {
                self.0.remove(&id);
            } else if count > 0 {
                let streak = self.0.entry(id).or_insert(Streak { count: 0, first_at: now, last_at: now });
                (streak.count, streak.last_at) = (streak.count + count, now);
            }
        }
    }

    /// Resets an environment's streak, because a deployment may have fixed the failures.
    pub(super) fn forget(&mut self, id: EnvironmentId) {
        self.0.remove(&id);
    }

    pub(super) fn failures(&self, now: Instant) -> impl Iterator<Item = (EnvironmentId, Ratio)> {
        let has_lasted = move |streak: &Streak| {
            now.duration_since(streak.last_at) < STREAK_REPORT_TIME
                && streak.count >= MIN_STREAK
                && streak.last_at.duration_since(streak.first_at) >= MIN_STREAK_TIME
        };
        let streaks = self.0.iter().filter(move |(_, streak)| has_lasted(streak));
        streaks.map(|(id, streak)| (*id, Ratio { count: streak.count, total: streak.count }))
    }
}

/// Returns the environments with lasting failures, or `None` if there are too few samples. `samples` are the edge's
/// counters, newest first.
pub(super) fn find(samples: &[&SharedMap<EnvironmentId, TrafficStats>]) -> Option<Failures> {
    samples.get(3 * PERIODS[0])?;
    let busy_environments = samples.first()?.differing_keys(samples.last()?).into_iter();
    Some(busy_environments.filter_map(|id| Some((id, lasting_failures(samples, id)?))).collect())
}

fn lasting_failures(samples: &[&SharedMap<EnvironmentId, TrafficStats>], id: EnvironmentId) -> Option<Ratio> {
    let counters =
        |index: usize| Some(samples.get(index)?.get(&id).map(|stats| stats.traffic).unwrap_or_default());
    let between = |newer, older| {
        let traffic = counters(newer)?.since(counters(older)?);
        Some(Ratio { count: traffic.failed().saturating_add(traffic.app_errors), total: traffic.requests })
    };
    // Measure the failure rate of the latest few requests, to notice a recovery early. The environment counts
    // as recovered once this rate has dropped to half of `MIN_RATE`.
    let latest = (1..).map_while(|older| between(0, older)).find(|ratio| ratio.total >= 3 * MIN_FAILURES)?;
    let is_bad = |ratio: Ratio| ratio.count >= MIN_FAILURES && ratio.rate() > MIN_RATE;
    let lasts = |period: &usize| (0..3).all(|n| between(n * period, (n + 1) * period).is_some_and(is_bad));
    between(0, 3 * PERIODS.into_iter().find(lasts)?).filter(|_| latest.rate() > MIN_RATE / 2)
}

/// Returns the observations to send, so that the cluster's `recorded` set of failing environments matches
/// `failures`.
pub(super) fn facts(failures: &Failures, recorded: &BTreeSet<EnvironmentId>) -> Vec<Fact> {
    let to_fact = |environment: &EnvironmentId| {
        let is_update = failures.contains_key(environment) && recorded.contains(environment);
        Fact {
            key: FactKey::FailingRequests(*environment),
            observation: Observation::FailingRequests {
                environment: *environment,
                failures: failures.get(environment).copied(),
            },
            min_interval: if is_update { UPDATE_INTERVAL } else { Duration::ZERO },
            resend_after: Some(UPDATE_INTERVAL),
        }
    };
    failures.keys().chain(recorded).collect::<BTreeSet<_>>().into_iter().map(to_fact).collect()
}

#[cfg(test)]
mod tests {
    use temps_core::model::{EnvironmentId, SharedMap, Traffic, TrafficStats};

    /// Each digit is the number of failures in one sample of `requests` requests, the oldest first.
    fn failures(digits: &str, requests: u64) -> Option<u64> {
        let (mut samples, mut traffic) = (vec![SharedMap::default()], Traffic::default());
        for digit in digits.bytes() {
            traffic.add(Traffic { requests, unanswered: u64::from(digit - b'0'), ..Traffic::default() });
            samples.insert(0, SharedMap::default());
            samples[0].insert(EnvironmentId(1), TrafficStats { traffic, ..TrafficStats::default() });
        }
        super::find(&samples.iter().collect::<Vec<_>>()).unwrap().values().next().map(|ratio| ratio.count)
    }

    #[test]
    fn end_of_recorded_failures_is_reported() {
        let facts = super::facts(&super::Failures::new(), &[EnvironmentId(1)].into());
        let cleared = super::Observation::FailingRequests { environment: EnvironmentId(1), failures: None };
        assert_eq!(Vec::from_iter(facts.into_iter().map(|fact| fact.observation)), [cleared]);
    }

    #[test]
    fn only_lasting_failures_are_reported() {
        assert_eq!(failures("000555555", 20), Some(30));
        assert_eq!(failures(&"10".repeat(12), 1), Some(12));
        assert_eq!(failures("000000099", 20), None, "a short outage");
        assert_eq!(failures("999999990", 20), None, "the failures have ended");
        assert_eq!(failures("555555555", 100), None, "a low rate");
    }
}

//! Scores that determine whether a release performs worse than the previous one. The scores are replicated,
//! so every node reaches the same verdict.
//!
//! Each one-second sample adds the new release's failures to a score, and subtracts the failures allowed for
//! that number of requests. A score never drops below 0. As long as the new release fails at the previous
//! release's rate, the score falls, so it does not drift upwards over time. The `analysis` module computes
//! the allowed rates.

use serde::{Deserialize, Serialize};

use super::excuse::Excuse;
use crate::model::id::Millis;
use crate::model::routing::traffic::is_zero;

/// Length of one sample, equal to the interval between an edge's reports.
const SAMPLE_INTERVAL: Millis = 1_000;
/// Delay between the end of a sample and its scoring. Used only before log format 21.
const REPORT_DELAY: Millis = 2_000;
/// A score at or above this threshold is a breach. Measured in thousandths of a failed request.
const BREACH_THRESHOLD: u64 = 10_000;
/// Maximum score increase per sample. Keeps a spike shorter than three seconds from causing a breach.
const MAX_POINTS_PER_SAMPLE: u64 = 4_000;
/// Scores are capped so that they fall back quickly if both releases turn out to be failing.
const MAX_POINTS: u64 = 20_000;
/// A score at or above this threshold makes a release suspect, which starts the `BLIP_TIME` period.
const SUSPECT_POINTS: u64 = 3_000;
/// How long a release must have been suspect before its score can reach the breach threshold. This tolerates
/// a five-second burst of failures, plus the time that nodes need to report it.
const BLIP_TIME: Millis = 7_000;
/// Threshold for deciding that a burst of failures has ended. The burst is over once so many good requests
/// have followed it that this number of them would have failed at the burst's failure rate.
const MISSING_FAILURES: u64 = 10;
/// A rate of 100%, in parts per million.
pub const MILLION: u64 = 1_000_000;

/// A count out of a total.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ratio {
    pub count: u64,
    #[serde(rename = "of")]
    pub total: u64,
}

impl Ratio {
    /// Returns the ratio with `count` removed from both its numerator and its total. Removes at most
    /// `self.count`.
    pub(crate) fn without(self, count: u64) -> Self {
        let count = count.min(self.count);
        Self { count: self.count - count, total: self.total.saturating_sub(count) }
    }

    pub fn add(&mut self, other: Self) {
        self.count = self.count.saturating_add(other.count);
        self.total = self.total.saturating_add(other.total);
    }

    /// Returns the rate in parts per million, or 0 if both numbers are 0.
    #[must_use]
    pub fn rate(self) -> u64 {
        let rate = u128::from(self.count) * u128::from(MILLION) / u128::from(self.total.max(1));
        u64::try_from(rate).unwrap_or(u64::MAX)
    }

    /// Returns whether this rate is at least half the rate of `other`.
    fn is_at_least_half_of(self, other: Self) -> bool {
        let (count, other_count) = (u128::from(self.count), u128::from(other.count));
        self.total > 0 && count * u128::from(other.total) * 2 >= other_count * u128::from(self.total)
    }
}

/// One metric measured for the new and the previous release over the same period.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RatioPair {
    pub new: Ratio,
    /// The previous release.
    pub old: Ratio,
}

impl RatioPair {
    pub(crate) fn add(&mut self, other: Self) {
        self.new.add(other.new);
        self.old.add(other.old);
    }
}

/// Request statistics for one second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrafficSample {
    /// Start of the second, on the cluster clock.
    #[serde(rename = "at")]
    pub started_at: Millis,
    /// Failed requests.
    pub failing: RatioPair,
    /// Slow responses.
    pub slow: RatioPair,
    /// Number of 404 responses from the new release on paths that another release had recently served.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub regressed: u64,
}

/// Accumulates how far the new release has exceeded an allowed rate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Score {
    /// The score, in thousandths of a request.
    pub points: u64,
    /// When the score last rose above 0, on the cluster clock.
    pub since: Millis,
    /// Request totals since the score last rose above 0.
    #[serde(rename = "seen")]
    pub observed: RatioPair,
    /// When the release became suspect, on the cluster clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub suspect_since: Option<Millis>,
    /// Number of requests in the current run of good samples. A sample with too many failures resets it to 0.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub good_requests: u64,
}

impl Score {
    fn is_empty(&self) -> bool {
        self.points == 0
    }

    fn add(&mut self, sample_start: Millis, pair: RatioPair, allowed_rate: u64) {
        let gross_points = u128::from(self.points) + u128::from(pair.new.count) * 1_000;
        let allowance = u128::from(pair.new.total) * u128::from(allowed_rate) / 1_000;
        let points = u64::try_from(gross_points.saturating_sub(allowance)).unwrap_or(u64::MAX);
        if self.points == 0 {
            *self = Score { since: sample_start, ..Score::default() };
        }
        self.points = points.min(self.points.saturating_add(MAX_POINTS_PER_SAMPLE)).min(MAX_POINTS);
        self.observed.add(pair);
    }

    /// Keeps the score below the breach threshold if the failures have only just begun, or have already
    /// ended. The capped score is still high, so failures that continue or return cause a breach at once.
    fn allow_for_blip(&mut self, sample_start: Millis, sample: Ratio, allowed_rate: u64) {
        let is_good = sample.rate() <= allowed_rate.min(self.observed.new.rate() / 2);
        self.good_requests = if is_good { self.good_requests.saturating_add(sample.total) } else { 0 };
        if self.points < SUSPECT_POINTS {
            self.suspect_since = None;
            return;
        }
        let since = *self.suspect_since.get_or_insert(sample_start);
        if sample_start < since.saturating_add(BLIP_TIME) || !self.is_suspect() {
            self.points = self.points.min(BREACH_THRESHOLD - SUSPECT_POINTS);
        }
    }

    /// Returns whether the release is suspect and its failures have not ended yet.
    fn is_suspect(&self) -> bool {
        let Ratio { count, total } = self.observed.new;
        let rate = Ratio { count, total: total.saturating_sub(self.good_requests) }.rate();
        self.suspect_since.is_some() && self.good_requests.saturating_mul(rate) < MISSING_FAILURES * MILLION
    }

    /// Returns whether the new release has exceeded `limit` (in parts per million) for long enough to count
    /// as a breach. Returns `false` if the previous release failed at a similar rate.
    #[must_use]
    pub fn is_breach(&self, limit: u64) -> bool {
        // Compare against `limit` again. It depends on the previous release's counts, so it may have changed
        // since the points were added.
        let RatioPair { new, old } = self.observed;
        self.points >= BREACH_THRESHOLD && new.rate() > limit && !old.is_at_least_half_of(new)
    }
}

/// Scores and unscored samples for a deployment's release.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Evidence {
    /// Samples that some nodes may not have reported yet, oldest first.
    #[serde(rename = "seconds")]
    pub pending_samples: Vec<TrafficSample>,
    /// Score for failed requests.
    pub failing: Score,
    /// Score for slow responses.
    pub slow: Score,
    /// See [`TrafficSample::regressed`].
    #[serde(default, skip_serializing_if = "Score::is_empty")]
    pub regressed: Score,
    /// Whether short bursts of failures are tolerated. False for deployments that began before log format 21.
    /// For those, three seconds of failures are enough for a breach.
    #[serde(default, skip_serializing_if = "crate::model::is_default")]
    pub tolerates_blips: bool,
    /// When the newest sample began. Recorded from log format 22.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_sample_at: Option<Millis>,
    /// Whether there has been an [`Excuse`]. The totals of the watch then include the database's failures.
    #[serde(default, skip_serializing_if = "crate::model::is_default")]
    pub was_excused: bool,
}

/// Allowed rates for the new release, in parts per million. `None` means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AllowedRates {
    /// Allowed rate of failed requests.
    pub failing: Option<u64>,
    /// Allowed rate of slow responses.
    pub slow: Option<u64>,
    /// See [`TrafficSample::regressed`].
    pub regressed: Option<u64>,
}

impl Evidence {
    pub(crate) fn tolerating_blips() -> Self {
        Self { tolerates_blips: true, ..Self::default() }
    }

    /// Returns the evidence without the previous release's counts. The new release's failures then count
    /// against it even if the previous release failed just as often.
    pub(crate) fn without_old_release(&self) -> Self {
        let mut evidence = self.clone();
        let samples = evidence.pending_samples.iter_mut().flat_map(|s| [&mut s.failing, &mut s.slow]);
        for pair in samples.chain([&mut evidence.failing.observed, &mut evidence.slow.observed]) {
            pair.old = Ratio::default();
        }
        evidence
    }

    pub(crate) fn record_last_sample_time(&mut self) {
        self.last_sample_at = self.pending_samples.last().map(|last| last.started_at).or(self.last_sample_at);
    }

    /// Removes the failures that were counted before the cluster noticed the database's failure. A score that was
    /// suspect before the excuse stays, and does not age during the `added_time`.
    pub(crate) fn exclude(&mut self, excuse: Excuse, added_time: Millis) {
        self.was_excused = true;
        self.pending_samples.retain(|sample| sample.started_at < excuse.since);
        for score in [&mut self.failing, &mut self.slow, &mut self.regressed] {
            if score.suspect_since.is_some_and(|since| since >= excuse.since) {
                *score = Score::default();
            }
        }
        self.last_sample_at = self.last_sample_at.map(|at| at.saturating_add(added_time).min(excuse.until));
    }

    /// Whether the scores only reflect requests from before `time`.
    pub(crate) fn is_older_than(&self, time: Millis) -> bool {
        self.last_sample_at.is_some_and(|at| at < time)
    }

    pub(crate) fn is_suspect(&self) -> bool {
        [self.failing, self.slow, self.regressed].iter().any(Score::is_suspect)
    }

    fn complete_at(&self, sample: &TrafficSample) -> Millis {
        let delay = if self.tolerates_blips { 0 } else { REPORT_DELAY };
        sample.started_at.saturating_add(SAMPLE_INTERVAL + delay)
    }

    /// Adds one node's latest counts to the current sample.
    pub(crate) fn record(&mut self, now: Millis, failing: RatioPair, slow: RatioPair, regressed: u64) {
        let started_at = now - now % SAMPLE_INTERVAL;
        if self.pending_samples.last().is_none_or(|last| last.started_at < started_at) {
            self.pending_samples.push(TrafficSample { started_at, ..TrafficSample::default() });
        }
        if let Some(last) = self.pending_samples.last_mut() {
            last.failing.add(failing);
            last.slow.add(slow);
            last.regressed = last.regressed.saturating_add(regressed);
        }
    }

    /// Adds complete samples to the scores and removes them from `pending_samples`.
    pub(crate) fn update_scores(&mut self, now: Millis, allowed: AllowedRates) {
        let complete_count =
            self.pending_samples.iter().take_while(|sample| now >= self.complete_at(sample)).count();
        for sample in self.pending_samples.drain(..complete_count) {
            let regression_ratios = RatioPair {
                new: Ratio { count: sample.regressed, ..sample.failing.new },
                ..RatioPair::default()
            };
            for (score, pair, allowed_rate) in [
                (&mut self.regressed, regression_ratios, allowed.regressed),
                (&mut self.failing, sample.failing, allowed.failing),
                (&mut self.slow, sample.slow, allowed.slow),
            ] {
                match allowed_rate {
                    Some(allowed_rate) => {
                        score.add(sample.started_at, pair, allowed_rate);
                        if self.tolerates_blips {
                            score.allow_for_blip(sample.started_at, pair.new, allowed_rate);
                        }
                    }
                    None => *score = Score::default(),
                }
            }
            if self.regressed.is_empty() {
                // An empty score is not serialized. Reset it to the default, so that it equals the value
                // restored from a snapshot.
                self.regressed = Score::default();
            }
        }
    }

    /// Returns when the oldest pending sample becomes complete.
    #[must_use]
    pub fn next_update_at(&self) -> Option<Millis> {
        self.pending_samples.first().map(|sample| self.complete_at(sample))
    }
}

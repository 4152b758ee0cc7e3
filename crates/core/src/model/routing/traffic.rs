//! Request counters collected by edges. The counters only increase while an edge runs, and they exclude
//! health checks.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::model::deployments::evidence::Ratio;
use crate::model::id::{Millis, ReleaseId};
use crate::model::small_map::SmallMap;

/// Outcomes of one environment's client requests at one edge.
///
/// An accepted request is pending, cancelled, or counted in `requests`. A failed request is counted under only one
/// kind of failure.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Traffic {
    /// Requests that the edge accepted for forwarding.
    #[serde(skip_serializing_if = "is_zero")]
    pub accepted: u64,
    /// Requests that ended because the client disconnected or made an error. The application is not at fault.
    #[serde(skip_serializing_if = "is_zero")]
    pub cancelled: u64,
    /// Requests that received a response or have failed.
    pub requests: u64,
    /// Application responses with a status of 500 or above, and gRPC calls with a server error.
    pub app_errors: u64,
    /// Requests that failed because no instance accepted the connection.
    pub refused: u64,
    /// Requests that failed because the application closed the connection before completing the response.
    pub reset: u64,
    /// Requests aborted because their instance was stopped after its drain timeout expired.
    pub cut: u64,
    /// Requests that the edge rejected because no instance was available.
    pub shed: u64,
    /// Requests whose client left after a long wait for the response, or that reached the response timeout.
    #[serde(skip_serializing_if = "is_zero")]
    pub unanswered: u64,
    /// Requests that the edge rejected because their instance stayed at its concurrency limit.
    #[serde(skip_serializing_if = "is_zero")]
    pub overloaded: u64,
    /// Asset requests that the selected release could not serve, but an archive or another release could.
    #[serde(skip_serializing_if = "is_zero")]
    pub assets_recovered: u64,
    /// Requests for assets that no release contains.
    #[serde(skip_serializing_if = "is_zero")]
    pub assets_missed: u64,
    /// 404 responses for page URLs that another release had recently served successfully.
    #[serde(skip_serializing_if = "is_zero")]
    pub pages_missed: u64,
}

/// Keeps zero counters out of the serialized form, because older log formats do not have all counters.
pub(in crate::model) fn is_zero(count: &u64) -> bool {
    *count == 0
}

impl Traffic {
    /// Returns the number of requests that got no complete response from the application.
    #[must_use]
    pub fn failed(self) -> u64 {
        [self.reset, self.unanswered, self.overloaded]
            .into_iter()
            .fold(self.platform_failures(), u64::saturating_add)
    }

    /// Returns the number of requests that failed from a visitor's point of view. The timeline reports "Zero
    /// errors" only if this is 0.
    #[must_use]
    pub fn errors(self) -> u64 {
        [self.app_errors, self.assets_missed, self.pages_missed]
            .into_iter()
            .fold(self.failed(), u64::saturating_add)
    }

    /// Returns the number of failures caused by the platform rather than the application. This number should
    /// always be 0.
    #[must_use]
    pub fn platform_failures(self) -> u64 {
        self.refused.saturating_add(self.cut).saturating_add(self.shed)
    }

    /// Returns the increase since `before`.
    #[must_use]
    pub fn since(self, before: Self) -> Self {
        self.combine(before, u64::saturating_sub)
    }

    pub fn add(&mut self, other: Self) {
        *self = self.combine(other, u64::saturating_add);
    }

    fn combine(self, other: Self, op: fn(u64, u64) -> u64) -> Self {
        Self {
            requests: op(self.requests, other.requests),
            app_errors: op(self.app_errors, other.app_errors),
            refused: op(self.refused, other.refused),
            reset: op(self.reset, other.reset),
            cut: op(self.cut, other.cut),
            shed: op(self.shed, other.shed),
            unanswered: op(self.unanswered, other.unanswered),
            overloaded: op(self.overloaded, other.overloaded),
            accepted: op(self.accepted, other.accepted),
            cancelled: op(self.cancelled, other.cancelled),
            assets_recovered: op(self.assets_recovered, other.assets_recovered),
            assets_missed: op(self.assets_missed, other.assets_missed),
            pages_missed: op(self.pages_missed, other.pages_missed),
        }
    }
}

/// Upper bounds of the [`LatencyHistogram`] buckets, in milliseconds. Longer times go into one overflow
/// bucket.
pub const LATENCY_BUCKETS: [Millis; 27] = [
    1, 2, 3, 5, 7, 10, 15, 20, 30, 50, 70, 100, 150, 200, 300, 500, 700, 1_000, 1_500, 2_000, 3_000, 5_000,
    7_000, 10_000, 15_000, 30_000, 60_000,
];

/// Returns the index of the [`LATENCY_BUCKETS`] bucket for a latency, or `LATENCY_BUCKETS.len()` for the
/// overflow bucket.
#[must_use]
pub fn latency_bucket(latency: Millis) -> u8 {
    u8::try_from(LATENCY_BUCKETS.partition_point(|bound| *bound < latency)).unwrap_or(u8::MAX)
}

/// A histogram of time to first byte, as counts by bucket. Empty buckets are omitted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct LatencyHistogram(pub SmallMap<u8, u64>);

impl LatencyHistogram {
    /// Returns the total number of samples.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.0.values().fold(0, |sum, n| sum.saturating_add(*n))
    }

    /// Estimates the sum of all samples in milliseconds, using each bucket's midpoint.
    #[must_use]
    pub fn estimated_sum(&self) -> Millis {
        let bound =
            |bucket: usize| LATENCY_BUCKETS.get(bucket).or(LATENCY_BUCKETS.last()).copied().unwrap_or(0);
        self.0.iter().fold(0, |sum, (bucket, n)| {
            let bucket = usize::from(*bucket);
            let lower_bound = bucket.checked_sub(1).map_or(0, bound);
            sum.saturating_add((lower_bound + bound(bucket)).saturating_mul(*n) / 2)
        })
    }

    /// Returns the number of samples above the upper bound of `bucket`.
    #[must_use]
    pub fn count_above(&self, bucket: u8) -> u64 {
        self.0.iter().filter(|(c, _)| **c > bucket).fold(0, |sum, (_, n)| sum.saturating_add(*n))
    }

    /// Returns the upper bound of the bucket that contains the given quantile. If that is the overflow
    /// bucket, returns the largest finite bound. Returns `None` if the histogram is empty.
    #[must_use]
    pub fn quantile(&self, per_mille: u64) -> Option<Millis> {
        let count = self.count();
        let rank = u128::from(count) * u128::from(per_mille);
        let mut cumulative_count: u128 = 0;
        for (bucket, n) in &self.0 {
            cumulative_count += u128::from(*n) * 1_000;
            if cumulative_count >= rank.max(1) {
                return LATENCY_BUCKETS.get(usize::from(*bucket)).or(LATENCY_BUCKETS.last()).copied();
            }
        }
        None
    }
}

/// Outcomes of the requests that reached one release's instances on one node. A request sent to two instances
/// counts twice. Failures between edges or on the client side are not attributed to the release.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReleaseCounts {
    /// Requests that got a response or failed at the instance.
    pub requests: u64,
    /// Responses with a status of 500 or above.
    pub errors: u64,
    /// Connections that the instance refused.
    pub refused: u64,
    /// Requests that failed because a serving instance closed the connection before completing the response.
    pub reset: u64,
    /// Requests whose client disconnected before the response started. These are recorded in `latency`,
    /// but not in `requests`.
    pub aborted: u64,
    /// The requests in `aborted` whose client waited long enough that the missing response counts as the
    /// release's fault.
    #[serde(skip_serializing_if = "is_zero")]
    pub unanswered: u64,
    /// Requests that arrived at an instance after it had been unresponsive for too long. They are counted
    /// while they still wait, so they may later appear in another counter too.
    #[serde(skip_serializing_if = "is_zero")]
    pub stalled: u64,
    /// Time to first byte, or time until the client disconnected.
    #[serde(rename = "times")]
    pub latency: LatencyHistogram,
    /// 4xx responses, including those that the edge replaced with a file from an asset archive.
    #[serde(skip_serializing_if = "is_zero")]
    pub client_errors: u64,
    /// 404 responses from this release on paths that another release had recently served. Counted by the edge
    /// that accepted the client's connection, regardless of which node responded.
    #[serde(skip_serializing_if = "is_zero")]
    pub regressed: u64,
    /// WebSockets and event streams that the edge closed because their instance was draining.
    #[serde(skip_serializing_if = "is_zero")]
    pub sockets_closed: u64,
    /// The failed or slow requests that the traffic analysis ignores when it assesses the release.
    #[serde(skip_serializing_if = "Excused::is_empty")]
    pub excused: Excused,
}

/// Requests that are not held against a release, because they came from a single client while the release served
/// other clients well.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Excused {
    pub errors: u64,
    pub unanswered: u64,
    pub slow: u64,
}

impl Excused {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl ReleaseCounts {
    /// Returns the number of requests that failed at the release's instances.
    #[must_use]
    pub fn failed(&self) -> u64 {
        self.errors.saturating_add(self.refused).saturating_add(self.reset)
    }

    /// Returns the fraction of requests that failed, not counting excused requests.
    #[must_use]
    pub fn failure_ratio(&self) -> Ratio {
        Ratio { count: self.failed(), total: self.requests }.without(self.excused.errors)
    }

    /// Returns the fraction of responses that were slower than the latency bucket `bucket`, not counting
    /// excused requests.
    pub(crate) fn ratio_slower_than(&self, bucket: u8) -> Ratio {
        Ratio { count: self.latency.count_above(bucket), total: self.latency.count() }
            .without(self.excused.slow)
    }

    /// Returns the number of requests that got no response. This is the larger of `unanswered` and `stalled`,
    /// not their sum, because a stalled request also counts as unanswered once its client disconnects.
    pub(crate) fn unanswered_or_stalled(&self) -> u64 {
        self.unanswered.saturating_sub(self.excused.unanswered).max(self.stalled)
    }

    pub(crate) fn ratio_with_unanswered(&self) -> Ratio {
        let mut failures = self.failure_ratio();
        let count = self.unanswered_or_stalled();
        failures.add(Ratio { count, total: count });
        failures
    }

    /// Returns the increase since `before`.
    #[must_use]
    pub fn since(&self, before: Option<&Self>) -> Self {
        before.map_or_else(|| self.clone(), |before| self.combine(before, u64::saturating_sub))
    }

    pub fn add(&mut self, other: &Self) {
        *self = self.combine(other, u64::saturating_add);
    }

    fn combine(&self, other: &Self, op: fn(u64, u64) -> u64) -> Self {
        let mut latency = self.latency.clone();
        for (bucket, n) in &other.latency.0 {
            let count = latency.0.or_default(*bucket);
            *count = op(*count, *n);
        }
        latency.0.retain(|_, n| *n > 0);
        Self {
            requests: op(self.requests, other.requests),
            errors: op(self.errors, other.errors),
            refused: op(self.refused, other.refused),
            reset: op(self.reset, other.reset),
            aborted: op(self.aborted, other.aborted),
            unanswered: op(self.unanswered, other.unanswered),
            stalled: op(self.stalled, other.stalled),
            latency,
            client_errors: op(self.client_errors, other.client_errors),
            regressed: op(self.regressed, other.regressed),
            sockets_closed: op(self.sockets_closed, other.sockets_closed),
            excused: Excused {
                errors: op(self.excused.errors, other.excused.errors),
                unanswered: op(self.excused.unanswered, other.excused.unanswered),
                slow: op(self.excused.slow, other.excused.slow),
            },
        }
    }
}

/// All counters that one edge collects for one environment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TrafficStats {
    /// Requests from this edge's clients, regardless of which node served them.
    pub traffic: Traffic,
    /// Requests served by this node's instances, by release, regardless of which edge received them.
    pub releases: SmallMap<ReleaseId, ReleaseCounts>,
}

impl TrafficStats {
    /// Returns the increase since `before`.
    #[must_use]
    pub fn since(&self, before: Option<&Self>) -> Self {
        let Some(before) = before else { return self.clone() };
        let counts = self.releases.iter().map(|(id, counts)| (*id, counts.since(before.releases.get(id))));
        let counts = counts.filter(|(_, counts)| *counts != ReleaseCounts::default());
        Self { traffic: self.traffic.since(before.traffic), releases: counts.collect() }
    }

    pub fn add(&mut self, other: &Self) {
        self.traffic.add(other.traffic);
        for (id, counts) in &other.releases {
            self.releases.or_default(*id).add(counts);
        }
    }

    #[must_use]
    pub fn filter_releases(&self, releases: &BTreeSet<ReleaseId>) -> Self {
        let counts = self.releases.iter().filter(|(id, _)| releases.contains(id));
        Self { traffic: self.traffic, releases: counts.map(|(id, counts)| (*id, counts.clone())).collect() }
    }

    /// Returns whether any request counter is lower than in `earlier`, which means that the edge restarted.
    #[must_use]
    pub fn is_reset_since(&self, earlier: &Self) -> bool {
        let has_decreased = |(id, old): (&ReleaseId, &ReleaseCounts)| {
            self.releases.get(id).is_some_and(|new| new.requests < old.requests)
        };
        self.traffic.requests < earlier.traffic.requests || earlier.releases.iter().any(has_decreased)
    }
}

/// Traffic in the period before a deployment started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BaselineTraffic {
    #[serde(rename = "millis")]
    pub duration: Millis,
    #[serde(rename = "measured")]
    pub stats: TrafficStats,
}

#[cfg(test)]
mod tests {
    use super::{LATENCY_BUCKETS, LatencyHistogram, ReleaseCounts, latency_bucket};

    #[test]
    fn latency_falls_into_smallest_fitting_bucket() {
        for (latency, bucket) in
            [(0, 0), (1, 0), (2, 1), (4, 3), (100, 11), (101, 12), (60_000, 26), (60_001, 27)]
        {
            assert_eq!(latency_bucket(latency), bucket, "{latency} ms");
        }
        assert!(LATENCY_BUCKETS.is_sorted());
    }

    #[test]
    fn quantiles_are_bucket_upper_bounds() {
        let histogram = LatencyHistogram(
            [(latency_bucket(10), 90), (latency_bucket(300), 9), (latency_bucket(70_000), 1)].into(),
        );
        assert_eq!(
            [500, 900, 950, 990, 999].map(|n| histogram.quantile(n).unwrap()),
            [10, 10, 300, 300, 60_000]
        );
        assert_eq!(histogram.count_above(latency_bucket(10)), 10);
        assert_eq!(LatencyHistogram::default().quantile(500), None);
        assert_eq!(
            LatencyHistogram([(3, u64::MAX), (4, u64::MAX)].into()).quantile(999),
            Some(LATENCY_BUCKETS[3])
        );
    }

    #[test]
    fn since_returns_the_difference() {
        let counts = |requests, bucket, n| ReleaseCounts {
            requests,
            latency: LatencyHistogram([(bucket, n)].into()),
            ..ReleaseCounts::default()
        };
        let mut total = counts(10, 1, 10);
        total.add(&counts(5, 2, 5));
        assert_eq!(total.since(Some(&counts(10, 1, 10))), counts(5, 2, 5));
        assert_eq!(total.since(None), total);
    }
}

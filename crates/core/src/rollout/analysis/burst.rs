//! Distinguishes a release that is slow from one that a burst of requests has slowed down. A rollback does not help in a
//! burst: the previous release never had that load, and its instances would start cold.

use super::{Analysis, Baseline};
use crate::model::{Cause, Deployment, Millis, Ratio, RollbackRules, Score, TrafficStats};

/// A burst has more than this many times the earlier responses per second. The factor is small, because an overloaded
/// application responds to fewer requests than arrive.
const BURST_FACTOR: u64 = 2;

/// Like [`Analysis::breach`], but ignores slow responses if the release was prompt until the load rose.
pub(crate) fn breach_despite_burst(
    deployment: &Deployment,
    rules: &RollbackRules,
    now: Millis,
) -> Option<Cause> {
    let analysis = Analysis::of_deployment(deployment, rules);
    let baseline = Baseline::new(analysis);
    let mut evidence = analysis.scored(&baseline, now);
    let mut recent = evidence.slow.observed;
    evidence.pending_samples.iter().for_each(|sample| recent.add(sample.slow));

    let needed = rules.min_requests.max(1);
    let was_prompt = baseline.slow_bucket.is_some_and(|bucket| {
        let all = deployment.traffic.release_counts(deployment.to).ratio_slower_than(bucket);
        let earlier = Ratio {
            count: all.count.saturating_sub(recent.new.count),
            total: all.total.saturating_sub(recent.new.total),
        };
        earlier.total >= needed && earlier.rate() <= baseline.max_slow_rate()
    });
    // Responses of the previous release show what the load does to a good release.
    let is_comparable = recent.old.total >= needed;
    let recent_count = recent.new.total.saturating_add(recent.old.total);
    if was_prompt && !is_comparable && is_burst(deployment, recent_count, evidence.slow.since, now) {
        evidence.slow = Score::default();
    }
    Analysis { evidence: &evidence, ..analysis }.breach(now)
}

/// Compares the `count` responses since `since` with those before the deployment, and with its earlier ones.
fn is_burst(deployment: &Deployment, count: u64, since: Millis, now: Millis) -> bool {
    let baselines = deployment.traffic.baseline.values();
    let baseline_rate =
        baselines.map(|node| rate(response_count(&node.stats), node.duration)).fold(0, u64::saturating_add);
    let earlier_count = response_count(&deployment.traffic.total()).saturating_sub(count);
    let earlier_rate = rate(earlier_count, since.saturating_sub(deployment.started_at.unwrap_or(since)));
    rate(count, now.saturating_sub(since)) > baseline_rate.max(earlier_rate).saturating_mul(BURST_FACTOR)
}

fn response_count(stats: &TrafficStats) -> u64 {
    stats.releases.values().map(|counts| counts.latency.count()).fold(0, u64::saturating_add)
}

/// Returns the count per 1000 seconds, or 0 for an empty period.
fn rate(count: u64, period: Millis) -> u64 {
    count.saturating_mul(1_000_000).checked_div(period).unwrap_or_default()
}

//! Judges a deployment by the responses that its visitors got, whatever caused their failures.
//!
//! Requests that reached no instance are left out. `apply/monitoring/outages.rs` reports those as an outage,
//! because the user needs different advice for them.

use super::analysis::{MAX_PASSING_RATE, failure_limit};
use crate::model::{
    ClusterState, Conclusion, Deployment, Finding, MILLION, Millis, Ratio, ReleaseCounts, ReleaseId,
    RollbackRules, Traffic, TrafficStats, Verdict,
};

/// Number of failures above the limit that are needed to rule out chance. This margin is used instead of
/// `min_requests`, which a site with little traffic may never reach.
const MIN_EXCESS: u64 = 4;

/// Returns a finding if too many requests have failed. There are two checks:
///
/// 1. The requests since the release went live. Reports lag, so these begin with the last responses of the replaced
///    releases, whose failures are left out.
/// 2. The requests of the whole deployment, if the application worked before it and no downtime was expected. The
///    failures of a replaced release count only if it had worked too, because the baseline also covers earlier
///    releases. A finding from this check has no `window`.
pub(crate) fn failures(
    state: &ClusterState,
    deployment: &Deployment,
    rules: &RollbackRules,
    now: Millis,
) -> Option<Finding> {
    let baseline = deployment.traffic.baseline_total();
    let before = failure_ratio(baseline.traffic);
    let limit = failure_limit(before, rules, MAX_PASSING_RATE);
    let judge = |traffic: Traffic, window| {
        let new = failure_ratio(traffic);
        let allowed = new.total.saturating_mul(limit).div_ceil(MILLION);
        let resets = traffic.reset.saturating_add(traffic.cut);
        (new.count >= allowed.saturating_add(MIN_EXCESS)).then_some(Finding {
            conclusion: Conclusion::Failing,
            new,
            window,
            old: before,
            limit,
            min_requests: rules.min_requests,
            slow_threshold: None,
            failures_by_kind: [traffic.app_errors, traffic.overloaded, resets],
            unanswered: traffic.unanswered,
            p95: [None, None],
        })
    };
    let live_for = now.saturating_sub(deployment.timings.live_at?);
    let worked_before = before.rate() <= rules.error_rate_floor && !deployment.expects_downtime;
    let had_worked = |release| {
        let failures = baseline.releases.get(&release).map(ReleaseCounts::ratio_with_unanswered);
        let failures = failures.unwrap_or_default();
        failures.rate() <= rules.error_rate_floor
            && (failures.total > 0 || state.verdict(release) == Verdict::Good)
    };
    let is_new = |release| release == deployment.to;
    let since_live = judge(counting(&deployment.traffic.split_at_watch().1?, is_new), Some(live_for));
    if since_live.is_some() || !worked_before {
        return since_live;
    }
    judge(counting(&deployment.traffic.total(), |release| is_new(release) || had_worked(release)), None)
}

/// Returns the visitors' requests, without the failures of the releases that do not count.
///
/// A release's counters come from its instances' nodes and the visitors' from the edges that they reached, so either can
/// be ahead. Therefore only failures are removed, and as many always stay as the releases that count have reported.
fn counting(stats: &TrafficStats, counts: impl Fn(ReleaseId) -> bool) -> Traffic {
    let (mut counted, mut others) = (ReleaseCounts::default(), ReleaseCounts::default());
    for (release, release_counts) in &stats.releases {
        if counts(*release) { &mut counted } else { &mut others }.add(release_counts);
    }
    let removable = |seen: u64, counter: fn(&ReleaseCounts) -> u64| {
        seen.saturating_sub(counter(&counted)).min(counter(&others))
    };
    let removed = Traffic {
        app_errors: removable(stats.traffic.app_errors, |counts| counts.errors),
        reset: removable(stats.traffic.reset, |counts| counts.reset),
        unanswered: removable(stats.traffic.unanswered, |counts| counts.unanswered),
        ..Traffic::default()
    };
    stats.traffic.since(Traffic { requests: removed.errors(), ..removed })
}

fn failure_ratio(traffic: Traffic) -> Ratio {
    let unserved = traffic.refused.saturating_add(traffic.shed);
    let count = traffic.failed().saturating_add(traffic.app_errors);
    // Raise the total to at least the number of failures. Failures can exceed the requests, because a stream
    // that is cut off now may have been counted as a request before the deployment.
    Ratio { count, total: traffic.requests.max(count) }.without(unserved)
}

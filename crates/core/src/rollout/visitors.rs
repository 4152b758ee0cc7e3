//! Judges a deployment by the responses that its visitors got, whatever caused their failures.
//!
//! Requests that reached no instance are left out. `apply/monitoring/outages.rs` reports those as an outage,
//! because the user needs different advice for them.

use super::analysis::{MAX_PASSING_RATE, failure_limit};
use crate::model::{
    Conclusion, Deployment, Finding, MILLION, Millis, Ratio, RollbackRules, Traffic, TrafficStats,
};

/// Number of failures above the limit that are needed to rule out chance. This margin is used instead of
/// `min_requests`, which a site with little traffic may never reach.
const MIN_EXCESS: u64 = 4;

/// Returns a finding if too many requests have failed. There are two checks:
///
/// 1. The requests since the release went live, without those that the replaced releases served.
/// 2. The requests of the whole deployment, if the application worked before it and no downtime was expected.
///    A finding from this check has no `window`.
pub(crate) fn failures(deployment: &Deployment, rules: &RollbackRules, now: Millis) -> Option<Finding> {
    let before = failure_ratio(deployment.traffic.baseline_total().traffic);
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
    judge(since_live(deployment)?, Some(live_for))
        .or_else(|| judge(deployment.traffic.total().traffic, None).filter(|_| worked_before))
}

/// Reports lag, so the counts of the watch period begin with the last responses of the replaced releases. In a short
/// watch period, their errors would fail the deployment that has repaired them.
fn since_live(deployment: &Deployment) -> Option<Traffic> {
    let TrafficStats { traffic, releases } = deployment.traffic.split_at_watch().1?;
    let replaced = releases.iter().filter(|(id, _)| **id != deployment.to);
    Some(replaced.fold(traffic, |traffic, (_, counts)| {
        traffic.since(Traffic { requests: counts.requests, app_errors: counts.errors, ..Traffic::default() })
    }))
}

fn failure_ratio(traffic: Traffic) -> Ratio {
    let unserved = traffic.refused.saturating_add(traffic.shed);
    let count = traffic.failed().saturating_add(traffic.app_errors);
    // Raise the total to at least the number of failures. Failures can exceed the requests, because a stream
    // that is cut off now may have been counted as a request before the deployment.
    Ratio { count, total: traffic.requests.max(count) }.without(unserved)
}

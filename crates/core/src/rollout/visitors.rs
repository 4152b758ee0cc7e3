//! Judges a deployment by the responses that its visitors got, regardless of which release served them.
//!
//! Requests that reached no instance are left out. `apply/monitoring/outages.rs` reports those as an outage,
//! because the user needs different advice for them.

use super::analysis::{MAX_PASSING_RATE, failure_limit};
use crate::model::{Conclusion, Deployment, Finding, MILLION, Millis, Ratio, RollbackRules, Traffic};

/// Number of failures above the limit that are needed to rule out chance. This margin is used instead of
/// `min_requests`, which a site with little traffic may never reach.
const MIN_EXCESS: u64 = 4;

/// Returns a finding if too many requests have failed. There are two checks:
///
/// 1. The requests since the release went live.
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
    judge(deployment.traffic.split_at_watch().1?.traffic, Some(live_for))
        .or_else(|| judge(deployment.traffic.total().traffic, None).filter(|_| worked_before))
}

fn failure_ratio(traffic: Traffic) -> Ratio {
    let unserved = traffic.refused.saturating_add(traffic.shed);
    let count = traffic.failed().saturating_add(traffic.app_errors);
    // Raise the total to at least the number of failures. Failures can exceed the requests, because a stream
    // that is cut off now may have been counted as a request before the deployment.
    Ratio { count, total: traffic.requests.max(count) }.without(unserved)
}

//! Detects that a release command has harmed the live release, by looking for request failures that began
//! when the command started. The check uses only traffic, so it does not need a managed database.

use crate::model::{CommandBaseline, Deployment, Ratio, ReleaseId};

/// Returns the release that serves traffic while the release command runs.
fn live_release(deployment: &Deployment) -> Option<ReleaseId> {
    if deployment.contracts_schema { Some(deployment.to) } else { deployment.from }
}

/// Returns the live release's failure counts, to be recorded as a baseline when the release command starts.
pub(crate) fn baseline(deployment: &Deployment) -> Option<CommandBaseline> {
    let failures = deployment.traffic.release_counts(live_release(deployment)?).ratio_with_unanswered();
    Some(CommandBaseline { failures, had_outage: deployment.incidents.had_outage })
}

/// Returns the live release and its failed requests since the release command started. Returns `None` unless
/// the release's failure rate has more than doubled.
pub(crate) fn failures(deployment: &Deployment) -> Option<(ReleaseId, Ratio)> {
    let release = deployment.command_instance.and(live_release(deployment))?;
    let at_start = deployment.command_baseline.as_ref().map(|baseline| baseline.failures).unwrap_or_default();
    let Ratio { count, total } = deployment.traffic.release_counts(release).ratio_with_unanswered();
    let since =
        Ratio { count: count.saturating_sub(at_start.count), total: total.saturating_sub(at_start.total) };
    let usual_rate =
        at_start.rate().max(deployment.traffic.baseline_counts(release).ratio_with_unanswered().rate());
    (since.rate() > usual_rate.saturating_mul(2)).then_some((release, since))
}

/// Whether the release command has harmed the previous release. If so, that release's requests during the
/// deployment cannot serve as a baseline.
pub(crate) fn spoils_baseline(deployment: &Deployment) -> bool {
    deployment.command_baseline.is_some() && !deployment.contracts_schema && failures(deployment).is_some()
}

/// Describes how the release command has harmed the live release, such as
/// `r6 failed 34 of 90 requests after it started`.
pub(super) fn describe(deployment: &Deployment) -> Option<String> {
    if let Some((release, Ratio { count, total })) = failures(deployment) {
        return Some(format!("{release} failed {count} of {total} requests after it started"));
    }
    // Blame an outage on the release command only if no instances were being replaced. During a replacement,
    // the new release may have caused the outage.
    let is_only_change = deployment.progress.is_empty() || deployment.contracts_schema;
    let went_down = is_only_change
        && deployment.incidents.had_outage
        && !deployment.command_baseline.as_ref()?.had_outage;
    live_release(deployment)
        .filter(|_| went_down)
        .map(|release| format!("{release} went down after it started"))
}

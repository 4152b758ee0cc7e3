//! Reports requests that keep failing, whether or not a release is being watched.

use super::wait;
use crate::model::{ClusterState, Environment, Millis, Node, NodeStatus, Ratio, WaitSubject, format_percent};
use crate::plan::Plan;
use crate::text;
use crate::waits::{Wait, WayOut};

/// How long failing requests are ignored after a release goes live, because nodes may still be reporting
/// failures of the previous release.
const REPORT_LAG: Millis = 90_000;

/// Returns the nodes that are up and whose edges report persistent request failures for the environment. Each
/// node is paired with its failure rate.
pub(in crate::plan) fn failing_edges<'a>(
    state: &'a ClusterState,
    environment: &'a Environment,
) -> impl Iterator<Item = (&'a Node, Ratio)> {
    let edges =
        environment.failing_edges.iter().filter_map(|(id, ratio)| Some((state.nodes.get(id)?, *ratio)));
    edges.filter(|(node, _)| node.status == NodeStatus::Up)
}

pub(super) fn find(
    state: &ClusterState,
    environment: &Environment,
    now: Millis,
    plan: &mut Plan,
) -> Option<Wait> {
    // Add no wait for an outage or a bad verdict, because those are reported separately.
    state.release(environment.current).filter(|release| !release.verdict.is_bad())?;
    if !environment.status.is_active() || state.notifications.outages.contains_key(&environment.id) {
        return None;
    }
    let mut failures = Ratio::default();
    let mut names = Vec::new();
    for (node, ratio) in failing_edges(state, environment) {
        failures.add(ratio);
        names.push(node.name.as_str());
    }
    let live_at = || state.deployments_of(environment.id).find_map(|d| d.timings.live_at);
    if names.is_empty() || live_at().is_some_and(|at| !plan.check_due(now, at.saturating_add(REPORT_LAG))) {
        return None;
    }
    let last_change = state.deployments_of(environment.id).find_map(|d| {
        let age = text::duration(now.saturating_sub(d.started_at?) / 1_000 * 1_000);
        Some(format!(
            "; the last change was deployment {} of {} by {}, {age} ago",
            d.id, d.to, d.requested_by
        ))
    });
    let blocker = format!(
        "its requests to succeed: {} of the latest {} at {} failed or got no response ({}){}",
        failures.count,
        failures.total,
        names.join(", "),
        format_percent(failures.rate()),
        last_change.unwrap_or_default()
    );
    let expiry = match state.active_deployment(environment.id) {
        Some(_) => (None, "the deployment is rolled back if its analysis blames the new release"),
        None => (None, "a release that has passed is not rolled back automatically"),
    };
    let found =
        wait(WaitSubject::Requests(environment.id), blocker, expiry, WayOut::ShowLogs(environment.id));
    Some(Wait { is_problem: true, ..found })
}

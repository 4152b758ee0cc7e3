//! Lets a deployment continue while replaced instances are still finishing their work (`deploy.overlap_drains`).

use super::goal::Goal;
use super::{Plan, placement};
use crate::model::{ClusterState, Instance, Millis, NodeId, ReleaseId};

/// A drain counts as slow after this time. Most instances exit sooner, and the deployment simply waits for them.
const SLOW_DRAIN: Millis = 2_000;

/// Returns the slowly draining instances that are exempt from the surge limit. At most the desired number of
/// instances is exempt.
pub(super) fn slowly_draining<'a>(
    state: &ClusterState,
    goal: &Goal<'_>,
    present_instances: &[&'a Instance],
    now: Millis,
    plan: &mut Plan,
) -> Vec<&'a Instance> {
    let is_enabled = state.release(goal.release).is_some_and(|release| release.spec.deploy.overlap_drains);
    let may_surge = goal.limits.surge > 0 && !goal.stops_first && !goal.limits.no_overlap;
    if !is_enabled || !may_surge || !goal.under_analysis || goal.is_restoring {
        return Vec::new();
    }
    let is_slow = |i: &&Instance| {
        !goal.is_target(i)
            && i.withdrawn_at.is_some_and(|at| plan.check_due(now, at.saturating_add(SLOW_DRAIN)))
    };
    present_instances.iter().copied().filter(is_slow).take(goal.desired as usize).collect()
}

/// Whether a node has enough memory for an instance above the surge limit. A node that still runs one of the
/// `draining` instances qualifies only if both releases set `memory` for the process, because memory usage is
/// unknown without that limit.
pub(super) fn fits(
    state: &ClusterState,
    goal: &Goal<'_>,
    (release, node): (ReleaseId, NodeId),
    draining: &[&Instance],
    plan: &mut Plan,
) -> bool {
    let has_limit = |id: ReleaseId| {
        state.releases.get(&id).and_then(|r| r.spec.processes.get(goal.process)?.memory).is_some()
    };
    draining.iter().all(|i| i.node != node || has_limit(release) && has_limit(i.release))
        && state
            .nodes
            .get(&node)
            .zip(state.releases.get(&release))
            .is_some_and(|(node, release)| placement::has_room(state, node, release, goal.process, plan))
}

//! Detects database failovers, so that the errors they cause are not blamed on an application's release.

use super::DatabaseView;
use super::routing::linked;
use crate::model::{ClusterState, CopyId, DatabasePart, EnvironmentId, Millis, SwitchStage};

/// How long applications may take to reconnect, and to pass their health checks again.
const RECONNECT_TIME: Millis = 20_000;
/// Longest time for which an application's failures are attributed to a failover. Without this limit, a long
/// database outage would hide a bad release.
const MAX_FAILOVER_TIME: Millis = 120_000;

/// Whether a database that the environment is linked to is failing over, or has only just done so.
pub(crate) fn affects(state: &ClusterState, environment: EnvironmentId, now: Millis) -> bool {
    let mut databases = state.environments.get(&environment).into_iter().flat_map(|e| linked(state, e));
    state.format().excuses_failovers()
        && databases.any(|database| is_failing_over(DatabaseView::new(state, database), now))
}

/// Whether the planner should leave an environment's releases unjudged: during a failover, and while instances have not
/// recovered from one.
///
/// Commits also wait when the synchronous standby is lost, but nothing records when another standby has replaced it.
/// So [`RECONNECT_TIME`] cannot follow that moment, and instances that fail their health check get time to recover
/// after the loss of any copy. Log entries use [`affects`] instead, because their effect must not change.
pub(crate) fn defers_verdict(state: &ClusterState, environment: EnvironmentId, now: Millis) -> bool {
    let has_lost_copy = |database| {
        let view = DatabaseView::new(state, database);
        view.database.copies.keys().any(|id| has_just_failed(view, *id, now))
    };
    affects(state, environment, now)
        || state.format().excuses_failovers()
            && state.environments.get(&environment).is_some_and(|e| linked(state, e).any(has_lost_copy))
            && state.instances_in(environment).any(|i| i.was_ready && i.is_unhealthy())
}

fn is_failing_over(view: DatabaseView<'_>, now: Millis) -> bool {
    let database = view.database;
    let primary = database.primary().and_then(|id| database.copies.get(&id));
    // Check the synchronous standby as well as the primary, because commits wait for the standby.
    primary.is_some_and(|primary| now < primary.since.saturating_add(RECONNECT_TIME))
        || database.switch.is_some_and(|switch| switch.stage != SwitchStage::Preparing)
        || database.promotable.iter().chain(&database.last_primary).any(|id| has_just_failed(view, *id, now))
}

/// A copy on an unreachable node counts as failed, because edges notice a dead machine before the node's lease expires.
fn has_just_failed(view: DatabaseView<'_>, id: CopyId, now: Millis) -> bool {
    let Some((copy, node)) = view.database.copies.get(&id).zip(view.node(id)) else { return false };
    let since = copy.since.max(node.degraded.map_or(0, |degraded| degraded.since));
    (view.database.primary().is_none() || node.unreachable || view.instance(DatabasePart::Copy(id)).is_none())
        && now < since.saturating_add(MAX_FAILOVER_TIME)
}

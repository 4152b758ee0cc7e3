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

fn is_failing_over(view: DatabaseView<'_>, now: Millis) -> bool {
    let database = view.database;
    let is_recent = |since: Millis, limit| now < since.saturating_add(limit);
    // Count a database copy on an unreachable node as failed, because edges notice a dead machine before the
    // node's lease expires. Check the synchronous standby as well as the primary, because commits wait for
    // the standby.
    let has_just_failed = |id: &CopyId| {
        let Some((copy, node)) = database.copies.get(id).zip(view.node(*id)) else { return false };
        let since = copy.since.max(node.degraded.map_or(0, |degraded| degraded.since));
        (database.primary().is_none() || node.unreachable || view.instance(DatabasePart::Copy(*id)).is_none())
            && is_recent(since, MAX_FAILOVER_TIME)
    };
    let primary = database.primary().and_then(|id| database.copies.get(&id));
    primary.is_some_and(|primary| is_recent(primary.since, RECONNECT_TIME))
        || database.switch.is_some_and(|switch| switch.stage != SwitchStage::Preparing)
        || database.promotable.iter().chain(&database.last_primary).any(has_just_failed)
}

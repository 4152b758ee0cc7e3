//! Detects database failovers, so that the errors they cause are not blamed on an application's release.

use super::DatabaseView;
use super::routing::linked;
use crate::model::{ClusterState, CopyId, DatabasePart, EnvironmentId, Millis, NodeStatus, SwitchStage};

/// How long applications may take to reconnect, and to pass their health checks again.
const RECONNECT_TIME: Millis = 20_000;
/// Longest time for which an application's failures are attributed to a failover. Without this limit, a long
/// database outage would hide a bad release.
pub(crate) const MAX_FAILOVER_TIME: Millis = 120_000;

/// Whether a database that the environment is linked to is failing over, or has only just done so.
pub(crate) fn affects(state: &ClusterState, environment: EnvironmentId, now: Millis) -> bool {
    state.format().excuses_failovers()
        && suspects(state, environment, now).any(|view| is_failing_over(view, now))
}

/// Whether a linked database may be the cause of the environment's failed requests and logged errors.
///
/// After the loss of a standby's machine, requests can still fail when another standby has taken over, which ends
/// [`affects`]. So any copy's lost machine counts too, but only briefly, because a bad release keeps serving meanwhile.
#[must_use]
pub fn affects_requests(state: &ClusterState, environment: EnvironmentId, now: Millis) -> bool {
    let has_lost_machine = |view: DatabaseView<'_>| {
        let is_gone =
            |id| view.node(id).is_some_and(|node| node.unreachable || node.status == NodeStatus::Lost);
        view.copy_ids().any(|id| is_gone(id) && has_failed_within(RECONNECT_TIME, view, id, now))
    };
    affects(state, environment, now)
        || state.format().excuses_lost_standbys() && suspects(state, environment, now).any(has_lost_machine)
}

/// Whether a database that the environment is linked to has just lost any of its copies.
///
/// Commits also wait when the synchronous standby is lost, but nothing records when another standby has replaced it.
/// So [`RECONNECT_TIME`] cannot follow that moment. Only the planner uses this, for health checks.
pub(crate) fn has_just_lost_copy(state: &ClusterState, environment: EnvironmentId, now: Millis) -> bool {
    suspects(state, environment, now).any(|view| {
        // The loss of a standby gets its time only when the planner has ended its session, which it does at once.
        let is_unrecorded = |id| view.database.lock_holder != Some(id) && view.has_dead_session(id);
        view.copy_ids().any(|id| is_unrecorded(id) || has_failed_within(MAX_FAILOVER_TIME, view, id, now))
    })
}

/// Returns the databases that can excuse the environment's failures. There are none while its excuse is spent.
fn suspects(
    state: &ClusterState,
    environment: EnvironmentId,
    now: Millis,
) -> impl Iterator<Item = DatabaseView<'_>> {
    let environment = state.environments.get(&environment);
    let environment = environment.filter(|e| e.excuse.is_none_or(|excuse| !excuse.is_spent(now)));
    environment
        .into_iter()
        .flat_map(move |e| linked(state, e))
        .map(move |database| DatabaseView::new(state, database))
}

fn is_failing_over(view: DatabaseView<'_>, now: Millis) -> bool {
    let database = view.database;
    let primary = database.primary().and_then(|id| database.copies.get(&id));
    // Check the synchronous standby as well as the primary, because commits wait for the standby.
    primary.is_some_and(|primary| now < primary.since.saturating_add(RECONNECT_TIME))
        || database.switch.is_some_and(|switch| switch.stage != SwitchStage::Preparing)
        || database
            .promotable
            .iter()
            .chain(&database.last_primary)
            .any(|id| has_failed_within(MAX_FAILOVER_TIME, view, *id, now))
}

/// A copy on an unreachable node counts as failed, because edges notice a dead machine before the node's lease expires.
fn has_failed_within(period: Millis, view: DatabaseView<'_>, id: CopyId, now: Millis) -> bool {
    let Some((copy, node)) = view.database.copies.get(&id).zip(view.node(id)) else { return false };
    let since = copy.since.max(node.degraded.map_or(0, |degraded| degraded.since));
    (view.database.primary().is_none() || node.unreachable || view.instance(DatabasePart::Copy(id)).is_none())
        && now < since.saturating_add(period)
}

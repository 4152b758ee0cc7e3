//! Lifecycle of previews: they sleep when idle, expire when no longer needed, and run a cleanup command on
//! removal.

use super::{Plan, placement};
use crate::command::Action;
use crate::model::{
    ClusterState, DesiredState, Environment, EnvironmentStatus, Exit, Instance, Millis, RELEASE_PROCESS,
    Reason,
};
use crate::previews::is_branch_deleted;

const CLEANUP_TIMEOUT: Millis = 5 * 60 * 1_000;
const MAX_CLEANUP_ATTEMPTS: usize = 3;

/// Checks a preview's timers: sleep, expiry and the cleanup timeout. Runs before the rest of the environment
/// is planned.
pub(super) fn plan_lifecycle(state: &ClusterState, environment: &Environment, now: Millis, plan: &mut Plan) {
    let Some(preview) = &environment.preview else { return };
    let id = environment.id;
    if matches!(environment.status, EnvironmentStatus::Removing { .. }) {
        for instance in cleanup_instances(state, environment)
            .filter(|i| i.occupies_node() && i.desired == DesiredState::Run)
        {
            if plan.check_due(now, instance.created_at.saturating_add(CLEANUP_TIMEOUT)) {
                plan.actions
                    .push(Action::Stop { instance: instance.id, reason: Some(Reason::DrainTimedOut) });
            }
        }
        return;
    }
    // A preview that is being deployed is still in use.
    if state.active_deployment(id).is_some() || state.queued_deployment(id).is_some() {
        return;
    }
    let rules = &preview.rules;
    let is_expired =
        rules.remove_after > 0 && plan.check_due(now, preview.deployed_at.saturating_add(rules.remove_after));
    if is_expired || is_branch_deleted(state, environment) {
        plan.actions.push(Action::Expire { environment: id });
    } else if environment.status.is_active()
        && environment.current.is_some()
        && rules.sleep_after > 0
        && environment.jobs.values().all(|job| job.open_run().is_none())
        && plan.check_due(now, preview.used_at.max(preview.deployed_at).saturating_add(rules.sleep_after))
    {
        plan.actions.push(Action::Sleep { environment: id });
    }
}

/// Returns the instances that were started to run the cleanup command.
fn cleanup_instances<'a>(
    state: &'a ClusterState,
    environment: &Environment,
) -> impl Iterator<Item = &'a Instance> {
    state.instances_of(environment.id, RELEASE_PROCESS).filter(|i| i.deployment.is_none())
}

/// Returns the action that starts a stopped preview's cleanup command. Returns `None` if there is no such
/// command, if it has already succeeded, or if no attempts are left.
pub(super) fn start_cleanup(state: &ClusterState, environment: &Environment) -> Option<Action> {
    let preview = environment
        .preview
        .as_ref()
        .filter(|preview| preview.create_command_ran || preview.rules.create_command.is_none())?;
    preview.rules.delete_command.as_ref()?;
    let has_succeeded = |i: &Instance| i.exit.as_ref().is_some_and(Exit::is_success);
    if cleanup_instances(state, environment).any(has_succeeded)
        || cleanup_instances(state, environment).count() >= MAX_CLEANUP_ATTEMPTS
    {
        return None;
    }
    let fallback_release =
        state.deployments_of(environment.id).map(|d| d.to).find(|release| state.can_start(*release));
    let release =
        state.release(environment.current.filter(|id| state.can_start(*id)).or(fallback_release))?;
    Some(Action::Start {
        environment: environment.id,
        deployment: None,
        release: release.id,
        process: RELEASE_PROCESS.to_owned(),
        slot: 0,
        node: placement::pick_task_node(state, environment, release)?,
        reason: None,
    })
}

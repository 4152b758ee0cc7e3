//! Lets a queued deployment take over as soon as the active deployment stops replacing instances. The queued
//! deployment starts from the instances that are running, which avoids restoring old instances only to
//! replace them again.

use super::judge::Watch;
use super::{Plan, receipt, rollback, target, watch};
use crate::command::Action;
use crate::databases::is_alive;
use crate::model::{Cause, ClusterState, Deployment, Environment, Instance, Millis, Phase, RELEASE_PROCESS};
use crate::rollout::order;

/// Ends the active deployment and starts the queued one, once the edges have sent their last counts. Returns `false`
/// if the active deployment goes on.
pub(super) fn plan_takeover(
    state: &ClusterState,
    environment: &Environment,
    deployment: &Deployment,
    now: Millis,
    plan: &mut Plan,
) -> bool {
    let Some(queued_deployment) = state.queued_deployment(deployment.environment) else { return false };
    // The active deployment's release command must exit before another deployment may start.
    let command = deployment.command_or_rehearsal().and_then(|id| state.instances.get(&id));
    if deployment.contracts_schema && deployment.phase != Phase::Reverting
        || command.is_some_and(Instance::occupies_node)
        || !may_begin(state, queued_deployment)
    {
        return false;
    }
    let end = |phase| Action::End { deployment: deployment.id, phase };
    match (deployment.phase, &deployment.cancelled_by) {
        (Phase::Stepping | Phase::Watching, Some(cancelled_by)) => {
            let cause = Cause::Cancelled { actor: cancelled_by.clone() };
            plan.actions.extend(target::leave_deployment(state, environment, deployment, cause));
            plan.actions.push(end(Phase::Cancelled));
        }
        (Phase::Watching, None) if rollback::rollback_cause(state, deployment, now).is_none() => {
            let live_at = deployment.timings.live_at.unwrap_or_default();
            let watch = Watch::of_deployment(state, deployment, now);
            let Some(watch) = watch.filter(|watch| !watch.delays_end(deployment, live_at)) else {
                return false;
            };
            if !receipt::collect(state, deployment, now, plan) {
                // Start nothing that the next deployment would replace, but go on reporting the processes' waits.
                let action_count = plan.actions.len();
                super::advance_deployment(state, environment, deployment, now, plan);
                plan.truncate_actions(action_count);
                return true;
            }
            plan.actions.extend(watch::end(state, deployment, &watch, now));
        }
        (Phase::Reverting, _) => plan.actions.push(end(phase_after_revert(deployment))),
        _ => return false,
    }
    plan.actions.push(Action::Begin { deployment: queued_deployment.id });
    true
}

/// Whether nothing but the active deployment keeps a queued one from beginning.
pub(super) fn may_begin(state: &ClusterState, queued: &Deployment) -> bool {
    !awaits_command(state, queued) && order::idle_for(state, queued).is_none()
}

/// Whether a queued deployment must wait because it has a release command, and an earlier release command has
/// not exited yet.
fn awaits_command(state: &ClusterState, queued: &Deployment) -> bool {
    !queued.is_rollback()
        && state.releases.get(&queued.to).is_some_and(|release| release.spec.release.is_some())
        && state.instances_in(queued.environment).any(|i| i.process == RELEASE_PROCESS && is_alive(i))
}

/// Returns the phase in which a deployment ends after its rollback completes.
pub(super) fn phase_after_revert(deployment: &Deployment) -> Phase {
    match (deployment.cause.as_deref(), deployment.from) {
        (Some(Cause::Cancelled { .. }), _) => Phase::Cancelled,
        (_, Some(_)) => Phase::RolledBack,
        (_, None) => Phase::Failed,
    }
}

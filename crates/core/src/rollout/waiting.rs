//! Explains what a queued deployment is waiting for.

use crate::model::{ClusterState, Deployment, Millis, Phase};
use crate::text;

/// Describes what a queued deployment is waiting for, the maximum wait, and how to skip the wait. Returns
/// `None` if no other deployment blocks it.
#[must_use]
pub fn wait_message(state: &ClusterState, deployment: &Deployment, now: Millis) -> Option<String> {
    if deployment.phase != Phase::Queued {
        return None;
    }
    let active_deployment = state.active_deployment(deployment.environment)?;
    // The queued deployment takes over at once.
    if active_deployment.phase == Phase::Watching && !active_deployment.contracts_schema {
        return None;
    }
    let mut status = activity(active_deployment);
    if active_deployment.paused_by.is_none() {
        status +=
            &format!(" (at most {} left)", text::duration(max_remaining_time(state, active_deployment, now)));
    }
    Some(format!("Waiting for {}, which {status}.", active_deployment.id))
}

/// Describes what a deployment is doing, as a phrase that completes "the deployment, which ...".
pub(crate) fn activity(deployment: &Deployment) -> String {
    match (&deployment.paused_by, deployment.phase) {
        (Some(user), _) => return format!("{user} paused"),
        (None, Phase::Building) => "is building",
        (None, Phase::Releasing) => "is running its release command",
        (None, Phase::Watching) => "is being watched or running its release command",
        (None, Phase::Reverting) => "is rolling back",
        (None, _) => "is replacing instances",
    }
    .to_owned()
}

/// Returns an upper bound on the time until the next deployment can begin, assuming that each remaining step
/// uses its full deadline.
pub(crate) fn max_remaining_time(state: &ClusterState, deployment: &Deployment, now: Millis) -> Millis {
    let deadline = state.release(Some(deployment.to)).map_or(0, |r| r.spec.deploy.deadline);
    let steps =
        deployment.progress.values().flat_map(|p| p.steps.iter().skip(p.current_step.saturating_add(1)));
    let later_steps_time: Millis = steps.map(|step| step.hold.saturating_add(deadline)).sum();
    deployment.deadline.unwrap_or(now).saturating_sub(now).saturating_add(later_steps_time)
}

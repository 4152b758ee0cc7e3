//! WebSockets during a rollout. They never finish on their own, so the edge closes them while their instance
//! drains.

use super::table::CloseSchedule;
use crate::model::{
    ClusterState, Deployment, DesiredState, Environment, Instance, Millis, Phase, ReleaseId, Strategy,
};
use crate::nodes::assignment::{drain_timeout, instance_spec};
use crate::rollout::strategy;

/// Part of the drain timeout that is reserved for the closing handshake.
const CLOSE_HANDSHAKE_MARGIN: Millis = 3_000;

/// Returns the schedule for closing the WebSockets of a draining instance.
///
/// A draining instance counts towards `max_surge`, so a rollout replaces instances in rounds. The drain
/// timeout is divided among the rounds, so that no round waits for the full timeout.
pub(crate) fn close_schedule(state: &ClusterState, instance: &Instance) -> Option<CloseSchedule> {
    let release =
        state.releases.get(&instance.release).filter(|_| instance.desired == DesiredState::Drain)?;
    let timeout = drain_timeout(&release.spec, &instance_spec(release, instance)?);
    let deadline = timeout - CLOSE_HANDSHAKE_MARGIN.min(timeout / 4);
    let close_period = state
        .active_deployment(instance.environment)
        .filter(|d| d.phase == Phase::Stepping)
        .and_then(|deployment| period_of_round(state, deployment, instance, deadline))
        .unwrap_or(deadline);
    Some(CloseSchedule { close_period, deadline })
}

/// Returns the period over which the edge closes the instance's WebSocket connections, or `None` if all
/// instances drain at once. Instances are replaced in rounds, and each round gets an equal share of
/// `deadline`.
///
/// If earlier rounds are still draining, their shares are added to this round's period. Without that,
/// overlapping rounds would multiply the rate at which clients reconnect.
fn period_of_round(
    state: &ClusterState,
    deployment: &Deployment,
    instance: &Instance,
    deadline: Millis,
) -> Option<Millis> {
    let (spec, process) = (&state.releases.get(&deployment.to)?.spec, &instance.process);
    let steps = &deployment.progress.get(process)?.steps;
    if spec.deploy.strategy == Strategy::BlueGreen && steps.iter().any(|step| step.weight.is_some()) {
        return None;
    }
    let limits = strategy::limits(spec, process);
    let round_size = u64::from(limits.surge.saturating_add(limits.unavailable).max(1));
    let desired_count = state.desired_count(state.environments.get(&deployment.environment)?, spec, process);
    let round_count = u64::from(desired_count).div_ceil(round_size).max(1);
    let overlapping_rounds = if spec.deploy.overlap_drains {
        let drains_earlier = |other: &&Instance| {
            other.process == *process
                && other.desired == DesiredState::Drain
                && other.withdrawn <= instance.withdrawn
        };
        (state.instances_in(instance.environment).filter(drains_earlier).count() as u64).div_ceil(round_size)
    } else {
        1
    };
    Some(deadline / round_count * overlapping_rounds.clamp(1, round_count))
}

/// Returns the release being rolled out. `None` while the deployment is paused or its current step has a
/// fixed traffic weight.
pub(crate) fn incoming_release(state: &ClusterState, environment: &Environment) -> Option<ReleaseId> {
    let deployment = state
        .active_deployment(environment.id)
        .filter(|d| d.phase == Phase::Stepping && d.paused_by.is_none())?;
    let share = deployment
        .shifting_process()
        .and_then(|(_, progress)| progress.steps.get(progress.current_step)?.weight);
    share.is_none().then_some(deployment.to)
}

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
    let deployment = state.active_deployment(instance.environment).filter(|d| d.phase == Phase::Stepping);
    let batch_count = deployment
        .and_then(|deployment| rollout_batch_count(state, deployment, &instance.process))
        .unwrap_or(1);
    let deadline = timeout - CLOSE_HANDSHAKE_MARGIN.min(timeout / 4);
    Some(CloseSchedule { close_period: deadline / u64::from(batch_count.max(1)), deadline })
}

fn rollout_batch_count(state: &ClusterState, deployment: &Deployment, process: &str) -> Option<u32> {
    let spec = &state.releases.get(&deployment.to)?.spec;
    let limits = strategy::limits(spec, process);
    let steps = &deployment.progress.get(process)?.steps;
    let desired_count = state.desired_count(state.environments.get(&deployment.environment)?, spec, process);
    let all_at_once = spec.deploy.strategy == Strategy::BlueGreen && steps.iter().any(|s| s.weight.is_some());
    (!all_at_once).then(|| desired_count.div_ceil(limits.surge.saturating_add(limits.unavailable).max(1)))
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

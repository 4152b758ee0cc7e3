//! Starts a deployment's smoke test, and keeps all instances of the live release until the test has passed.

use super::Plan;
use super::goal::Goal;
use crate::command::Action;
use crate::model::{ClusterState, Deployment, Instance, ObservedState, Step, Strategy};
use crate::rollout::smoke_test;
use crate::routing::acknowledged::is_served_by_all_edges;

pub(super) fn plan_start(state: &ClusterState, deployment: &Deployment, plan: &mut Plan) -> Option<()> {
    let (process, _) = smoke_test::pending(state, deployment)?;
    let processes = &state.releases.get(&deployment.to)?.spec.processes;
    let new_instances =
        || state.instances_in(deployment.environment).filter(|i| i.release == deployment.to && i.is_active());
    // Wait for the other processes that have a port, because the application may need them to answer the test's
    // requests.
    let is_awaited = |i: &Instance| {
        processes.get(&i.process).is_some_and(|spec| !spec.http && spec.port.is_some())
            && !i.admitted.is_some_and(|index| is_served_by_all_edges(state, index))
    };
    if smoke_test::running(state, deployment).is_some() || new_instances().any(is_awaited) {
        return None;
    }
    let instance = new_instances().find(|i| i.process == process && i.observed == ObservedState::Ready)?.id;
    plan.actions.push(Action::StartSmokeTest { instance });
    Some(())
}

/// Limits a step's goal while the smoke test is pending: one new instance runs beside all instances of the
/// live release. Returns whether the test is pending for the goal's process.
///
/// The goal is left unchanged if the two releases cannot run side by side, or if the application was stopped.
pub(super) fn hold_step(
    state: &ClusterState,
    deployment: &Deployment,
    step: &Step,
    goal: &mut Goal<'_>,
) -> bool {
    if smoke_test::pending(state, deployment).is_none_or(|(process, _)| process != goal.process) {
        return false;
    }
    let live_count =
        Goal::at_full_scale(state, goal.environment, goal.process, deployment.from, None).desired;
    if live_count > 0
        && was_running(state, deployment, goal.process)
        && (goal.limits.surge > 0 || step.weight.is_some())
    {
        (goal.limits.surge, goal.limits.unavailable) = (1, 0);
        goal.set_desired(live_count);
        (goal.ready_count, goal.keep_old, goal.refill_count) = (1, live_count, live_count);
        goal.is_holding = true;
    }
    true
}

/// Returns the processes that are rolled out while the smoke test is pending: the HTTP process, and the
/// processes that it may depend on. The other processes wait for the test.
///
/// Returns `None` if no process has to wait. This is always the case with the `recreate` strategy, where no
/// old worker may run beside the new release.
pub(super) fn leading_processes<'a>(
    state: &'a ClusterState,
    deployment: &Deployment,
) -> Option<Vec<&'a str>> {
    let spec = &state.releases.get(&deployment.to)?.spec;
    smoke_test::pending(state, deployment).filter(|_| spec.deploy.strategy != Strategy::Recreate)?;
    let live = &state.release(deployment.from)?.spec.processes;
    let processes = spec.processes.iter();
    // If the release removes a process, start new workers only after the smoke test. A new worker may be the
    // removed process under a new name, which would then run twice during the test.
    let drops_process = live.keys().any(|name| !spec.processes.contains_key(name));
    let leading = processes.filter(|(name, spec)| {
        spec.http
            || spec.replace_first
            || if live.contains_key(*name) {
                !was_running(state, deployment, name)
            } else {
                spec.port.is_some() || !drops_process
            }
    });
    Some(leading.map(|(name, _)| name.as_str()).collect())
}

/// Returns the new non-HTTP processes that listen on a port, if the release has a smoke test. The HTTP
/// process may call them during the test.
pub(super) fn added_backends<'a>(state: &'a ClusterState, deployment: &Deployment) -> Vec<&'a str> {
    let Some(live) = state.release(deployment.from).filter(|_| !deployment.is_rollback()) else {
        return Vec::new();
    };
    let tested = state.releases.get(&deployment.to).filter(|release| release.spec.smoke_test.is_some());
    let processes = tested.into_iter().flat_map(|release| &release.spec.processes);
    let added = processes
        .filter(|(name, spec)| !spec.http && spec.port.is_some() && !live.spec.processes.contains_key(*name));
    added.map(|(name, _)| name.as_str()).collect()
}

/// Whether an earlier release has had an instance of the process since the deployment began.
fn was_running(state: &ClusterState, deployment: &Deployment, process: &str) -> bool {
    let mut instances =
        state.instances_of(deployment.environment, process).filter(|i| i.release != deployment.to);
    instances.any(|i| i.occupies_node() || i.stopped_at.max(i.lost_at) >= deployment.started_at)
}

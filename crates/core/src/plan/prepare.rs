//! Plans the phases before the first step: building and replicating the image, and running the
//! release command. Users see no change during these phases.

use super::{Plan, builders, placement, receipt, rollback};
use crate::command::Action;
use crate::databases::migrations;
use crate::model::{
    Artifact, Cause, ClusterState, Deployment, Environment, Instance, Millis, NodeId, NodeStatus, Phase,
    Release, Source,
};
use crate::nodes::retained::ARTIFACT_REPLICAS;
use crate::rollout::{order, schema};

/// Advances a deployment that is building its image or running its release command.
pub(super) fn plan_preparation(
    state: &ClusterState,
    environment: &Environment,
    deployment: &Deployment,
    now: Millis,
    plan: &mut Plan,
) {
    if let Some(deadline) = deployment.deadline {
        plan.check_due(now, deadline);
    }
    let Some(release) = state.releases.get(&deployment.to) else { return };
    let action = if deployment.phase == Phase::Building {
        if let Some(deadline) = deployment.deadline.filter(|_| deployment.order.is_some()) {
            plan.check_due(now, deadline);
        }
        if deployment.builder.is_none() {
            builders::schedule_wakeups(deployment, now, plan);
        }
        plan_build(state, environment, deployment, release, now)
    } else {
        plan_release_command(state, environment, deployment, release, now, plan)
    };
    let is_phase_done = matches!(action, Some(Action::Proceed { .. }));
    let may_proceed = || deployment.paused_by.is_none() && order::blocker(state, deployment).is_none();
    plan.actions.extend(action.filter(|_| !is_phase_done || may_proceed()));
}

/// Builds the image once, then waits until it has enough copies to survive the loss of one node.
fn plan_build(
    state: &ClusterState,
    environment: &Environment,
    deployment: &Deployment,
    release: &Release,
    now: Millis,
) -> Option<Action> {
    // If the builder's container engine is unresponsive, move the build to another node. An imported image
    // cannot move, because it exists only on that node.
    let can_move = || {
        matches!(release.source, Source::Build { .. })
            && placement::candidate_nodes(state, environment, release).next().is_some()
    };
    let can_build = |id: NodeId| {
        state
            .nodes
            .get(&id)
            .is_some_and(|n| n.status == NodeStatus::Up && !(n.facts.problem.is_some() && can_move()))
    };
    if let Some(image) = &release.artifact {
        if is_copied(state, image) {
            return Some(Action::Proceed { deployment: deployment.id });
        }
        if state.can_start(release.id) {
            // The wait for other services can outlast the deadline. A copy that is lost meanwhile must not stop the rest.
            let has_waited = deployment.order.is_some() && deployment.deadline.is_none_or(|end| now >= end);
            return has_waited.then_some(Action::Proceed { deployment: deployment.id });
        }
        // The only node that had the image is lost, so rebuild the image.
    } else if deployment.builder.is_some_and(can_build) {
        return None;
    }
    Some(Action::Build { deployment: deployment.id, node: builders::pick_builder(state, deployment, now)? })
}

/// Whether an image has enough copies. Those on draining nodes do not count, because those nodes are about to leave
/// service.
fn is_copied(state: &ClusterState, image: &Artifact) -> bool {
    let copies = state.non_draining_nodes().filter(|node| node.artifacts.contains(&image.digest)).count();
    copies >= ARTIFACT_REPLICAS.min(state.non_draining_nodes().count()).max(1)
}

/// Starts the release command once, and advances the deployment when the command succeeds. A failed command
/// is handled earlier, by the rollback check.
fn plan_release_command(
    state: &ClusterState,
    environment: &Environment,
    deployment: &Deployment,
    release: &Release,
    now: Millis,
    plan: &mut Plan,
) -> Option<Action> {
    if migrations::must_close(state, deployment, now) {
        return Some(Action::CloseReleaseCommand { deployment: deployment.id });
    }
    if let Some(deadline) = migrations::deadline(deployment) {
        plan.check_due(now, deadline);
    }
    if deployment.is_paused_before_command() || migrations::blocker(state, deployment, now).is_some() {
        if let Some(checks) = &deployment.migration {
            plan.check_due(now, checks.since.saturating_add(migrations::GUARD_TIMEOUT));
        }
        return None;
    }
    let Some(id) = deployment.command_instance else {
        let node = placement::pick_task_node(state, environment, release)?;
        return Some(Action::RunReleaseCommand { deployment: deployment.id, node });
    };
    let exit = state.instances.get(&id).and_then(|i| i.exit.as_ref());
    exit.filter(|exit| exit.is_success()).map(|_| Action::Proceed { deployment: deployment.id })
}

/// Runs a backward-incompatible schema migration after all instances of other releases have been removed.
pub(super) fn plan_schema_contraction(
    state: &ClusterState,
    environment: &Environment,
    deployment: &Deployment,
    now: Millis,
    plan: &mut Plan,
) {
    let Some(release) = state.releases.get(&deployment.to) else { return };
    let deadline = deployment.deadline.unwrap_or(now);
    if deployment.command_instance.is_none()
        && !schema::has_no_instances(state, |release_id| release_id != deployment.to, environment)
    {
        // A job's run has its own timeout.
        let is_old_run = |i: &&Instance| i.job().is_some() && i.release != deployment.to;
        let mut old_runs = state.instances_in(environment.id).filter(is_old_run);
        let timeout = release.spec.deploy.deadline;
        let lost_deadlines = old_runs.clone().filter_map(|i| Some(i.lost_at?.saturating_add(timeout)));
        let deadline = lost_deadlines.fold(deadline, Millis::max);
        if !old_runs.any(Instance::occupies_node) && plan.check_due(now, deadline) {
            let waiting_for = "instances of the previous release to exit on every node".to_owned();
            let cause = Cause::Deadline { timeout, waiting_for, log_tail: Vec::new() };
            plan.actions.push(Action::Fail { deployment: deployment.id, cause });
        }
        return;
    }
    let action = if release.spec.release.is_none() {
        Some(Action::End { deployment: deployment.id, phase: Phase::Succeeded })
    } else if let Some(cause) = rollback::release_command_failure(state, deployment, release, now) {
        Some(Action::Fail { deployment: deployment.id, cause })
    } else {
        plan.check_due(now, deadline);
        plan_release_command(state, environment, deployment, release, now, plan)
    };
    let would_succeed = matches!(action, Some(Action::End { .. } | Action::Proceed { .. }));
    if !would_succeed || receipt::collect(state, deployment, now, plan) {
        plan.actions.extend(action);
    }
}

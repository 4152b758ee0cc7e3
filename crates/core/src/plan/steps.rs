//! Turns the current step of a deployment into the goal of a process.

use super::converge::converge;
use super::evict::should_evict;
use super::goal::{Goal, Stage};
use super::{Plan, count_serving_target, smoke_test};
use crate::command::Action;
use crate::model::{ClusterState, Deployment, Environment, Millis, Step};
use crate::rollout::strategy::peak_instance_count;

fn to_u32(n: usize) -> u32 {
    u32::try_from(n).unwrap_or(u32::MAX)
}

/// Returns the processes that are rolled out first, while the other processes wait. Workers with
/// `replace_first` go first. Next comes a process that shifts traffic or has yet to pass its smoke test.
pub(crate) fn leading_processes<'a>(state: &'a ClusterState, deployment: &'a Deployment) -> Vec<&'a str> {
    // Ignore `replace_first` in a rollback, where serving visitors is more urgent.
    let release =
        state.releases.get(&deployment.to).filter(|_| deployment.from.is_some() && !deployment.is_rollback());
    let processes = release.into_iter().flat_map(|release| &release.spec.processes);
    let workers: Vec<_> =
        processes.filter(|(_, spec)| spec.replace_first).map(|(name, _)| name.as_str()).collect();
    if workers
        .iter()
        .any(|name| deployment.progress.get(*name).is_some_and(|p| p.current_step < p.steps.len()))
    {
        return workers;
    }
    deployment.shifting_process().map_or_else(
        || smoke_test::leading_processes(state, deployment).unwrap_or_default(),
        |(process, _)| [workers, vec![process], smoke_test::added_backends(state, deployment)].concat(),
    )
}

/// Plans the current step of one process. Returns true once all its steps are complete.
pub(super) fn plan_step(
    state: &ClusterState,
    environment: &Environment,
    deployment: &Deployment,
    process: &str,
    now: Millis,
    plan: &mut Plan,
) -> bool {
    let progress = deployment.progress.get(process);
    let Some((progress, step)) = progress.and_then(|p| Some((p, p.steps.get(p.current_step)?))) else {
        // Either all steps are done, or the process does not exist in the new release.
        let mut goal =
            Goal::at_full_scale(state, environment, process, Some(deployment.to), Some(deployment.id));
        goal.keep_warm(state, deployment);
        return converge(state, &goal, now, plan);
    };
    let mut goal = Goal::at_full_scale(state, environment, process, Some(deployment.to), Some(deployment.id));
    if let Some(last_step) = progress.steps.last() {
        goal.set_desired(last_step.ready);
        goal.max_instances = peak_instance_count(&progress.steps, goal.limits, last_step.ready);
    }
    // A rollback restores a known-good release, so skip to the last step.
    let is_rollback = deployment.is_rollback();
    let step = progress.steps.last().filter(|_| is_rollback && goal.limits.surge > 0).unwrap_or(step);
    if is_rollback {
        goal.maximize_surge();
    }
    goal.under_analysis = true;
    goal.ready_count = step.ready;
    goal.keep_old = step.keep_old;
    goal.refill_release = deployment.from;
    // Do not restore missing instances of the old release during a rollback, because that is the release that
    // was rejected.
    goal.refill_count = if is_rollback { 0 } else { step.keep_old };
    let remaining_steps = progress.steps.get(progress.current_step..).unwrap_or_default();
    let is_pipelined = can_pipeline(state, deployment, &goal, remaining_steps);
    let started_steps = if is_pipelined { pipeline_steps(state, &mut goal, remaining_steps) } else { 0 };
    let (current, total) = (to_u32(progress.current_step).saturating_add(1), to_u32(progress.steps.len()));
    let next_step = current.saturating_add(to_u32(started_steps)).min(total);
    goal.stage = Stage::Step { deployment: deployment.id, step: current, next: next_step, total };
    // Move old instances off draining nodes only if the step holds or is paused. Otherwise the next step
    // replaces them anyway.
    goal.is_holding = step.hold > 0 || deployment.paused_by.is_some();
    let is_untested = smoke_test::hold_step(state, deployment, step, &mut goal);
    let is_step_done = converge(state, &goal, now, plan)
        || is_pipelined && current < total && is_step_satisfied(state, &goal, step);
    if !is_step_done || is_untested || deployment.paused_by.is_some() {
        return false;
    }
    match progress.hold_until {
        None if step.hold > 0 => {
            plan.actions.push(Action::Hold { deployment: deployment.id, process: process.to_owned() });
        }
        Some(until) if !plan.check_due(now, until) => {}
        None | Some(_) => {
            plan.actions.push(Action::Advance { deployment: deployment.id, process: process.to_owned() });
        }
    }
    false
}

/// Whether the remaining steps can overlap, which requires that none of them has a hold time or traffic
/// weight. If they can, only the surge and unavailability limits restrict how many instances are replaced at
/// once.
fn can_pipeline(
    state: &ClusterState,
    deployment: &Deployment,
    goal: &Goal<'_>,
    remaining_steps: &[Step],
) -> bool {
    let any_moving = || {
        state.instances_of(goal.environment.id, goal.process).any(|i| i.is_active() && should_evict(state, i))
    };
    remaining_steps.iter().all(|step| step.hold == 0 && step.weight.is_none())
        && remaining_steps.last().is_some_and(|last| last.keep_old == 0)
        && deployment.paused_by.is_none()
        && goal.limits.unavailable == 0
        && !any_moving()
}

/// Sets the goal to the last step. New instances then start as soon as the limits allow, and old instances
/// drain as new ones begin serving. Returns the number of steps whose instances have all started, whether or
/// not they are ready.
fn pipeline_steps(state: &ClusterState, goal: &mut Goal<'_>, remaining_steps: &[Step]) -> usize {
    let instances =
        state.instances_of(goal.environment.id, goal.process).filter(|i| i.is_active() && goal.is_target(i));
    let running_count = to_u32(instances.count());
    goal.ready_count = remaining_steps.last().map_or(goal.ready_count, |last| last.ready);
    // Use only the remaining steps: earlier steps, such as canary steps, may have allowed more instances.
    goal.max_instances = peak_instance_count(remaining_steps, goal.limits, goal.ready_count);
    goal.keep_old = goal.ready_count.saturating_sub(to_u32(count_serving_target(state, goal)));
    remaining_steps.iter().filter(|step| step.ready <= running_count).count()
}

/// Whether a step has reached its target counts: enough new instances are serving, and no more old instances
/// are active than the step allows. Draining instances are not counted.
fn is_step_satisfied(state: &ClusterState, goal: &Goal<'_>, step: &Step) -> bool {
    let old_instances =
        state.instances_of(goal.environment.id, goal.process).filter(|i| i.is_active() && !goal.is_target(i));
    count_serving_target(state, goal) >= step.ready as usize
        && old_instances.count() <= step.keep_old as usize
}

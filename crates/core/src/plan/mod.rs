//! The planner, which decides the next actions. Planning is a pure function: the same cluster state and time
//! produce the same plan on every leader.

pub(crate) mod active;
mod alerts;
mod converge;
mod databases;
mod early_start;
mod evict;
mod goal;
mod jobs;
mod placement;
mod prepare;
mod previews;
mod reason;
mod rebalance;
mod rollback;
mod takeover;
mod volumes;

use crate::command::Action;
use crate::model::{
    ClusterState, Deployment, DeploymentKind, DesiredState, Environment, EnvironmentStatus, Instance, Millis,
    ObservedState, Phase, Reason, ReleaseId, Step,
};
use crate::rollout::strategy::{limits, peak_instance_count};
use active::PlanScope;
use converge::converge;
use early_start::EarlyStart;
use evict::should_evict;
pub(crate) use goal::LOST_NODE_STOP_MARGIN;
use goal::{Goal, Stage};
pub use jobs::{JobWait, place_job};

/// The actions to take now, and the time at which to plan again if the cluster state does not change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// Actions to apply, in order.
    pub actions: Vec<Action>,
    /// Time of the next planning run, on the cluster clock.
    pub wake_at: Option<Millis>,
    /// Index in `actions` of the first action for the environment being planned.
    environment_start: usize,
    loads: placement::NodeLoads,
    /// Number of instances that this plan rebalances.
    rebalance_count: usize,
    has_job_start: bool,
}

impl Plan {
    fn schedule_wakeup(&mut self, at: Millis) {
        self.wake_at = Some(self.wake_at.map_or(at, |old| old.min(at)));
    }

    /// Returns true if the time `at` has passed. Otherwise schedules a wakeup for `at` and returns false.
    fn check_due(&mut self, now: Millis, at: Millis) -> bool {
        let is_due = now >= at;
        if !is_due {
            self.schedule_wakeup(at);
        }
        is_due
    }
}

/// Computes the actions that the leader should write next. `now` is the leader's cluster clock.
#[must_use]
pub fn plan(state: &ClusterState, now: Millis) -> Plan {
    let now = now.max(state.clock);
    let mut plan = Plan::default();
    let active_envs = state.active_environments();
    for (id, scope) in active_envs.environments() {
        let Some(environment) = state.environments.get(id) else { continue };
        plan.environment_start = plan.actions.len();
        match scope {
            PlanScope::Full => plan_environment(state, environment, now, &mut plan),
            PlanScope::TimersOnly => plan_expiry(state, environment, now, &mut plan),
        }
    }
    databases::plan_databases(state, now, &mut plan);
    alerts::plan_alerts(state, now, &mut plan);
    if cfg!(debug_assertions) {
        for environment in state.environments.values() {
            let (mut full_plan, mut incremental_plan) = (Plan::default(), Plan::default());
            match active_envs.environments().get(&environment.id) {
                Some(PlanScope::Full) => continue,
                Some(PlanScope::TimersOnly) => plan_expiry(state, environment, now, &mut incremental_plan),
                None => {}
            }
            plan_environment(state, environment, now, &mut full_plan);
            assert_eq!(
                full_plan, incremental_plan,
                "{} was skipped as idle, but a full planning pass gives a different result",
                environment.id
            );
        }
    }
    Plan { actions: plan.actions, wake_at: plan.wake_at, ..Plan::default() }
}

fn plan_environment(state: &ClusterState, environment: &Environment, now: Millis, plan: &mut Plan) {
    if matches!(environment.status, EnvironmentStatus::Removing { .. })
        && !state.instances_in(environment.id).any(|i| i.occupies_node())
    {
        let delete_action = || Action::DeleteEnvironment { environment: environment.id };
        plan.actions.push(previews::start_cleanup(state, environment).unwrap_or_else(delete_action));
        return;
    }
    plan_expiry(state, environment, now, plan);
    stop_finished_instances(state, environment, now, plan);
    if crate::volumes::is_held(state, environment.id) {
        return volumes::stop_instances(state, environment, plan);
    }
    jobs::plan_runs(state, environment, now, plan);
    match state.active_deployment(environment.id) {
        Some(deployment) => match takeover::plan_takeover(state, deployment, now) {
            actions if actions.is_empty() => advance_deployment(state, environment, deployment, now, plan),
            actions => plan.actions.extend(actions),
        },
        None => match state.queued_deployment(environment.id) {
            Some(queued_deployment) => plan.actions.push(Action::Begin { deployment: queued_deployment.id }),
            None => {
                maintain_current_release(state, environment, None, now, plan);
                rebalance::plan_move(state, environment, now, plan);
            }
        },
    }
}

/// Plans the actions that depend only on the passage of time.
fn plan_expiry(state: &ClusterState, environment: &Environment, now: Millis, plan: &mut Plan) {
    previews::plan_lifecycle(state, environment, now, plan);
    for (release, archive) in &environment.archives {
        if archive.expires_at.is_some_and(|at| plan.check_due(now, at)) {
            plan.actions.push(Action::ExpireArchive { environment: environment.id, release: *release });
        }
    }
}

/// Stops instances that have drained, reached their drain timeout, or exited.
fn stop_finished_instances(state: &ClusterState, environment: &Environment, now: Millis, plan: &mut Plan) {
    for instance in state.instances_in(environment.id).filter(|i| !i.lost) {
        let exited = instance.observed == ObservedState::Exited;
        let reason = match instance.desired {
            DesiredState::Run | DesiredState::Drain if exited => Some(Reason::Exited),
            DesiredState::Drain if instance.drained => Some(Reason::Drained),
            DesiredState::Drain => {
                let is_due = plan.check_due(now, instance.drain_deadline.unwrap_or(now));
                is_due.then_some(Reason::DrainTimedOut)
            }
            DesiredState::Run | DesiredState::Stop | DesiredState::Gone => None,
        };
        if reason.is_some() {
            plan.actions.push(Action::Stop { instance: instance.id, reason });
        }
    }
}

/// Keeps the current release at its desired instance counts, outside of a rollout. Instances of
/// `upcoming_release` are left alone.
fn maintain_current_release(
    state: &ClusterState,
    environment: &Environment,
    upcoming_release: Option<ReleaseId>,
    now: Millis,
    plan: &mut Plan,
) {
    for process in process_names(state, environment, environment.current) {
        let mut goal = Goal::at_full_scale(state, environment, &process, environment.current, None);
        goal.upcoming_release = upcoming_release;
        converge(state, &goal, now, plan);
    }
}

/// Returns the processes of `release`, plus any other processes that still have instances.
fn process_names(
    state: &ClusterState,
    environment: &Environment,
    release: Option<ReleaseId>,
) -> std::collections::BTreeSet<String> {
    let desired_names = state.release(release).into_iter().flat_map(|r| r.spec.processes.keys().cloned());
    let instances = state.instances_in(environment.id).filter(|i| !i.is_one_off());
    desired_names.chain(instances.map(|i| i.process.clone())).collect()
}

fn advance_deployment(
    state: &ClusterState,
    environment: &Environment,
    deployment: &Deployment,
    now: Millis,
    plan: &mut Plan,
) {
    match deployment.phase {
        Phase::Reverting => return revert(state, environment, deployment, now, plan),
        Phase::Building | Phase::Releasing | Phase::Stepping | Phase::Watching => {
            // A schema migration that removes data cannot be undone, so never roll back after such a
            // migration has started.
            let is_irreversible = deployment.contracts_schema && deployment.command_instance.is_some();
            if let Some(cause) = rollback::rollback_cause(state, deployment, now).filter(|_| !is_irreversible)
            {
                plan.actions.push(Action::Revert { deployment: deployment.id, cause });
                return;
            }
            if let Some(update_at) = deployment.evidence.next_update_at() {
                plan.check_due(now, update_at);
            }
        }
        Phase::Queued
        | Phase::Succeeded
        | Phase::RolledBack
        | Phase::Failed
        | Phase::Cancelled
        | Phase::Superseded => return,
    }
    if deployment.phase < Phase::Stepping {
        // The previous release keeps running as if there were no deployment.
        let early_start = EarlyStart::new(state, environment, deployment);
        maintain_current_release(state, environment, early_start.map(|_| deployment.to), now, plan);
        prepare::plan_preparation(state, environment, deployment, now, plan);
        if let Some(early_start) = early_start {
            early_start.plan(state, plan);
        }
        return;
    }
    if deployment.phase == Phase::Watching {
        let has_watch_ended = plan.check_due(now, deployment.watch_until.unwrap_or(now));
        if has_watch_ended && deployment.contracts_schema {
            prepare::plan_schema_contraction(state, environment, deployment, now, plan);
        } else if has_watch_ended {
            plan.actions.push(Action::End { deployment: deployment.id, phase: Phase::Succeeded });
        }
        for process in process_names(state, environment, Some(deployment.to)) {
            let mut goal =
                Goal::at_full_scale(state, environment, &process, Some(deployment.to), Some(deployment.id));
            goal.under_analysis = true;
            if !has_watch_ended {
                goal.keep_warm(state, deployment);
            }
            converge(state, &goal, now, plan);
        }
        return;
    }
    if let Some(deadline) = rollback::deadline(state, deployment) {
        plan.check_due(now, deadline);
    }
    let mut is_complete = deployment.paused_by.is_none();
    let lead_process = deployment.shifting_process().map(|(process, _)| process);
    for process in process_names(state, environment, Some(deployment.to)) {
        if lead_process.is_some_and(|lead_process| lead_process != process) {
            // Keep the previous release at full capacity as long as traffic might shift back to it.
            let goal = Goal::at_full_scale(state, environment, &process, deployment.from, None);
            converge(state, &goal, now, plan);
            is_complete = false;
            continue;
        }
        is_complete &= plan_step(state, environment, deployment, &process, now, plan);
    }
    if is_complete {
        plan.actions.push(Action::Watch { deployment: deployment.id });
    }
}

fn to_u32(n: usize) -> u32 {
    u32::try_from(n).unwrap_or(u32::MAX)
}

/// Plans the current step of one process. Returns true once all its steps are complete.
fn plan_step(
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
    let is_rollback = matches!(deployment.kind, DeploymentKind::Rollback { .. });
    let step = progress.steps.last().filter(|_| is_rollback && goal.limits.surge > 0).unwrap_or(step);
    if is_rollback {
        goal.maximize_surge();
    }
    goal.under_analysis = true;
    goal.ready_count = step.ready;
    goal.keep_old = step.keep_old;
    goal.refill_release = deployment.from;
    goal.refill_count = step.keep_old;
    let remaining_steps = &progress.steps[progress.current_step..];
    let is_pipelined = can_pipeline(state, deployment, &goal, remaining_steps);
    let started_steps = if is_pipelined { pipeline_steps(state, &mut goal, remaining_steps) } else { 0 };
    let (current, total) = (to_u32(progress.current_step).saturating_add(1), to_u32(progress.steps.len()));
    let next_step = current.saturating_add(to_u32(started_steps)).min(total);
    goal.stage = Stage::Step { deployment: deployment.id, step: current, next: next_step, total };
    // Move old instances off draining nodes only if the step holds or is paused. Otherwise the next step
    // replaces them anyway.
    goal.is_holding = step.hold > 0 || deployment.paused_by.is_some();
    let is_step_done = converge(state, &goal, now, plan)
        || is_pipelined && current < total && is_step_satisfied(state, &goal, step);
    if !is_step_done || deployment.paused_by.is_some() {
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

/// Plans a rollback: restores the previous release and removes all instances of the new one.
fn revert(
    state: &ClusterState,
    environment: &Environment,
    deployment: &Deployment,
    now: Millis,
    plan: &mut Plan,
) {
    let mut is_complete = true;
    let command =
        deployment.command_instance.and_then(|id| state.instances.get(&id)).filter(|i| i.occupies_node());
    if let Some(command) = command {
        is_complete = false;
        if command.desired == DesiredState::Run {
            let reason = Some(Reason::RolledBack { deployment: deployment.id });
            plan.actions.push(Action::Stop { instance: command.id, reason });
        }
    }
    for process in process_names(state, environment, deployment.from) {
        let mut goal =
            Goal::at_full_scale(state, environment, &process, deployment.from, Some(deployment.id));
        goal.stage = Stage::Rollback { deployment: deployment.id };
        goal.maximize_surge();
        // If the new release must not run alongside other releases, honour that during the rollback too.
        let exclusive_limits =
            state.release(Some(deployment.to)).map(|r| limits(&r.spec, &process)).filter(|l| l.no_overlap);
        if let Some(limits) = exclusive_limits {
            goal.set_limits(limits);
        }
        is_complete &= converge(state, &goal, now, plan);
    }
    let phase = match is_complete {
        true => takeover::phase_after_revert(deployment),
        false if plan.check_due(now, rollback::deadline(state, deployment).unwrap_or(now)) => Phase::Failed,
        false => return,
    };
    plan.actions.push(Action::End { deployment: deployment.id, phase });
}

/// Returns the goal's instances that every live edge routes to.
fn serving_instances<'a>(state: &'a ClusterState, goal: &'a Goal<'_>) -> impl Iterator<Item = &'a Instance> {
    state.instances_of(goal.environment.id, goal.process).filter(|i| {
        i.is_serving()
            && i.admitted
                .is_some_and(|index| crate::routing::acknowledged::is_served_by_all_edges(state, index))
    })
}

fn count_serving_target(state: &ClusterState, goal: &Goal<'_>) -> usize {
    serving_instances(state, goal).filter(|i| goal.is_target(i)).count()
}

#[cfg(test)]
pub(crate) mod tests;

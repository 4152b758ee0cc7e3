//! The planner, which decides the next actions. Planning is a pure function: the same cluster state and time
//! produce the same plan on every leader.

pub(crate) mod active;
mod alerts;
mod builders;
mod converge;
mod databases;
mod early_start;
mod evict;
mod goal;
mod jobs;
mod judge;
mod migration;
mod overlap;
mod placement;
mod prepare;
mod previews;
mod probation;
mod reason;
mod rebalance;
mod receipt;
mod rollback;
mod smoke_test;
mod starts;
mod steps;
mod takeover;
mod target;
mod volumes;
pub(crate) mod waits;
mod watch;

use crate::command::Action;
use crate::model::{
    ClusterState, Deployment, DesiredState, Environment, EnvironmentStatus, Instance, Millis, ObservedState,
    Phase, RELEASE_PROCESS, Reason, ReleaseId,
};
use crate::nodes::drain::display_name;
use crate::panics;
use crate::rollout::order::REQUEST_TIMEOUT;
use crate::waits::Wait;
use active::PlanScope;
use converge::converge;
use early_start::EarlyStart;
pub(crate) use goal::LOST_NODE_STOP_MARGIN;
use goal::{Goal, Stage};
pub use jobs::{JobWait, place_job};
pub(crate) use steps::leading_processes;

/// The actions to take now, and the time at which to plan again if the cluster state does not change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// Actions to apply, in order.
    pub actions: Vec<Action>,
    /// Time of the next planning run, on the cluster clock.
    pub wake_at: Option<Millis>,
    /// The parts of the plan that panicked, such as an environment or a database. Each entry has the part's
    /// name and the panic's message. Only [`plan_isolated`] fills this list.
    pub failures: Vec<(String, String)>,
    isolates_panics: bool,
    /// Index in `actions` of the first action for the environment being planned.
    environment_start: usize,
    /// Number of missing instances that this plan starts for the environment being planned.
    start_count: usize,
    loads: placement::NodeLoads,
    /// Number of instances that this plan rebalances.
    rebalance_count: usize,
    has_job_start: bool,
    waits: Vec<Wait>,
}

impl Plan {
    fn schedule_wakeup(&mut self, at: Millis) {
        self.wake_at = Some(self.wake_at.map_or(at, |old| old.min(at)));
    }

    fn environment_actions(&self) -> &[Action] {
        self.actions.get(self.environment_start..).unwrap_or_default()
    }

    fn truncate_actions(&mut self, count: usize) {
        self.actions.truncate(count);
        self.loads = placement::NodeLoads::default();
    }

    /// Runs `work` on this plan. If panics are isolated and `work` panics, its actions and waits are discarded and a
    /// failure is recorded.
    fn add_part(&mut self, subject: impl FnOnce() -> String, work: impl FnOnce(&mut Self)) {
        if !self.isolates_panics {
            return work(self);
        }
        let (action_count, wait_count) = (self.actions.len(), self.waits.len());
        if let Err(message) = panics::catch(|| work(self)) {
            self.truncate_actions(action_count);
            self.waits.truncate(wait_count);
            self.failures.push((subject(), message));
        }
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
    fill_plan(state, now, Plan::default())
}

/// Like [`plan`], but a panic affects only the environment or the database that was being planned.
#[must_use]
pub fn plan_isolated(state: &ClusterState, now: Millis) -> Plan {
    fill_plan(state, now, Plan { isolates_panics: true, ..Plan::default() })
}

fn fill_plan(state: &ClusterState, now: Millis, mut plan: Plan) -> Plan {
    let now = now.max(state.clock);
    let active_envs = state.active_environments();
    for (id, scope) in active_envs.environments() {
        let Some(environment) = state.environments.get(id) else { continue };
        plan.environment_start = plan.actions.len();
        let subject = || display_name(state, Some(environment));
        plan.add_part(subject, |plan| match scope {
            PlanScope::Full => plan_environment(state, environment, now, plan),
            PlanScope::TimersOnly => plan_expiry(state, environment, now, plan),
        });
    }
    databases::plan_databases(state, now, &mut plan);
    plan.add_part(|| "alerts".to_owned(), |plan| alerts::plan_alerts(state, now, plan));
    plan.add_part(|| "the list of waits".to_owned(), |plan| waits::plan_records(state, now, plan));
    if cfg!(debug_assertions) {
        for environment in state.environments.values() {
            let mut full_plan = Plan::default();
            let mut incremental_plan = Plan::default();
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
    Plan { actions: plan.actions, wake_at: plan.wake_at, failures: plan.failures, ..Plan::default() }
}

fn plan_environment(state: &ClusterState, environment: &Environment, now: Millis, plan: &mut Plan) {
    plan.start_count = 0;
    if matches!(environment.status, EnvironmentStatus::Removing { .. })
        && !state.instances_in(environment.id).any(|i| i.occupies_node())
    {
        let delete_action = || Action::DeleteEnvironment { environment: environment.id };
        plan.actions.push(previews::start_cleanup(state, environment).unwrap_or_else(delete_action));
        return;
    }
    plan_expiry(state, environment, now, plan);
    stop_finished_instances(state, environment, now, plan);
    if let Some(queued) = state.queued_deployment(environment.id).filter(|d| d.awaits_requests())
        && plan.check_due(now, queued.created_at.saturating_add(REQUEST_TIMEOUT))
    {
        plan.actions.push(Action::End { deployment: queued.id, phase: Phase::Cancelled });
    }
    waits::add_waits(state, environment, now, plan);
    if crate::volumes::is_held(state, environment.id) {
        return volumes::stop_instances(state, environment, plan);
    }
    watch::plan_excuse(state, environment, now, plan);
    let decisions = probation::plan_probation(state, environment, now, plan);
    let changes_target = decisions.iter().any(|action| matches!(action, Action::Retarget { .. }));
    plan.actions.extend(decisions);
    if changes_target {
        return;
    }
    jobs::plan_runs(state, environment, now, plan);
    if let Some(deployment) = state.active_deployment(environment.id) {
        if !takeover::plan_takeover(state, environment, deployment, now, plan) {
            advance_deployment(state, environment, deployment, now, plan);
        }
    } else if let Some(queued) =
        state.queued_deployment(environment.id).filter(|d| takeover::may_begin(state, d))
    {
        plan.actions.push(Action::Begin { deployment: queued.id });
    } else {
        maintain_current_release(state, environment, None, now, plan);
        rebalance::plan_move(state, environment, now, plan);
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

/// Stops instances that have drained, reached their drain timeout, or exited, and release commands that have
/// outlasted their deployment.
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
        let has_ended = |id| state.deployments.get(&id).is_none_or(|d| d.phase.is_terminal());
        if instance.process == RELEASE_PROCESS
            && instance.is_active()
            && instance.deployment.is_some_and(has_ended)
        {
            plan.actions.push(Action::Stop { instance: instance.id, reason: Some(Reason::CommandAbandoned) });
        } else if reason.is_some() {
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
        if environment.probation.is_some() && goal.leaving_instances(state).next().is_some() {
            goal.restore(state);
        }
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

/// Plans the next actions of an environment's active deployment.
fn advance_deployment(
    state: &ClusterState,
    environment: &Environment,
    deployment: &Deployment,
    now: Millis,
    plan: &mut Plan,
) {
    if deployment.phase == Phase::Reverting {
        return revert(state, environment, deployment, now, plan);
    }
    if let Some(cause) =
        rollback::rollback_cause(state, deployment, now).filter(|_| !deployment.is_irreversible())
    {
        plan.actions.extend(target::leave_deployment(state, environment, deployment, cause));
        return;
    }
    if let Some(update_at) = deployment.evidence.next_update_at() {
        plan.check_due(now, update_at);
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
        let has_watch_ended = watch::plan_end(state, environment, deployment, now, plan);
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
    smoke_test::plan_start(state, deployment, plan);
    let mut is_complete = deployment.paused_by.is_none();
    let leading_processes = leading_processes(state, deployment);
    for process in process_names(state, environment, Some(deployment.to)) {
        if !leading_processes.is_empty() && !leading_processes.contains(&process.as_str()) {
            // Keep the previous release at full capacity as long as traffic might shift back to it.
            let goal = Goal::at_full_scale(state, environment, &process, deployment.from, None);
            converge(state, &goal, now, plan);
            is_complete = false;
            continue;
        }
        is_complete &= steps::plan_step(state, environment, deployment, &process, now, plan);
    }
    if is_complete {
        plan.actions.push(Action::Watch { deployment: deployment.id });
    }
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
    let command = deployment
        .command_or_rehearsal()
        .and_then(|id| state.instances.get(&id))
        .filter(|i| i.occupies_node());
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
        goal.restore(state);
        is_complete &= converge(state, &goal, now, plan);
    }
    // If the deployment never replaced an instance, end it as soon as its own instances are gone. Do not wait
    // for repairs of the previous release.
    let is_gone =
        !state.instances_in(environment.id).any(|i| i.release == deployment.to && i.occupies_node());
    let has_failed_too = environment.probation.as_ref().is_some_and(|probation| probation.cause.is_some());
    let phase = match is_complete || is_gone && deployment.progress.is_empty() {
        true => takeover::phase_after_revert(deployment),
        false if is_gone && has_failed_too => Phase::Failed,
        false if plan.check_due(now, rollback::deadline(state, deployment).unwrap_or(now)) => Phase::Failed,
        false => return,
    };
    if receipt::collect(state, deployment, now, plan) {
        plan.actions.push(Action::End { deployment: deployment.id, phase });
    }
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

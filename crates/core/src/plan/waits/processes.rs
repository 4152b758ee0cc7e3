//! Explains why a process has not reached its goal.

use super::{OVERDUE, wait};
use crate::model::{
    ClusterState, DesiredState, Environment, Instance, InstanceGroup, Millis, ObservedState, Release,
    ReleaseId, Verdict, WaitSubject,
};
use crate::nodes::assignment::instance_grace_period;
use crate::nodes::eligibility::{Purpose, Requirements, Unfit};
use crate::nodes::outage;
use crate::plan::Plan;
use crate::plan::goal::{Goal, Stage};
use crate::plan::rollback;
use crate::rollout::smoke_test;
use crate::routing::acknowledged::lagging_nodes;
use crate::waits::{Wait, WayOut};

/// How long the instances of a rolled-back release may take to drain and stop before the wait counts as a
/// problem.
const BAD_RELEASE_LIMIT: Millis = 60_000;

/// The reason why a missing instance was not started. There is no variant for an instance that only waits for
/// another instance to start or stop.
#[derive(Clone, Copy, Debug)]
pub(in crate::plan) enum StartBlocker {
    /// Earlier attempts to start the instance have failed. The value is the time of the next attempt.
    Retry(Millis),
    NoNode(ReleaseId),
    /// An instance of an exclusive process may still be running on a lost node. The value is the time by
    /// which it will have stopped. It is `None` for an instance with volumes, which does not stop by itself.
    LostInstance(Option<Millis>),
}

pub(in crate::plan) fn add_wait(
    state: &ClusterState,
    goal: &Goal<'_>,
    blocker: Option<StartBlocker>,
    now: Millis,
    plan: &mut Plan,
) {
    let (environment, id) = (goal.environment, goal.environment.id);
    let subject = WaitSubject::Process(id, goal.process.to_owned());
    let all = || state.instances_of(id, goal.process).filter(|i| i.desired != DesiredState::Gone);
    let present = || all().filter(|i| i.occupies_node() && Some(i.release) != goal.upcoming_release);
    let failure =
        || state.instances_of(id, goal.process).filter_map(|i| outage::describe_failure(state, i)).last();
    let healthy_instance =
        || format!("a healthy instance: {}", failure().as_deref().unwrap_or("the last one failed"));
    let is_unhealthy = present().any(Instance::is_unhealthy);
    let starting = present().find(|i| i.is_active() && i.observed < ObservedState::Ready);
    let mut found = match (blocker, starting, present().find(|i| !i.is_active())) {
        (Some(StartBlocker::NoNode(release)), ..) => {
            no_node(state, subject, environment, state.releases.get(&release))
        }
        (Some(StartBlocker::Retry(at)), ..) => {
            wait(subject, healthy_instance(), (Some(at), "another instance starts"), WayOut::ShowLogs(id))
        }
        (Some(StartBlocker::LostInstance(until)), ..) => {
            let outcome =
                if until.is_some() { "its replacement starts" } else { "only its node has the volumes" };
            wait(subject, "its instance on a lost node to stop", (until, outcome), WayOut::Doctor)
        }
        (None, Some(instance), _) => for_start(state, subject, goal, instance),
        (None, None, Some(instance)) => for_exit(state, subject, instance),
        (None, None, None) if is_unhealthy => {
            wait(subject, healthy_instance(), (None, "the health checks continue"), WayOut::ShowLogs(id))
        }
        (None, None, None) => for_smoke_test(state, &subject, goal)
            .unwrap_or_else(|| for_edges(state, subject, goal, now, plan)),
    };
    let available_count = all().filter(|i| outage::is_available(state, i)).count();
    let is_short = available_count < goal.min_serving(goal.limits) as usize;
    let is_repair = |i: &Instance| i.decisions.started.as_ref().is_some_and(|d| d.reason.is_repair());
    let is_bad = |i: &&Instance| !goal.is_target(i) && state.verdict(i.release).is_bad();
    let since = state.waits.get(&found.subject).map(|record| record.since);
    let is_late = |since: Millis| plan.check_due(now, since.saturating_add(BAD_RELEASE_LIMIT));
    found.is_problem |= blocker.is_some()
        || is_unhealthy
        || present().any(|i| i.is_active() && i.admitted.is_none() && is_repair(i))
            && (is_short || !goal.under_analysis)
        || present().filter(is_bad).any(|i| i.is_active() && state.verdict(i.release) != Verdict::Rejected)
        || present().any(|i| is_bad(&i)) && since.is_some_and(is_late);
    plan.waits.push(found);
}

fn for_start(state: &ClusterState, subject: WaitSubject, goal: &Goal<'_>, instance: &Instance) -> Wait {
    let timeout = state.releases.get(&instance.release).map_or(0, |r| r.spec.deploy.deadline);
    let last_check = instance.last_check.as_ref().map(|check| format!(" ({check})")).unwrap_or_default();
    let step = if instance.observed == ObservedState::Pending { "start" } else { "become healthy" };
    let (outcome, way_out) = match goal.stage {
        Stage::Step { deployment, .. } if goal.is_target(instance) => {
            ("the deployment fails", WayOut::Cancel(deployment))
        }
        Stage::Steady | Stage::Step { .. } | Stage::AfterSteps { .. } | Stage::Rollback { .. } => {
            (OVERDUE, WayOut::Explain(instance.id))
        }
    };
    let deadline = Some(instance.created_at.saturating_add(timeout));
    wait(subject, format!("{} to {step}{last_check}", name(state, instance)), (deadline, outcome), way_out)
}

fn for_smoke_test(state: &ClusterState, subject: &WaitSubject, goal: &Goal<'_>) -> Option<Wait> {
    let deployment = state.active_deployment(goal.environment.id)?;
    smoke_test::pending(state, deployment).filter(|(process, _)| *process == goal.process)?;
    let blocker = smoke_test::running(state, deployment).map_or_else(
        || "the smoke test to start".to_owned(),
        |(instance, _)| format!("the smoke test of {}", name(state, instance)),
    );
    let expiry = (rollback::deadline(state, deployment), "the deployment fails");
    Some(wait(subject.clone(), blocker, expiry, WayOut::Cancel(deployment.id)))
}

/// Returns the wait for an instance that is draining or stopping.
pub(super) fn for_exit(state: &ClusterState, subject: WaitSubject, instance: &Instance) -> Wait {
    let (name, way_out) = (name(state, instance), WayOut::Explain(instance.id));
    if instance.desired == DesiredState::Drain {
        let expiry = (instance.drain_deadline, "its remaining requests are aborted");
        return wait(subject, format!("{name} to finish its requests"), expiry, way_out);
    }
    let grace = instance_grace_period(state, instance);
    let deadline = instance.stopped_at.zip(grace).map(|(at, grace)| at.saturating_add(grace));
    wait(subject, format!("{name} to exit"), (deadline, "it is killed after its grace period"), way_out)
}

fn for_edges(
    state: &ClusterState,
    subject: WaitSubject,
    goal: &Goal<'_>,
    now: Millis,
    plan: &mut Plan,
) -> Wait {
    let lagging: Vec<_> = lagging_nodes(state).into_iter().map(|id| state.node_name(id)).collect();
    let blocked_route = state
        .active_deployment(goal.environment.id)
        .and_then(|d| rollback::blocked_route(state, d, goal.process));
    let blocker = match &blocked_route {
        Some(reason) => reason.clone(),
        None if lagging.is_empty() => "the leader's next decision".to_owned(),
        None => format!("the edges of {} to apply the new routes", lagging.join(", ")),
    };
    // Count the deadline from the newest instance's creation, or from the start of the wait if that is later.
    // If this plan has actions for the environment, count from now, because the environment is making
    // progress.
    let newest_start = state
        .instances
        .in_group(InstanceGroup::Present(goal.environment.id))
        .next_back()
        .map(|i| i.created_at);
    let since = newest_start.max(state.waits.get(&subject).map(|record| record.since));
    let since = since.filter(|_| plan.actions.len() == plan.environment_start).unwrap_or(now);
    let deadline = state.release(goal.release).map(|r| since.saturating_add(r.spec.deploy.deadline));
    let found = wait(subject, blocker, (deadline, OVERDUE), WayOut::Doctor);
    Wait { is_problem: blocked_route.is_some(), ..found }
}

/// Builds the wait for a release that no node can run. Its text lists why the nodes are unsuitable.
pub(super) fn no_node(
    state: &ClusterState,
    subject: WaitSubject,
    environment: &Environment,
    release: Option<&Release>,
) -> Wait {
    let requirements =
        release.map_or(Requirements::CONTAINER, |release| Requirements::of_release(state, release));
    let has_volumes = release.is_some_and(|release| !release.spec.volumes.is_empty());
    let volume_node = environment.volume_node.filter(|_| has_volumes);
    let nodes = || state.nodes.values().filter(|node| volume_node.is_none_or(|id| id == node.id));
    let reasons = nodes().filter_map(|n| {
        Some(format!("{} {}", n.name, requirements.check(n, Purpose::Start).err()?.describe()))
    });
    let reasons = reasons.take(5).collect::<Vec<_>>().join(", ");
    let cordoned = nodes().find(|n| {
        requirements.check(n, Purpose::Start) == Err(Unfit::Cordoned) && requirements.fits(n, Purpose::Pinned)
    });
    let (blocker, way_out) = match outage::lost_volumes_message(state, environment).filter(|_| has_volumes) {
        Some(reason) => (format!("an operator's decision: {reason}"), WayOut::ShowVolumes(environment.id)),
        None => {
            let wanted =
                if volume_node.is_some() { "the node with the volumes" } else { "a node that can run it" };
            (
                format!("{wanted}: {reasons}"),
                cordoned.map_or(WayOut::Doctor, |node| WayOut::Uncordon(node.id)),
            )
        }
    };
    Wait {
        is_problem: true,
        ..wait(subject, blocker, (None, "it starts as soon as a node can run it"), way_out)
    }
}

fn name(state: &ClusterState, instance: &Instance) -> String {
    format!("{} ({}) on {}", instance.id, instance.release, state.node_name(instance.node))
}

//! Starts the instances that are missing from a goal, or records why they cannot start.

use super::evict::{self, should_evict};
use super::goal::{Goal, LOST_NODE_STOP_MARGIN};
use super::placement::TopologySpread;
use super::waits::processes::StartBlocker;
use super::{Plan, overlap, placement, reason};
use crate::backoff;
use crate::command::Action;
use crate::model::{ClusterState, DesiredState, Instance, Millis, ObservedState, Reason, ReleaseId};
use crate::nodes::assignment::instance_grace_period;

/// Extra time that an instance gets after its start period to become healthy, before it is replaced. The time
/// doubles with each failure, so that a slow application eventually starts.
const INITIAL_EXTRA_TIME: Millis = 5_000;
const MAX_EXTRA_TIME: Millis = 300_000;
/// Maximum number of instances that one plan starts for an environment, so that a large environment does not
/// delay the others. The next plan follows at once and starts more.
const MAX_STARTS: usize = 100;

pub(super) fn start_missing_instances(
    state: &ClusterState,
    goal: &Goal<'_>,
    present_instances: &[&Instance],
    active_instances: &[&Instance],
    now: Millis,
    plan: &mut Plan,
) -> Option<StartBlocker> {
    if goal.limits.no_overlap && present_instances.iter().any(|i| !goal.is_target(i)) {
        return None;
    }
    let lost_instances = possibly_running(state, goal, now, plan);
    let budget_with = |present: &[&Instance]| {
        start_budget(state, goal, present, active_instances).saturating_sub(lost_instances.len())
    };
    let draining = overlap::slowly_draining(state, goal, present_instances, now, plan);
    let mut budget = budget_with(present_instances);
    let mut extra_budget = 0;
    if !draining.is_empty() {
        let others: Vec<_> = present_instances
            .iter()
            .copied()
            .filter(|i| draining.iter().all(|other| other.id != i.id))
            .collect();
        extra_budget = budget_with(&others).saturating_sub(budget);
    }
    let mut blocker = None;
    for (release, count) in missing_counts(state, goal, active_instances) {
        let Some(release) = release.filter(|_| count > 0) else { continue };
        let retry_at = retry_time(goal, release);
        if !plan.check_due(now, retry_at) {
            blocker = Some(StartBlocker::Retry(retry_at));
            continue;
        }
        let Some(record) = state.releases.get(&release) else {
            blocker = Some(StartBlocker::NoNode(release));
            continue;
        };
        let actions = plan.environment_actions();
        let mut spread = TopologySpread::new(state, goal.environment, goal.process, record, actions);
        let predecessors = reason::predecessors_by_slot(state, goal, release);
        let slots = placement::free_slots(state, goal, release, plan);
        for slot in slots.take(count.min(MAX_STARTS - plan.start_count)) {
            let best = placement::best_node(state, goal.environment, goal.process, record, &spread, plan);
            let Some(node) = best.map(|(node, _)| node.id) else {
                blocker = Some(StartBlocker::NoNode(release));
                break;
            };
            if budget > 0 {
                budget -= 1;
            } else if extra_budget > 0 && overlap::fits(state, goal, (release, node), &draining, plan) {
                extra_budget -= 1;
            } else {
                let lost = lost_instances.first().map(|until| StartBlocker::LostInstance(*until));
                return lost.or_else(|| give_up_attempt(goal, present_instances, now, plan));
            }
            plan.start_count += 1;
            spread.add(node, true);
            plan.actions.push(Action::Start {
                environment: goal.environment.id,
                deployment: goal.deployment,
                release,
                process: goal.process.to_owned(),
                slot,
                node,
                reason: Some(reason::start_reason(state, goal, release, predecessors.get(&slot).copied())),
            });
        }
    }
    blocker
}

/// Returns pairs of a release and its number of missing instances, the most urgent first.
fn missing_counts(
    state: &ClusterState,
    goal: &Goal<'_>,
    active_instances: &[&Instance],
) -> [(Option<ReleaseId>, usize); 3] {
    let old_instances = || active_instances.iter().filter(|i| !goal.is_target(i));
    // If the old release is failing, start the new release's instances first. The old release's missing
    // instances are then restored only while the rollout is holding at a step.
    let is_failing = goal.refill_release.is_some_and(|id| {
        state.verdict(id).is_bad()
            || goal.environment.failures_of(id, goal.process).is_some_and(|f| f.count > 1)
    });
    let refill_count = (goal.refill_count as usize).saturating_sub(old_instances().count());
    let staying_count =
        old_instances().filter(|i| !should_evict(state, i) && !goal.should_replace(state, i)).count();
    let urgent_count = if is_failing { 0 } else { refill_count };
    let later_count = if goal.is_holding {
        (goal.refill_count as usize).saturating_sub(staying_count + urgent_count)
    } else {
        0
    };
    // Do not replace an unhealthy instance that the current rollout has started, because it must count as a
    // failure of the release. An `excused` instance is replaced, since its failure is not blamed on the
    // release.
    let needs_replacement =
        |i: &Instance| i.is_unhealthy() && (goal.is_steady() || i.excused || i.deployment != goal.deployment);
    let is_kept = |i: &Instance| goal.is_target(i) && !needs_replacement(i) && !should_evict(state, i);
    let missing_count =
        (goal.ready_count as usize).saturating_sub(active_instances.iter().filter(|i| is_kept(i)).count());
    [(goal.refill_release, urgent_count), (goal.release, missing_count), (goal.refill_release, later_count)]
}

/// Returns how many more instances may start without exceeding the limit on running instances. Draining and
/// stopping instances normally count towards that limit. They are ignored when too few instances are healthy,
/// so that they do not delay a repair.
fn start_budget(
    state: &ClusterState,
    goal: &Goal<'_>,
    present_instances: &[&Instance],
    active_instances: &[&Instance],
) -> usize {
    let may_overlap = !goal.stops_first && !goal.limits.no_overlap;
    let healthy_count = active_instances.iter().filter(|i| !i.is_unhealthy()).count();
    let shortage =
        if may_overlap { (goal.min_serving(goal.limits) as usize).saturating_sub(healthy_count) } else { 0 };
    let counted =
        || present_instances.iter().filter(|i| !goal.is_restoring || goal.is_target(i) && i.is_active());
    // Once the new release serves, treat unhealthy old instances like draining ones, because they are about
    // to be replaced.
    let has_served = active_instances.iter().any(|i| goal.is_target(i) && i.is_serving());
    let is_leaving = |i: &Instance| !i.is_active() || has_served && !goal.is_target(i) && i.is_unhealthy();
    let leaving_count = counted().filter(|i| is_leaving(i)).count();
    let replaces_old = may_overlap
        && goal.is_holding
        && active_instances.iter().any(|i| !goal.is_target(i) && goal.should_replace(state, i));
    let limit = evict::max_running(state, goal, active_instances) as usize + usize::from(replaces_old);
    let repairs = limit.saturating_sub(counted().count() - leaving_count).min(shortage);
    limit.saturating_sub(counted().count()).max(repairs)
}

fn retry_time(goal: &Goal<'_>, release: ReleaseId) -> Millis {
    match goal.environment.failures_of(release, goal.process) {
        Some(failures) => failures.retry_at,
        None if goal.under_analysis && Some(release) == goal.release => 0,
        None => goal.environment.backoff_until,
    }
}

/// Stops the newest instance that never became healthy, to make room for a new start attempt. Older unhealthy
/// instances keep running, in case they are only slow to start.
fn give_up_attempt(
    goal: &Goal<'_>,
    present_instances: &[&Instance],
    now: Millis,
    plan: &mut Plan,
) -> Option<StartBlocker> {
    let attempts = || present_instances.iter().filter(|i| i.admitted.is_none());
    let failed = attempts().rfind(|i| i.is_unhealthy()).filter(|_| attempts().all(|i| i.is_unhealthy()))?;
    let actions = plan.environment_actions();
    if actions.iter().any(|action| matches!(action, Action::Stop { instance, .. } if *instance == failed.id))
    {
        return None;
    }
    let at = match goal.environment.failures_of(failed.release, goal.process) {
        Some(failures) => {
            let doublings = failures.failed_starts.values().sum::<u32>().saturating_sub(1);
            failures.last_at.saturating_add(backoff::delay(INITIAL_EXTRA_TIME, MAX_EXTRA_TIME, doublings))
        }
        // The backoff was reset, so retry at once.
        None if goal.environment.crashes == 0 => now,
        None => failed.created_at.saturating_add(MAX_EXTRA_TIME),
    };
    if plan.check_due(now, at) {
        let reason = Some(Reason::Unhealthy { instance: failed.id });
        plan.actions.push(Action::Stop { instance: failed.id, reason });
    }
    Some(StartBlocker::Retry(at))
}

/// Finds the instances of an exclusive process that may still be running on lost nodes, and returns the time
/// by which each will have stopped. The time is `None` for an instance with volumes, because such an instance
/// keeps running after its node's lease expires.
fn possibly_running(
    state: &ClusterState,
    goal: &Goal<'_>,
    now: Millis,
    plan: &mut Plan,
) -> Vec<Option<Millis>> {
    let Some(stop_delay) = goal.exclusive_stop_delay else { return Vec::new() };
    state
        .instances_of(goal.environment.id, goal.process)
        .filter(|i| i.lost && i.desired != DesiredState::Gone && i.observed < ObservedState::Exited)
        .map(|i| {
            // Use the lost instance's own grace period if it is longer than that of its replacement.
            let grace = instance_grace_period(state, i);
            let stop_delay = stop_delay.max(grace.unwrap_or(0).saturating_add(LOST_NODE_STOP_MARGIN));
            (!crate::volumes::has_mounts(state, i))
                .then(|| i.lost_at.unwrap_or(now).saturating_add(stop_delay))
        })
        .filter(|until| until.is_none_or(|until| !plan.check_due(now, until)))
        .collect()
}

//! Moves one process of an environment towards a goal, while keeping the number of serving and running
//! instances within limits.
//!
//! Rollout, rollback, scaling and repair all call [`converge`] with different goals.

use std::cell::LazyCell;
use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::evict::{self, Remaining, should_evict};
use super::goal::Goal;
use super::{Plan, count_serving_target, reason, serving_instances, starts, waits};
use crate::command::Action;
use crate::model::{ClusterState, DesiredState, Instance, Millis, NodeId, ObservedState};
use crate::nodes::reach;
use crate::rollout::{ranking, smoke_test};
use crate::sort;

/// Plans the actions that are possible now. Returns true if the goal is reached. If it is not, records what
/// the process is waiting for.
pub(super) fn converge(state: &ClusterState, goal: &Goal<'_>, now: Millis, plan: &mut Plan) -> bool {
    let may_overlap = !goal.stops_first && !goal.limits.no_overlap;
    let instances = state.instances_of(goal.environment.id, goal.process);
    let present_instances: Vec<&Instance> =
        instances.filter(|i| i.occupies_node() && !(may_overlap && is_stuck_stopping(state, i))).collect();
    let is_managed = |i: &&Instance| i.is_active() && Some(i.release) != goal.upcoming_release;
    let active_instances: Vec<&Instance> = present_instances.iter().copied().filter(is_managed).collect();

    for instance in &active_instances {
        let is_desired = goal.is_target(instance) || Some(instance.release) == goal.refill_release;
        if instance.observed == ObservedState::Ready
            && instance.admitted.is_none()
            && is_desired
            && smoke_test::awaited_by(state, instance).is_none()
        {
            plan.actions.push(Action::Admit { instance: instance.id });
        }
    }
    drain_surplus(state, goal, &active_instances, plan);
    let blocker =
        starts::start_missing_instances(state, goal, &present_instances, &active_instances, now, plan);

    let serving_count = count_serving_target(state, goal);
    let target_count = active_instances.iter().filter(|i| goal.is_target(i)).count();
    let old_count = active_instances.len() - target_count;
    let terminating_count = present_instances.len() - active_instances.len();
    let is_reached = serving_count >= goal.ready_count as usize
        && target_count == serving_count
        && old_count <= goal.keep_old as usize
        && terminating_count == 0;
    let is_pending = |i: &&Instance| !i.is_serving() && Some(i.release) != goal.upcoming_release;
    if blocker.is_some()
        || present_instances.iter().any(is_pending)
        || !is_reached && goal.upcoming_release.is_none()
    {
        waits::processes::add_wait(state, goal, blocker, now, plan);
    }
    is_reached
}

/// Whether an instance should stop but may be slow to do so, because its node is degraded or unreachable. The
/// planner does not wait for such an instance unless instances must not overlap.
pub(super) fn is_stuck_stopping(state: &ClusterState, instance: &Instance) -> bool {
    instance.desired == DesiredState::Stop
        && state
            .nodes
            .get(&instance.node)
            .is_some_and(|node| node.facts.problem.is_some() || node.unreachable)
}

/// Drains surplus instances, as long as enough others keep serving.
fn drain_surplus(state: &ClusterState, goal: &Goal<'_>, active_instances: &[&Instance], plan: &mut Plan) {
    let min_serving = goal.min_serving(goal.limits) as usize;
    let mut serving_ids: Vec<_> = serving_instances(state, goal).map(|i| i.id).collect();
    let (target_instances, mut old_instances): (Vec<&Instance>, Vec<&Instance>) =
        active_instances.iter().partition(|i| goal.is_target(i));
    let excess_reason = LazyCell::new(|| reason::excess_reason(state, active_instances));

    // Old-release instances that never served can stop immediately, unless they were started to keep the
    // previous release at full capacity.
    let never_admitted = |i: &&Instance| i.admitted.is_none() && Some(i.release) != goal.refill_release;
    for instance in old_instances.iter().filter(|i| never_admitted(i)) {
        let stop_reason = Some(reason::surplus_reason(state, goal, instance, &excess_reason));
        plan.actions.push(Action::Stop { instance: instance.id, reason: stop_reason });
    }
    old_instances.retain(|i| !never_admitted(i));

    let mut surplus_instances = Vec::new();
    let excess_count = old_instances.len().saturating_sub(goal.keep_old as usize);
    let mut old_instances = in_removal_order(state, goal, old_instances);
    sort::by_key(&mut old_instances, |i| {
        !(i.is_unhealthy() || goal.is_holding && goal.should_replace(state, i))
    });
    surplus_instances.extend(old_instances.drain(..excess_count));
    // Instances that are being evicted from their node are handled separately.
    let (evicted_instances, target_instances): (Vec<&Instance>, Vec<&Instance>) =
        target_instances.into_iter().partition(|i| should_evict(state, i));
    let (mut unhealthy, healthy): (Vec<&Instance>, Vec<&Instance>) =
        target_instances.into_iter().partition(|i| i.observed == ObservedState::Unready);
    let desired_count = goal.desired as usize;
    let ready_count = healthy.iter().filter(|i| i.observed == ObservedState::Ready).count();
    // Without surge, an unhealthy instance must stop before its replacement starts. With surge, the
    // replacement becomes ready first.
    if goal.limits.surge == 0 && goal.is_steady() {
        surplus_instances.extend(unhealthy);
    } else {
        // Remove one unhealthy instance for each replacement that is ready, to make room for the next
        // replacement. Keep instances that never became healthy until enough others are ready, because they
        // may only be slow to start.
        unhealthy.retain(|i| i.admitted.is_some() || ready_count >= desired_count);
        let spare_count = (ready_count + unhealthy.len()).saturating_sub(desired_count);
        surplus_instances.extend(in_removal_order(state, goal, unhealthy).into_iter().take(spare_count));
    }
    let excess_count = healthy.len().saturating_sub(desired_count);
    surplus_instances.extend(in_removal_order(state, goal, healthy).into_iter().take(excess_count));

    let is_joining = active_instances.iter().any(|i| i.observed == ObservedState::Ready);
    let mut routed_count = active_instances.iter().filter(|i| i.admitted.is_some()).count();
    for instance in surplus_instances {
        let stop_reason = Some(reason::surplus_reason(state, goal, instance, &excess_reason));
        if instance.admitted.is_none() {
            plan.actions.push(Action::Stop { instance: instance.id, reason: stop_reason });
            continue;
        }
        let is_serving = serving_ids.contains(&instance.id);
        let remaining_count = serving_ids.len() - usize::from(is_serving);
        // If at least one instance is required, never drain the last one, even if it is unhealthy.
        let can_drain = if is_serving {
            let is_replaced =
                || remaining_count > 0 && reach::dependent_edge(state, instance, &serving_ids).is_none();
            remaining_count >= min_serving && (goal.limits.allow_zero || goal.desired == 0 || is_replaced())
        } else {
            // Drain an instance that is not serving only if enough other instances are routed. The instance
            // may recover when a failed dependency works again.
            min_serving == 0
                || routed_count > min_serving
                    && (remaining_count > 0 || instance.is_unhealthy() && !is_joining)
        };
        if can_drain {
            routed_count -= 1;
            serving_ids.retain(|id| *id != instance.id);
            plan.actions.push(Action::Drain { instance: instance.id, reason: stop_reason });
        }
    }
    let mut remaining = Remaining { serving_ids, routed_count };
    evict::evict(state, goal, &evicted_instances, goal.ready_count, &mut remaining, plan);
    old_instances.retain(|i| goal.is_holding && should_evict(state, i));
    evict::evict(state, goal, &old_instances, goal.keep_old, &mut remaining, plan);
}

/// Sorts a process's instances in removal order. Evicted instances come first, then those that never served,
/// those of the worst release, unhealthy ones, and those on the node with the most instances of the process.
/// In a tie, the highest slot number comes first.
fn in_removal_order<'a>(
    state: &ClusterState,
    goal: &Goal<'_>,
    mut instances: Vec<&'a Instance>,
) -> Vec<&'a Instance> {
    let Some(first) = instances.first() else { return instances };
    let mut count_by_node = BTreeMap::<NodeId, usize>::new();
    for other in state.instances_of(first.environment, &first.process).filter(|i| i.is_active()) {
        *count_by_node.entry(other.node).or_default() += 1;
    }
    sort::by_key(&mut instances, |i| {
        let rank = Reverse(ranking::rank(state, goal.environment, i.release));
        let is_healthy = i.admitted.is_none() || i.observed != ObservedState::Unready;
        let load = Reverse(count_by_node.get(&i.node));
        (!should_evict(state, i), i.admitted.is_some(), rank, is_healthy, load, Reverse(i.slot), i.id)
    });
    instances
}

//! Evicts instances from nodes that are draining, degraded or being rebalanced. Also replaces instances that
//! must reconnect to a database. Replacements respect the process's surge and unavailability limits. For a
//! stop-first process, the old instance stops before the new one starts.

use super::goal::Goal;
use super::{Plan, placement};
use crate::command::Action;
use crate::model::{ClusterState, Instance, InstanceId, ObservedState, Reason};
use crate::nodes::reach;
use crate::rollout::strategy::Limits;

/// The instances of a process that will still be in the routing tables after the drains planned so far.
pub(super) struct Remaining {
    pub(super) serving_ids: Vec<InstanceId>,
    /// Number of routed instances, including unhealthy ones.
    pub(super) routed_count: usize,
}

pub(super) fn should_evict(state: &ClusterState, instance: &Instance) -> bool {
    reason(state, instance).is_some()
}

/// Returns why an instance should be replaced by another of its release.
pub(super) fn reason(state: &ClusterState, instance: &Instance) -> Option<Reason> {
    reason_to_move(state, instance).or_else(|| {
        if !instance.must_reconnect || !state.can_start(instance.release) {
            return None;
        }
        let environment = state.environments.get(&instance.environment)?;
        let release = state.releases.get(&instance.release)?;
        placement::candidate_nodes(state, environment, release).next().map(|_| Reason::Reconnect)
    })
}

/// Returns why an instance should move off its node. Returns `None` if no other node can run the instance,
/// which then keeps serving on its current node.
fn reason_to_move(state: &ClusterState, instance: &Instance) -> Option<Reason> {
    let current_node = state.nodes.get(&instance.node)?;
    let cannot_start = current_node.facts.problem.is_some() && instance.observed == ObservedState::Pending;
    let (id, node) = (instance.id, instance.node);
    let reason = if current_node.draining {
        Reason::NodeDrained { instance: id, node }
    } else if cannot_start || reach::is_on_unreachable_node(state, instance) {
        Reason::NodeDegraded { instance: id, node }
    } else if instance.rebalanced {
        Reason::Rebalanced { instance: id, node }
    } else {
        return None;
    };
    let environment = state
        .environments
        .get(&instance.environment)
        .filter(|e| crate::databases::pool_node(state, e.id).is_none())?;
    // An instance with volumes leaves its node only with them.
    let release = state.releases.get(&instance.release).filter(|release| release.spec.volumes.is_empty())?;
    let mut candidates = placement::candidate_nodes(state, environment, release);
    candidates.any(|other| current_node.draining || other.id != node && !other.unreachable).then_some(reason)
}

/// Returns the limits that apply during eviction. The replacement may start before the old instance stops:
/// `no_overlap` only separates different releases. This does not apply if the goal has volumes or sets
/// `stops_first`.
fn limits(goal: &Goal<'_>) -> Limits {
    if goal.limits.no_overlap && !goal.stops_first && !goal.has_volumes {
        return Limits { surge: 1, unavailable: 0, allow_zero: false, no_overlap: true };
    }
    goal.limits
}

/// Returns how many of a release's `target_count` instances must keep serving during a move.
fn min_serving(limits: Limits, target_count: u32) -> u32 {
    let min_count = target_count.saturating_sub(limits.unavailable);
    // Never drain the last instance before its replacement is serving.
    if limits.allow_zero { min_count } else { min_count.max(target_count.min(1)) }
}

/// Returns the maximum number of instances that may run at once. If a rollout step is already at its limit,
/// the maximum is raised so that an evicted instance can be replaced.
pub(super) fn max_running(state: &ClusterState, goal: &Goal<'_>, active_instances: &[&Instance]) -> u32 {
    let limits = limits(goal);
    let mut max_count = goal.max_instances;
    for (target_count, is_target_release) in [(goal.ready_count, true), (goal.keep_old, false)] {
        if target_count > 0
            && active_instances
                .iter()
                .any(|i| goal.is_target(i) == is_target_release && should_evict(state, i))
        {
            let needs_surge = !limits.allow_zero && min_serving(limits, target_count) == target_count;
            let surge = limits.surge.max(u32::from(needs_surge));
            max_count = max_count.max(goal.ready_count.saturating_add(goal.keep_old).saturating_add(surge));
        }
    }
    max_count
}

/// Drains the `evicted` instances that are no longer needed. The instances must all belong to one group:
/// either the target release or the old releases. `target_count` is the number of instances in that group
/// that should serve.
pub(super) fn evict(
    state: &ClusterState,
    goal: &Goal<'_>,
    evicted: &[&Instance],
    target_count: u32,
    Remaining { serving_ids, routed_count }: &mut Remaining,
    plan: &mut Plan,
) {
    let limits = limits(goal);
    let min_total = goal.min_serving(limits) as usize;
    let Some(is_target_release) = evicted.first().map(|i| goal.is_target(i)) else { return };
    let in_group =
        |id: &InstanceId| state.instances.get(id).is_some_and(|i| goal.is_target(i) == is_target_release);
    let mut serving_in_group = serving_ids.iter().filter(|id| in_group(id)).count();
    for instance in evicted {
        let evict_reason = reason(state, instance);
        match (instance.admitted, instance.observed) {
            // The instance is about to be added to routing. Keep it until its replacement is serving.
            (None, ObservedState::Ready) => {}
            (None, _) => plan.actions.push(Action::Stop { instance: instance.id, reason: evict_reason }),
            (Some(_), _) => {
                let is_serving = serving_ids.contains(&instance.id);
                let can_drain = if is_serving {
                    serving_in_group > min_serving(limits, target_count) as usize
                        && serving_ids.len() > min_total
                        && (limits.allow_zero
                            || reach::dependent_edge(state, instance, serving_ids).is_none())
                } else {
                    // The instance is not serving. Drain it only if it is unhealthy; otherwise the edges are
                    // about to start routing to it.
                    instance.observed == ObservedState::Unready
                        && (!serving_ids.is_empty() && *routed_count > min_total
                            || limits.allow_zero
                            || goal.desired == 0)
                };
                if can_drain {
                    serving_in_group -= usize::from(is_serving);
                    *routed_count -= 1;
                    serving_ids.retain(|id| *id != instance.id);
                    plan.actions.push(Action::Drain { instance: instance.id, reason: evict_reason });
                }
            }
        }
    }
}

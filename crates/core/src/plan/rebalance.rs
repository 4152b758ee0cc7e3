//! Redistributes a process's instances after a node has joined or returned.
//!
//! This module only marks an instance for a move. [`super::evict`] then starts a replacement and drains the
//! marked instance, as it does on a draining node. Each move makes the distribution more even, so rebalancing
//! always terminates.

use std::cmp::Reverse;

use super::Plan;
use super::placement::{self, TopologySpread};
use crate::command::Action;
use crate::model::{ClusterState, Environment, Instance, Millis, Node, Release};
use crate::rollout::strategy::stops_before_starting;

/// Maximum number of instances moving to one node at a time, so that a freshly booted machine is not
/// overloaded.
const MAX_CONCURRENT_MOVES: usize = 2;

/// Whether any process of an environment could be spread more evenly, ignoring memory and timing constraints.
pub(super) fn is_imbalanced(state: &ClusterState, environment: &Environment, release: &Release) -> bool {
    movable_processes(state, environment, release).any(|process| {
        let spread = TopologySpread::new(state, environment, process, release, &[]);
        let best_node = target_nodes(state, environment, release).min_by_key(|node| spread.key(node.id));
        best_node
            .is_some_and(|target| instance_to_move(state, environment, process, &spread, target).is_some())
    })
}

/// Marks the next instance to rebalance. Only called if the environment has no deployment in progress.
pub(super) fn plan_move(state: &ClusterState, environment: &Environment, now: Millis, plan: &mut Plan) {
    let Some(release) = state.release(environment.current) else { return };
    let is_settled = || {
        state
            .instances_in(environment.id)
            .all(|i| i.lost || i.job().is_some() || i.is_serving() && !i.rebalanced && !i.must_reconnect)
    };
    if plan.rebalance_count >= MAX_CONCURRENT_MOVES
        || plan.actions.len() > plan.environment_start
        || !is_settled()
        || !is_imbalanced(state, environment, release)
    {
        return;
    }
    for process in movable_processes(state, environment, release) {
        let spread = TopologySpread::new(state, environment, process, release, &[]);
        // The node on which the replacement would start.
        let Some((target, true)) = placement::best_node(state, environment, process, release, &spread, plan)
        else {
            continue;
        };
        let Some(instance) = instance_to_move(state, environment, process, &spread, target) else { continue };
        let mut starting_instances = state
            .instances_on(target.id)
            .rev()
            .filter(|i| i.is_active() && !i.was_ready && i.job().is_none());
        if !target.unreachable
            && plan.check_due(now, target.stability.stable_at)
            && starting_instances.nth(MAX_CONCURRENT_MOVES - 1).is_none()
        {
            plan.actions.push(Action::Rebalance { instance: instance.id });
            plan.rebalance_count += 1;
            return;
        }
    }
}

/// Returns the processes whose instances can move without downtime.
fn movable_processes<'a>(
    state: &'a ClusterState,
    environment: &'a Environment,
    release: &'a Release,
) -> impl Iterator<Item = &'a str> {
    let spec = &release.spec;
    let can_move = spec.volumes.is_empty();
    let names = spec.processes.keys().map(String::as_str);
    names.filter(move |name| {
        can_move && state.desired_count(environment, spec, name) > 1 && !stops_before_starting(spec, name)
    })
}

fn target_nodes<'a>(
    state: &'a ClusterState,
    environment: &'a Environment,
    release: &'a Release,
) -> impl Iterator<Item = &'a Node> {
    placement::candidate_nodes(state, environment, release).filter(|node| !node.unreachable)
}

/// Returns an instance that, if moved to `target`, would make the distribution more even. Instances on
/// cordoned nodes are never moved.
fn instance_to_move<'a>(
    state: &'a ClusterState,
    environment: &Environment,
    process: &str,
    spread: &TopologySpread<'_>,
    target: &Node,
) -> Option<&'a Instance> {
    let may_move = |i: &&Instance| state.nodes.get(&i.node).is_some_and(|node| !node.cordoned);
    let instances = state.instances_in(environment.id).filter(|i| i.process == process && i.is_serving());
    let candidates = instances.filter(may_move).filter(|i| spread.move_improves_balance(i.node, target.id));
    candidates.min_by_key(|i| Reverse((spread.key(i.node), i.slot)))
}

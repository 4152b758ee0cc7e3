//! Spreads the instances of a process out again, after a node has returned or joined.
//!
//! This only marks an instance. [`super::leave`] then starts its replacement and drains it, as on a draining node. Each move
//! makes the spread more even, so moves come to an end.

use std::cmp::Reverse;

use super::Plan;
use super::place::{self, Spread};
use crate::command::Action;
use crate::model::{ClusterState, Environment, Instance, Millis, Node, Release};
use crate::strategy::stops_first;
use crate::version::{self, MACHINES};

/// How many instances may be moving to one node, so that a machine that has just booted is not flooded.
const MOVING_MAX: usize = 2;

/// Whether some process of an environment could be spread more evenly, whatever memory and time allow.
pub(super) fn is_uneven(state: &ClusterState, environment: &Environment, release: &Release) -> bool {
    movable(state, environment, release).any(|process| {
        let spread = Spread::of(state, environment, process, release, &[]);
        let best = targets(state, environment, release).min_by_key(|node| spread.key(node.id));
        best.is_some_and(|target| source(state, environment, process, &spread, target).is_some())
    })
}

/// Marks the next instance to move, in an environment without a deployment.
pub(super) fn look(state: &ClusterState, environment: &Environment, now: Millis, plan: &mut Plan) {
    let Some(release) = state.release(environment.current) else { return };
    let is_settled = || state.instances_in(environment.id).all(|i| i.lost || i.serves() && !i.rebalanced);
    if plan.rebalanced >= MOVING_MAX
        || plan.actions.len() > plan.own
        || !is_settled()
        || !is_uneven(state, environment, release)
    {
        return;
    }
    for process in movable(state, environment, release) {
        // Where the replacement would start.
        let Some((target, true)) = place::best(state, environment, process, release, plan) else { continue };
        let spread = Spread::of(state, environment, process, release, &[]);
        let Some(instance) = source(state, environment, process, &spread, target) else { continue };
        let mut starting = state.instances_on(target.id).rev().filter(|i| i.counts() && !i.was_ready);
        if !target.unreachable
            && plan.due(now, target.stability.stable_at)
            && starting.nth(MOVING_MAX - 1).is_none()
        {
            plan.actions.push(Action::Rebalance { instance: instance.id });
            plan.rebalanced += 1;
            return;
        }
    }
}

/// The processes whose instances can move without an interruption.
fn movable<'a>(
    state: &'a ClusterState,
    environment: &'a Environment,
    release: &'a Release,
) -> impl Iterator<Item = &'a str> {
    let spec = &release.spec;
    let is_possible = version::current(state) >= MACHINES && spec.volumes.is_empty();
    let names = spec.processes.keys().map(String::as_str);
    names.filter(move |name| {
        is_possible && state.wanted(environment, spec, name) > 1 && !stops_first(spec, name)
    })
}

fn targets<'a>(
    state: &'a ClusterState,
    environment: &'a Environment,
    release: &'a Release,
) -> impl Iterator<Item = &'a Node> {
    place::candidates(state, environment, release).filter(|node| !node.unreachable)
}

/// The instance whose move to `target` makes the spread more even, if there is one. Instances on cordoned nodes stay.
fn source<'a>(
    state: &'a ClusterState,
    environment: &Environment,
    process: &str,
    spread: &Spread<'_>,
    target: &Node,
) -> Option<&'a Instance> {
    let may_leave = |i: &&Instance| state.nodes.get(&i.node).is_some_and(|node| !node.cordoned);
    let instances = state.instances_in(environment.id).filter(|i| i.process == process && i.serves());
    let crowded = instances.filter(may_leave).filter(|i| spread.improves(i.node, target.id));
    crowded.min_by_key(|i| Reverse((spread.key(i.node), i.slot)))
}

//! Invariants that must hold for every transition from one cluster state to the next.

use temps_core::model::{ClusterState, DesiredState, Instance, ObservedState};
use temps_core::routing::acknowledged::{is_served_by_all_edges, withdrawn_everywhere};

/// Checks the invariants of the transition from `before` to `after`.
///
/// # Errors
/// A description of the first violation.
pub(super) fn check(before: &ClusterState, after: &ClusterState) -> Result<(), String> {
    if after.clock < before.clock {
        return Err("the cluster clock went backwards".to_owned());
    }
    for (id, old) in before.deployments.iter() {
        let Some(new) = after.deployments.get(id) else { continue };
        if new.phase < old.phase || old.phase.is_terminal() && new.phase != old.phase {
            return Err(format!("{id} went from {} to {}", old.phase.as_str(), new.phase.as_str()));
        }
        if old.cause.is_some() && new.cause != old.cause {
            return Err(format!("{id} was rolled back twice"));
        }
    }
    for (id, old) in before.instances.iter() {
        let Some(new) = after.instances.get(id) else { continue };
        if new.desired < old.desired {
            return Err(format!("{id} went from {:?} to {:?}", old.desired, new.desired));
        }
        if new.drained && !old.drained && !withdrawn_everywhere(before, old) {
            return Err(format!("{id} is marked as drained, but an edge may still route to it"));
        }
        check_stop(after, old, new)?;
    }
    check_last_serving_instance(before, after)
}

/// Checks that an instance that served traffic is not stopped until it has drained or its drain timeout has
/// expired.
fn check_stop(after: &ClusterState, old: &Instance, new: &Instance) -> Result<(), String> {
    if new.desired != DesiredState::Stop || old.desired == DesiredState::Stop {
        return Ok(());
    }
    let exited = new.observed >= ObservedState::Exited || new.lost;
    let timed_out = old.drain_deadline.is_some_and(|deadline| after.clock >= deadline);
    if old.admitted.is_none() || exited || timed_out || old.drained {
        return Ok(());
    }
    Err(format!("{} was stopped while still serving", new.id))
}

/// Checks that the planner never drains the last serving instance of an environment that should be running,
/// except to move its volumes.
fn check_last_serving_instance(before: &ClusterState, after: &ClusterState) -> Result<(), String> {
    for environment in after.environments.values() {
        let is_serving = |state: &ClusterState, i: &Instance| {
            i.is_serving() && i.admitted.is_some_and(|index| is_served_by_all_edges(state, index))
        };
        let serving_before: Vec<_> = before
            .instances_in(environment.id)
            .filter(|i| is_serving(before, i) && !allows_zero_instances(before, i))
            .collect();
        let drained_any = serving_before
            .iter()
            .any(|i| after.instances.get(&i.id).is_some_and(|n| n.desired == DesiredState::Drain));
        let still_serving = after.instances_in(environment.id).any(|i| is_serving(after, i));
        let should_serve = environment.status.is_active() && !environment.scale.values().any(|n| *n == 0);
        let should_serve = should_serve && environment.current.is_some()
            || after.active_deployment(environment.id).is_some_and(|d| d.from.is_some());
        if drained_any
            && !still_serving
            && should_serve
            && !temps_core::volumes::is_held(before, environment.id)
        {
            return Err(format!("the planner drained the last serving instance of {}", environment.id));
        }
    }
    Ok(())
}

/// Whether any relevant release allows the process to have zero instances during a rollout. Considers the
/// instance's release, the environment's current release, and both releases of an active deployment.
fn allows_zero_instances(state: &ClusterState, instance: &Instance) -> bool {
    let environment = state.environments.get(&instance.environment);
    let deployment = state.active_deployment(instance.environment);
    let deployment_releases = deployment.into_iter().flat_map(|d| [Some(d.to), d.from]);
    let releases = deployment_releases.chain([environment.and_then(|e| e.current), Some(instance.release)]);
    releases
        .filter_map(|id| state.release(id))
        .any(|r| temps_core::rollout::strategy::limits(&r.spec, &instance.process).allow_zero)
}

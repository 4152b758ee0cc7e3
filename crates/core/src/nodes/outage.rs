//! Detects application outages, explains their cause, and warns about single points of failure.

use super::drain::{Departure, obstacle};
use super::reach;
use crate::model::{ClusterState, DesiredState, Environment, Instance, NodeStatus, ObservedState, Release};
use crate::routing::acknowledged::is_served_by_all_edges;
use crate::sort;

/// Single-instance processes trigger a warning only in this environment.
pub(crate) const PRODUCTION: &str = "production";

/// Whether an instance is serving from a visitor's point of view.
#[must_use]
pub fn is_available(state: &ClusterState, instance: &Instance) -> bool {
    instance.is_serving() && !instance.hung && !reach::is_on_unreachable_node(state, instance)
}

/// Whether every edge routes to instances of all processes.
pub(crate) fn is_serving(state: &ClusterState, environment: &Environment) -> bool {
    let is_served = |i: &Instance| i.admitted.is_some_and(|index| is_served_by_all_edges(state, index));
    missing_process(state, environment).is_none()
        && state.instances_in(environment.id).filter(|i| i.is_serving()).all(is_served)
}

/// Returns a process that should be running but has no available instance, preferring the HTTP process.
#[must_use]
pub fn missing_process<'a>(state: &'a ClusterState, environment: &Environment) -> Option<&'a str> {
    missing_processes(state, environment).first().copied()
}

/// Returns the processes that should be running but have no available instance, the HTTP process first.
pub(crate) fn missing_processes<'a>(state: &'a ClusterState, environment: &Environment) -> Vec<&'a str> {
    let Some(Release { spec, .. }) = state.release(environment.current) else { return Vec::new() };
    let next_release = state.release(state.active_deployment(environment.id).map(|deployment| deployment.to));
    let is_missing = |name: &str| {
        let mut instances = state.instances_in(environment.id).filter(|i| i.process == name);
        state.desired_count(environment, spec, name) > 0
            && next_release.is_none_or(|release| release.spec.processes.contains_key(name))
            && !instances.any(|i| is_available(state, i))
    };
    let mut names: Vec<_> =
        spec.processes.keys().map(String::as_str).filter(|name| is_missing(name)).collect();
    sort::by_key(&mut names, |name| spec.processes.get(*name).is_none_or(|process| !process.http));
    names
}

/// Whether a process that counts as down may still answer requests. This is the case if one of its routed
/// instances fails health checks, but is neither hung nor on an unreachable node.
pub(crate) fn fails_only_checks(state: &ClusterState, environment: &Environment, process: &str) -> bool {
    state
        .instances_of(environment.id, process)
        .any(|i| i.is_routed() && i.is_unhealthy() && !i.hung && !reach::is_on_unreachable_node(state, i))
}

/// Returns the cause of an environment's unplanned outage, if there is one.
#[must_use]
pub fn current_cause(state: &ClusterState, environment: &Environment) -> Option<String> {
    let volume_loss = lost_volumes_message(state, environment).filter(|_| !environment.status.is_active());
    volume_loss.or_else(|| Some(cause(state, environment, process_in_outage(state, environment)?)))
}

pub(crate) fn process_in_outage<'a>(state: &'a ClusterState, environment: &Environment) -> Option<&'a str> {
    state.notifications.outages.get(&environment.id).and_then(|_| missing_process(state, environment))
}

/// Explains to the user why no instance of a process is available.
#[must_use]
pub fn cause(state: &ClusterState, environment: &Environment, process: &str) -> String {
    if let Some(reason) = lost_volumes_message(state, environment) {
        return reason;
    }
    let has_volumes = state.release(environment.current).is_some_and(|r| !r.spec.volumes.is_empty());
    let volume_node = environment.volume_node.filter(|_| has_volumes).and_then(|id| state.nodes.get(&id));
    if let Some(volume_node) = volume_node.filter(|volume_node| volume_node.status == NodeStatus::Lost) {
        return format!(
            "its volumes are on lost node {}; the application restarts when that node is back, or after `temps volumes restore`",
            volume_node.name
        );
    }
    if let Some(task) = crate::volumes::task(state, environment.id).filter(|task| task.holds_instances()) {
        return format!("it is stopped for the {} of its volumes", task.kind.as_str());
    }
    let mut newest_first: Vec<_> = state.instances_of(environment.id, process).collect();
    newest_first.reverse();
    // Look back only to the last instance that became ready. Failures of older instances belong to earlier
    // outages.
    let recent_count = newest_first.iter().position(|i| i.was_ready).map_or(newest_first.len(), |at| at + 1);
    let failure = newest_first.iter().take(recent_count).find_map(|i| describe_failure(state, i));
    failure.unwrap_or_else(|| "no instance has started yet".to_owned())
}

pub(crate) fn describe_failure(state: &ClusterState, instance: &Instance) -> Option<String> {
    let subject = format!("{} on {}", instance.id, state.node_name(instance.node));
    if let Some(exit) = instance.exit.as_ref().filter(|exit| !exit.requested) {
        Some(format!("{subject} exited ({})", exit.describe()))
    } else if instance.lost {
        Some(format!("{subject} was lost with its node"))
    } else if instance.desired == DesiredState::Gone {
        None
    } else if reach::is_on_unreachable_node(state, instance) {
        let problem = state.nodes.get(&instance.node).and_then(|node| reach::network_problem(state, node));
        Some(format!("{subject} is unreachable: {}", problem.as_deref().unwrap_or("its node is rebooting")))
    } else if instance.hung {
        Some(format!("{subject} is not responding"))
    } else {
        let check = instance.last_check.as_ref().filter(|_| instance.observed == ObservedState::Unready)?;
        Some(format!("{subject} is failing its health check ({check})"))
    }
}

/// If an environment's volumes were on a removed node, returns a message that explains how to start the
/// environment again.
#[must_use]
pub fn lost_volumes_message(state: &ClusterState, environment: &Environment) -> Option<String> {
    let node = state.node_name(environment.volumes_lost?);
    let project = state.project_of_environment(environment.id)?;
    let flags = crate::text::flags(project, &environment.name);
    Some(format!(
        "its volumes were lost with {node}; restore their last backup with `temps volumes restore {flags}`, or start with empty volumes using `temps start --empty-volumes {flags}`"
    ))
}

/// Returns warnings if losing a single node would affect a production application. Applies only to multi-node
/// clusters.
#[must_use]
pub fn availability_warnings(
    state: &ClusterState,
    environment: &Environment,
    release: &Release,
) -> Vec<String> {
    if environment.name != PRODUCTION || state.nodes.len() < 2 {
        return Vec::new();
    }
    let spec = &release.spec;
    let project = state.project_of_environment(environment.id).unwrap_or_default();
    let server_processes =
        spec.processes.iter().filter(|(_, process)| process.http || process.port.is_some());
    let warnings = server_processes.filter(|(name, _)| state.desired_count(environment, spec, name) == 1).map(|(name, process)| {
        let node = state.instances_in(environment.id).rfind(|i| i.process == *name && i.is_active()).map(|i| i.node);
        let node = environment.volume_node.filter(|_| !spec.volumes.is_empty()).or(node);
        let machine = node.map_or_else(|| "its machine".to_owned(), |node| state.node_name(node));
        let impact = match node.and_then(|node| obstacle(state, node, environment.id, release.id, Departure::Reboot)) {
            Some(blocker) => format!("the process is down until that machine is back ({})", blocker.describe(&machine)),
            None if state.nodes.len() == 2 => "the process is down until that machine is back (a two-node cluster loses quorum if either node fails)".to_owned(),
            None if process.exclusive => "the process is down for up to a minute, because two instances must never run at once".to_owned(),
            None => format!(
                "the process is down for 4s to 17s plus its startup time; avoid that with `temps scale {name}=2 -p {project}`"
            ),
        };
        format!("{name} has a single instance. If {machine} fails, {impact}")
    });
    warnings.collect()
}

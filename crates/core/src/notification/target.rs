//! Builds the notifications for a change of the release that should run, and for an environment that is
//! blocked.

use crate::model::{ClusterState, DeploymentId, EventGroup, EventKind, Notification, TargetEvent};
use crate::rollout::values::changed_names;
use crate::text;

pub(super) fn describe(state: &ClusterState, event: &TargetEvent, notification: &mut Notification) {
    let Notification { project, environment, title, details, .. } = notification;
    if !project.is_empty() {
        *title = format!("{project} ({environment}): {title}");
    }
    if let TargetEvent::Blocked { lines } = event {
        details.extend(lines.iter().skip(1).cloned());
    } else if let TargetEvent::WorkerErrors { .. } = event {
        details.push(format!("Next: temps logs --level error -p {project} -e {environment}"));
    } else if let TargetEvent::PathsBroken { paths, .. } = event {
        let flags = text::flags(project, environment);
        details.extend(paths.iter().map(|broken| {
            format!("Next: temps logs --level error --search '{}' {flags}", text::path_search(&broken.path))
        }));
    } else if let TargetEvent::TargetChanged { from, to, .. } = event {
        let releases = state.releases.get(from).zip(state.releases.get(to));
        let names = releases.map(|(from, to)| changed_names(from, to)).filter(|names| !names.is_empty());
        details.extend(names.map(|names| format!("Changed variables and secrets: {}", names.join(", "))));
        details.push(format!("Next: temps status -p {project} -e {environment}"));
    }
}

/// Returns lines that describe what a rollback changed besides the code. If the rollback was undone, they
/// also give the reason.
pub(super) fn rollback_lines(state: &ClusterState, deployment: DeploymentId) -> impl Iterator<Item = String> {
    let events = state.events.in_group(EventGroup::ByDeployment(deployment));
    let events = events.filter(|event| matches!(event.kind, EventKind::Target { .. }));
    events.map(|event| event.kind.describe_with(&|node| state.node_name(node)))
}

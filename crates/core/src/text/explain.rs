//! Explains an instance by merging the planner's decisions and the instance's events into one human-readable
//! timeline.

use crate::model::{
    ClusterState, Decision, Deployment, DeploymentId, DeploymentKind, EventId, EventKind, EventType, Exit,
    Instance, InstanceId, Millis, Reason, Strategy,
};
use crate::sort;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimelineLine {
    /// Wall time of the leader, in Unix milliseconds.
    pub wall_time: Millis,
    /// The name of a [`DecisionKind`] or of an [`EventType`].
    pub kind: &'static str,
    /// One sentence, without a full stop.
    pub text: String,
}

crate::named_enum! {
    /// The kind of decision that the planner has made about an instance.
    pub enum DecisionKind {
        Start = "started",
        Withdraw = "withdrawn",
        Stop = "stopped",
    }
}

/// Returns an instance's timeline, from the moment it was started.
#[must_use]
pub fn timeline(state: &ClusterState, instance: &Instance) -> Vec<TimelineLine> {
    let mut lines: Vec<((u64, u32), TimelineLine)> = Vec::new();
    let decisions = [
        (DecisionKind::Start, &instance.decisions.started),
        (DecisionKind::Withdraw, &instance.decisions.withdrawn),
        (DecisionKind::Stop, &instance.decisions.stopped),
    ];
    for (kind, decision) in decisions {
        let Some(Decision { index, wall_time, reason }) = decision else { continue };
        lines.push((
            (*index, 0),
            TimelineLine {
                wall_time: *wall_time,
                kind: kind.as_str(),
                text: describe_decision(state, instance, kind, reason),
            },
        ));
    }
    let start_index = instance.decisions.started.as_ref().map_or(0, |decision| decision.index);
    let events = state.events.range(EventId { index: start_index, position: 0 }..);
    for (id, event) in events {
        if let Some((kind, text)) = describe_event(state, instance, &event.kind, event.deployment.is_none()) {
            let line = TimelineLine { wall_time: event.wall_time, kind: kind.as_str(), text };
            lines.push(((id.index, id.position + 1), line));
        }
    }
    sort::by_key(&mut lines, |(position, _)| *position);
    lines.into_iter().map(|(_, line)| line).collect()
}

/// Returns the kind and text of an event if it concerns the instance. Node events are included once, and only
/// if the instance has not exited.
fn describe_event(
    state: &ClusterState,
    instance: &Instance,
    event: &EventKind,
    is_cluster_event: bool,
) -> Option<(EventType, String)> {
    let has_start_decision = instance.decisions.started.is_some();
    let line = || event.describe_with(&|node| state.node_name(node));
    let kind = match event {
        EventKind::NodeLost { node }
            if *node == instance.node && is_cluster_event && instance.exit.is_none() =>
        {
            return Some((EventType::NodeLost, line()));
        }
        EventKind::NodeReturned { node }
            if *node == instance.node && is_cluster_event && instance.exit.is_none() =>
        {
            return Some((EventType::NodeReturned, line()));
        }
        EventKind::Starting { .. } | EventKind::ReleaseCommandStarted { .. } if has_start_decision => {
            return None;
        }
        EventKind::Starting { .. } => EventType::Starting,
        EventKind::ReleaseCommandStarted { .. } => EventType::ReleaseCommandStarted,
        EventKind::ReleaseCommandDone { .. } => EventType::ReleaseCommandDone,
        EventKind::Healthy { .. } => EventType::Healthy,
        EventKind::SmokeTestStarted { .. } => EventType::SmokeTestStarted,
        EventKind::SmokeTestPassed { .. } => EventType::SmokeTestPassed,
        EventKind::Admitted { .. } => EventType::Admitted,
        EventKind::Unhealthy { .. } => EventType::Unhealthy,
        EventKind::Draining { .. } => EventType::Draining,
        EventKind::Drained { .. } => EventType::Drained,
        EventKind::DrainTimedOut { .. } => EventType::DrainTimedOut,
        EventKind::Removed { .. } => EventType::Removed,
        EventKind::Crashed { .. } => EventType::Crashed,
        EventKind::Accepted { .. }
        | EventKind::Building { .. }
        | EventKind::BuildPostponed { .. }
        | EventKind::Storing { .. }
        | EventKind::Built { .. }
        | EventKind::AssetsArchived { .. }
        | EventKind::AssetsPurged { .. }
        | EventKind::TrafficShifted { .. }
        | EventKind::Paused { .. }
        | EventKind::Resumed { .. }
        | EventKind::Promoted { .. }
        | EventKind::Analyzed { .. }
        | EventKind::Failed { .. }
        | EventKind::Unserved { .. }
        | EventKind::AppDown { .. }
        | EventKind::AppRecovered { .. }
        | EventKind::OutOfMemory { .. }
        | EventKind::Machine { .. }
        | EventKind::JobProblem { .. }
        | EventKind::VolumeTaskFailed { .. }
        | EventKind::VolumesReplaced { .. }
        | EventKind::Migration { .. }
        | EventKind::Database { .. }
        | EventKind::Target { .. }
        | EventKind::VolumeMissing { .. }
        | EventKind::Data { .. }
        | EventKind::Watching { .. }
        | EventKind::Reverting { .. }
        | EventKind::Ended { .. }
        | EventKind::Scaled { .. }
        | EventKind::Asleep
        | EventKind::Awake
        | EventKind::Stopped { .. }
        | EventKind::Started { .. }
        | EventKind::DomainsSkipped { .. }
        | EventKind::SettingsChanged(_)
        | EventKind::DomainAdded { .. }
        | EventKind::DomainRemoved { .. }
        | EventKind::CertificateIssued { .. }
        | EventKind::CertificateRemoved { .. }
        | EventKind::CertificateFailed { .. }
        | EventKind::CertificateExpiring { .. }
        | EventKind::BackupFailed { .. }
        | EventKind::MaintenanceStarted { .. }
        | EventKind::MaintenanceEnded { .. }
        | EventKind::NodeLost { .. }
        | EventKind::QuorumAtRisk { .. }
        | EventKind::DiskLow { .. }
        | EventKind::NodeReturned { .. }
        | EventKind::NodeJoined { .. }
        | EventKind::NodeCordoned { .. }
        | EventKind::NodeUncordoned { .. }
        | EventKind::NodeDraining { .. }
        | EventKind::NodeDrained { .. }
        | EventKind::NodeRemoved { .. } => return None,
    };
    let concerns_instance = event.instance().is_some_and(|(id, _)| id == instance.id);
    concerns_instance.then(|| (kind, format!("{}{}", line(), removal_suffix(event, instance.exit.as_ref()))))
}

/// Returns the exit status suffix for a removal event. Crash events already include the status.
fn removal_suffix(event: &EventKind, exit: Option<&Exit>) -> String {
    let is_removal = matches!(event, EventKind::Removed { .. });
    let known_exit = exit.filter(|exit| is_removal && (exit.code.is_some() || exit.signal.is_some()));
    known_exit.map_or_else(String::new, |exit| format!(" ({})", exit.describe()))
}

/// Formats a decision as a sentence.
fn describe_decision(
    state: &ClusterState,
    instance: &Instance,
    kind: DecisionKind,
    reason: &Reason,
) -> String {
    let node = state.node_name(instance.node);
    let reason = describe_reason(state, instance, kind, reason);
    match kind {
        DecisionKind::Start => format!("Started on {node} {reason}"),
        DecisionKind::Withdraw => format!("Withdrawn from routing: {reason}"),
        DecisionKind::Stop => format!("Stop requested: {reason}"),
    }
}

fn describe_reason(state: &ClusterState, instance: &Instance, kind: DecisionKind, reason: &Reason) -> String {
    let release = instance.release;
    let is_start = kind == DecisionKind::Start;
    match reason {
        Reason::Step { deployment, step, total_steps } => {
            let step_text = format!(
                "step {step} of {total_steps} of deployment {deployment}{}",
                strategy_suffix(state, *deployment)
            );
            if is_start { format!("for {step_text}") } else { format!("replaced in {step_text}") }
        }
        Reason::Deployment { deployment } if is_start => {
            format!("for deployment {deployment}, after its last step")
        }
        Reason::Deployment { deployment } => format!("replaced by deployment {deployment}"),
        Reason::EarlyStart { deployment } => {
            format!("for deployment {deployment}, while its image was being stored and copied")
        }
        Reason::ImageRebuilt { deployment } => {
            format!("the image of deployment {deployment} was built again")
        }
        Reason::ReleaseCommand { deployment } => {
            format!("to run the release command of deployment {deployment}")
        }
        Reason::JobRun { number } => format!("run {number} of job {}", instance.job().unwrap_or_default()),
        Reason::VolumesReplaced => "its volumes are being moved or restored".to_owned(),
        Reason::CommandAbandoned => "the release command timed out or was cancelled".to_owned(),
        Reason::JobTimedOut => "the job's timeout expired".to_owned(),
        Reason::JobCancelled => "the run was cancelled".to_owned(),
        Reason::JobAbandoned => "its node was lost".to_owned(),
        Reason::Refill { deployment } => {
            format!("to keep release {release} at full capacity during deployment {deployment}")
        }
        Reason::RolledBack { deployment } => {
            let cause = state.deployments.get(deployment).and_then(|d| d.cause.as_ref());
            let cause = cause.map(|c| format!(": {}", c.describe_with(&|node| state.node_name(node))));
            let cause = cause.unwrap_or_default();
            if is_start {
                format!("to restore release {release} because deployment {deployment} was rolled back{cause}")
            } else {
                format!("deployment {deployment} was rolled back{cause}")
            }
        }
        Reason::Crashed { instance } => {
            format!("in place of {instance}, which exited unexpectedly{}", exit_suffix(state, *instance))
        }
        Reason::Terminated { instance } => {
            format!(
                "in place of {instance}, which was terminated externally{}",
                exit_suffix(state, *instance)
            )
        }
        Reason::Unhealthy { instance: other } if is_start => {
            format!("in place of {other}, whose health check failed")
        }
        Reason::Unhealthy { .. } => "its health check failed".to_owned(),
        Reason::NodeLost { instance, node } => {
            format!("in place of {instance} on {}, because that node was lost", state.node_name(*node))
        }
        Reason::NodeDrained { instance, node } if is_start => {
            format!(
                "in place of {instance} on {}, because that node is being drained",
                state.node_name(*node)
            )
        }
        Reason::NodeDrained { node, .. } => format!("node {} is being drained", state.node_name(*node)),
        Reason::NodeDegraded { instance, node } if is_start => {
            format!("in place of {instance} on {}, because that node is degraded", state.node_name(*node))
        }
        Reason::NodeDegraded { node, .. } => format!("node {} is degraded", state.node_name(*node)),
        Reason::Rebalanced { instance, node } if is_start => {
            format!("in place of {instance} on {}, to spread instances evenly", state.node_name(*node))
        }
        Reason::Rebalanced { node, .. } => {
            format!("node {} has more than its share of instances", state.node_name(*node))
        }
        Reason::Reconnect => "its database has a new password or pool".to_owned(),
        Reason::ScaleUp => "to reach the desired instance count".to_owned(),
        Reason::ScaleDown => "scaled down".to_owned(),
        Reason::NodeReturned { node } => {
            format!("no longer needed because node {} returned", state.node_name(*node))
        }
        Reason::Uncordoned { node } => {
            format!("no longer needed because node {} was uncordoned", state.node_name(*node))
        }
        Reason::ProcessRemoved => format!("the release no longer has a process {:?}", instance.process),
        Reason::OutdatedRelease => format!("release {release} is no longer the current release"),
        Reason::Drained => "all requests finished".to_owned(),
        Reason::DrainTimedOut => "the drain timeout expired".to_owned(),
        Reason::Exited => {
            format!("the instance had already exited{}", exit_suffix(state, instance.id))
        }
    }
}

/// Returns a suffix such as ` (exit code 1)`, or an empty string if the exit is unknown.
fn exit_suffix(state: &ClusterState, instance: InstanceId) -> String {
    let exit = state.instances.get(&instance).and_then(|i| i.exit.as_ref());
    exit.map_or_else(String::new, |exit| format!(" ({})", exit.describe()))
}

/// Returns a suffix that names the deployment's strategy, such as ` (canary)`.
fn strategy_suffix(state: &ClusterState, deployment: DeploymentId) -> String {
    let Some(Deployment { kind, to, .. }) = state.deployments.get(&deployment) else { return String::new() };
    let name = match (kind, state.releases.get(to).map(|r| r.spec.deploy.strategy)) {
        (DeploymentKind::Rollback { .. }, _) => "rollback",
        (DeploymentKind::Deploy, Some(Strategy::Rolling)) => "rolling",
        (DeploymentKind::Deploy, Some(Strategy::BlueGreen)) => "blue_green",
        (DeploymentKind::Deploy, Some(Strategy::Canary)) => "canary",
        (DeploymentKind::Deploy, Some(Strategy::Recreate)) => "recreate",
        (DeploymentKind::Deploy, None) => return String::new(),
    };
    format!(" ({name})")
}

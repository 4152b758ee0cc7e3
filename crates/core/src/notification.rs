//! Decides which events trigger a notification, and renders the notification text. Delivery is handled
//! elsewhere.
//!
//! Every node creates the same notification when it applies the event. Notifications may mention instances,
//! machines, exits and health check results. They never include application output, which could leak secrets
//! from the cluster.

mod problems;
mod target;

use std::collections::BTreeMap;

use crate::model::{
    Cause, CertificateId, CertificateOrigin, ClusterState, DAY, Deployment, DeploymentKind,
    DeploymentSnapshot, Event, EventGroup, EventKind, EventSubject, InstanceId, JobProblem, Millis, NodeId,
    Notification, Topic,
};
use crate::nodes::outage;
use crate::routing::{address, domains};
use crate::text;
use crate::text::sanitize;
use crate::text::summary::{DeploymentSummary, Disruptions, Stage, format_traffic};
use crate::version::LogFormat;
use crate::workload::Workload;

pub(crate) use problems::for_problems;

const MAX_TITLE_CHARS: usize = 300;
const MAX_LINE_CHARS: usize = 600;

/// Expiry warnings are sent this many days before a certificate expires. Sorted in ascending order.
const EXPIRY_WARNING_DAYS: [u32; 2] = [3, 14];

/// Returns an event's notification topic, or `None` if the event triggers no notification. A cluster-wide
/// event triggers only one notification, even though it is copied into deployment timelines.
#[must_use]
pub fn topic(event: &Event) -> Option<Topic> {
    let properties = event.kind.properties();
    let is_copy = matches!(properties.subject, EventSubject::Nodes(_)) && event.deployment.is_some();
    properties.topic.filter(|_| !is_copy)
}

/// Builds the notification for `event`, or returns `None` if the event triggers no notification.
#[must_use]
pub fn for_event(state: &ClusterState, event: &Event) -> Option<Notification> {
    let topic = topic(event).filter(|_| !is_planned_reboot(state, &event.kind))?;
    let environment = event.environment.and_then(|id| state.environments.get(&id));
    let project = environment.and_then(|e| state.projects.get(&e.project));
    let mut notification = Notification {
        topic,
        wall_time: event.wall_time,
        created_at: state.clock,
        project: project.map(|p| p.name.clone()).unwrap_or_default(),
        environment: environment.map(|e| e.name.clone()).unwrap_or_default(),
        deployment: None,
        title: format!("{}.", event.kind.describe_with(&|node| state.node_name(node))),
        details: Vec::new(),
    };
    let is_database = environment.is_some_and(|e| Workload::of(state, e).is_database());
    match (&event.kind, event.deployment.and_then(|id| state.deployments.get(&id))) {
        (EventKind::Target { change }, _) => target::describe(state, change, &mut notification),
        (kind, Some(deployment)) if is_database && state.format().hides_database_deployments() => {
            let cause = deployment.cause.as_ref().filter(|_| matches!(kind, EventKind::Ended { .. }))?;
            let name = &notification.project;
            notification.title = format!("The image of the database {name} could not be built.");
            notification.details = vec![
                format!("Why: {}", cause.describe_with(&|node| state.node_name(node))),
                format!("Next: temps databases show {name}"),
            ];
        }
        (_, Some(deployment)) => describe_deployment(state, deployment, &event.kind, &mut notification),
        (_, None) => {
            describe_application(state, event, &mut notification);
            notification.details.extend(advice(topic).map(str::to_owned));
        }
    }
    notification.title = sanitize(&notification.title, MAX_TITLE_CHARS);
    for line in &mut notification.details {
        *line = sanitize(line, MAX_LINE_CHARS);
    }
    Some(notification)
}

/// Whether an event is an expected part of a planned reboot.
fn is_planned_reboot(state: &ClusterState, kind: &EventKind) -> bool {
    let (EventKind::NodeLost { node }
    | EventKind::NodeReturned { node }
    | EventKind::NodeDrained { node }
    | EventKind::QuorumAtRisk { node, .. }) = kind
    else {
        return false;
    };
    state.nodes.get(node).and_then(|node| node.rebooting).is_some_and(|reboot| !reboot.overdue)
}

/// Adds the application's name and the next step to a notification about an outage, a job or volumes.
fn describe_application(state: &ClusterState, event: &Event, notification: &mut Notification) {
    let Some(environment) = event.environment.and_then(|id| state.environments.get(&id)) else { return };
    let subject = format!("{} ({})", notification.project, notification.environment);
    let target = crate::text::flags(&notification.project, &notification.environment);
    if let Some(name) = Workload::of(state, environment).database().map(|database| &database.name) {
        notification.title = match &event.kind {
            EventKind::Database { change } => {
                format!("The database {name} {}.", change.describe(&|node| state.node_name(node)))
            }
            _ => format!("{subject}: {}", notification.title),
        };
        if matches!(&event.kind, EventKind::Database { change } if change.is_about_memory()) {
            let view = crate::databases::owner(state, environment.id);
            notification
                .details
                .extend(view.map(|view| format!("To prevent this, {}.", view.memory_advice())));
        }
        notification.details.push(format!("Next: temps databases show {name}"));
    } else if let EventKind::AppDown { process } = &event.kind {
        notification.title = match outage::fails_only_checks(state, environment, process) {
            true => format!("{subject} may be down: no instance of {process} passes its health check."),
            false => format!("{subject} is down: no instance of {process} is serving."),
        };
        notification.details.push(format!("Why: {}", outage::cause(state, environment, process)));
        notification.details.push(format!("Next: temps status {target}, temps logs {target}"));
    } else if let EventKind::AppRecovered { downtime } = &event.kind {
        notification.title = format!(
            "{subject} is serving again, {} after the failure was detected.",
            text::duration(*downtime)
        );
    } else if let EventKind::OutOfMemory { instance, node } = &event.kind {
        notification.title =
            format!("{subject} ran out of memory: {instance} on {} was killed.", state.node_name(*node));
        notification
            .details
            .push(format!("Raise the process's `memory` in temps.toml. Next: temps status {target}"));
    } else if let EventKind::VolumeTaskFailed { task, failure } = &event.kind {
        notification.title = format!("The {} of the volumes of {subject} failed.", task.as_str());
        notification.details.push(format!("Reason: {}", failure.describe(&|node| state.node_name(node))));
        notification.details.push(format!("Next: temps volumes show {target}"));
    } else if let EventKind::VolumeMissing { volume, node } = &event.kind {
        notification.title =
            format!("The volume {volume} of {subject} is missing on {}.", state.node_name(*node));
        notification.details.push(format!("Next: temps volumes restore {target}"));
    } else if let EventKind::JobProblem { job, problem } = &event.kind {
        notification.title = format!("Job {job} of {subject} {}.", problem.describe());
        notification.details.push(match **problem {
            JobProblem::Failed { run, .. } => {
                format!("The run is not retried. Next: temps jobs logs {job} --run {run} {target}")
            }
            JobProblem::Late { .. } | JobProblem::Skipped { .. } => {
                format!("Next: temps jobs show {job} {target}")
            }
        });
    }
}

/// Builds the notification that a node has been without a quorum for the duration `silence`. The node cannot
/// write to the log, so it sends the notification directly.
#[must_use]
pub fn quorum_lost(state: &ClusterState, wall_time: Millis, node: NodeId, silence: Millis) -> Notification {
    let (name, silence) = (state.node_name(node), text::duration(silence));
    let title = format!("Quorum lost: {name} has had no contact with a majority of the nodes for {silence}.");
    cluster_notification(state, wall_time, Topic::QuorumLost, &title)
}

/// Builds the notification that follows [`quorum_lost`] once the node has a quorum again.
#[must_use]
pub fn quorum_restored(state: &ClusterState, wall_time: Millis, node: NodeId) -> Notification {
    let title = format!("Quorum restored: {} has contact with a majority again.", state.node_name(node));
    cluster_notification(state, wall_time, Topic::QuorumRestored, &title)
}

/// Builds the notification for a node that has stopped because it cannot apply a log entry.
#[must_use]
pub fn entry_failed(
    state: &ClusterState,
    wall_time: Millis,
    node: NodeId,
    explanation: &str,
) -> Notification {
    let title =
        format!("The server of {} has stopped at a bug. Applications keep running.", state.node_name(node));
    let details = vec![explanation.to_owned()];
    Notification { details, ..cluster_notification(state, wall_time, Topic::QuorumLost, &title) }
}

fn cluster_notification(state: &ClusterState, wall_time: Millis, topic: Topic, title: &str) -> Notification {
    Notification {
        topic,
        wall_time,
        created_at: state.clock,
        project: String::new(),
        environment: String::new(),
        deployment: None,
        title: sanitize(title, MAX_TITLE_CHARS),
        details: advice(topic).map(str::to_owned).into_iter().collect(),
    }
}

#[must_use]
pub fn test_notification(
    state: &ClusterState,
    wall_time: Millis,
    channel: &str,
    actor: &str,
) -> Notification {
    cluster_notification(
        state,
        wall_time,
        Topic::Test,
        &format!("Test notification for {channel:?}, requested by {actor}."),
    )
}

/// Returns the suggested next step to include in notifications of this topic.
fn advice(topic: Topic) -> Option<&'static str> {
    match topic {
        Topic::NodeLost => Some(
            "The node's instances are restarted on other nodes that have capacity. Next: temps nodes list",
        ),
        Topic::QuorumAtRisk => Some(
            "If one more node is lost, the cluster loses quorum and rejects changes until a node returns; applications keep serving. Next: temps nodes list",
        ),
        Topic::CertificateFailed => Some(
            "The certificate order is retried automatically. Next: temps domains list --all, temps domains verify NAME",
        ),
        Topic::CertificateExpiring => Some("Next: temps domains list --all"),
        Topic::BackupFailed => Some("The backup is retried automatically. Next: temps backups list"),
        Topic::DiskLow => Some("Deployments that need more space are refused. Next: temps nodes list"),
        Topic::NodeDegraded => Some("Next: temps doctor"),
        Topic::QuorumLost => Some(
            "The cluster needs a quorum to accept changes and replace failed instances. Check that the nodes are running and can reach each other. Next: temps doctor",
        ),
        Topic::AddressFailed => {
            Some("The address update is retried automatically. Next: temps cluster address list")
        }
        Topic::Test => Some("Notifications from this cluster arrive here."),
        Topic::Started
        | Topic::Succeeded
        | Topic::RolledBack
        | Topic::Failed
        | Topic::Cancelled
        | Topic::NodeReturned
        | Topic::NodeDrained
        | Topic::NodeRemoved
        | Topic::AppDown
        | Topic::AppRecovered
        | Topic::OutOfMemory
        | Topic::JobFailed
        | Topic::JobMissed
        | Topic::VolumeFailed
        | Topic::DatabaseFailover
        | Topic::DatabaseDegraded
        | Topic::DatabaseRecovered
        | Topic::NodeRecovered
        | Topic::QuorumRestored
        | Topic::Blocked
        | Topic::Unblocked
        | Topic::WorkerErrors
        | Topic::Problem
        | Topic::Warning
        | Topic::Resolved
        | Topic::PreviewRemoved => None,
    }
}

fn describe_deployment(
    state: &ClusterState,
    d: &Deployment,
    kind: &EventKind,
    notification: &mut Notification,
) {
    let reason = d.cause.as_ref().map(|cause| cause.describe_with(&|node| state.node_name(node)));
    let subject = DeploymentSummary {
        noun: match d.kind {
            DeploymentKind::Deploy => "Deployment",
            DeploymentKind::Rollback { .. } => "Rollback",
        },
        number: d.id.0,
        project: &notification.project,
        environment: &notification.environment,
        release: d.to.0,
        from_release: d.from.map(|release| release.0),
        phase: Some(d.phase),
        taken_over_by: state.successor_of(d).map(|next| next.0),
    };
    let mut lines = Vec::new();
    let commit = state.releases.get(&d.to).and_then(|release| release.spec.commit.as_ref());
    lines.extend(commit.map(|commit| format!("Commit {}", commit.summary())));
    lines.extend(target::rollback_lines(state, d.id));
    notification.title = match notification.topic {
        Topic::Started => format!("{} was accepted: {}.", subject.title(), kind.describe()),
        Topic::Succeeded => {
            let started_at = d.started_at.unwrap_or(d.created_at);
            let total_time = d.ended_at.unwrap_or(state.clock).saturating_sub(started_at);
            let elapsed = text::duration(d.time_to_live().unwrap_or(total_time));
            lines.extend(traffic_line(d).into_iter().chain(d.incidents.describe()));
            lines.extend(analysis_line(state, d));
            format!("{} succeeded: r{} is live after {elapsed}.", subject.title(), subject.release)
        }
        Topic::RolledBack | Topic::Failed | Topic::Cancelled => {
            let stage = last_stage(state, d);
            lines.extend(reason.as_ref().map(|text| format!("Why: {text}")));
            if stage != Stage::Building {
                lines.extend(failed_instance_lines(state, d));
            }
            lines.extend(traffic_line(d).into_iter().chain(d.incidents.describe()));
            lines.push(format!("Next: {}", subject.suggested_commands(stage).join(", ")));
            subject.failure_message(stage)
        }
        Topic::NodeLost
        | Topic::NodeReturned
        | Topic::NodeDrained
        | Topic::NodeRemoved
        | Topic::QuorumAtRisk
        | Topic::CertificateFailed
        | Topic::CertificateExpiring
        | Topic::DiskLow
        | Topic::BackupFailed
        | Topic::AppDown
        | Topic::AppRecovered
        | Topic::OutOfMemory
        | Topic::JobFailed
        | Topic::JobMissed
        | Topic::VolumeFailed
        | Topic::DatabaseFailover
        | Topic::DatabaseDegraded
        | Topic::DatabaseRecovered
        | Topic::NodeDegraded
        | Topic::NodeRecovered
        | Topic::QuorumLost
        | Topic::QuorumRestored
        | Topic::AddressFailed
        | Topic::Blocked
        | Topic::Unblocked
        | Topic::WorkerErrors
        | Topic::Problem
        | Topic::Warning
        | Topic::Resolved
        | Topic::PreviewRemoved
        | Topic::Test => return,
    };
    notification.details = lines;
    let reason = sanitize(&reason.unwrap_or_default(), MAX_LINE_CHARS);
    let environment = state.environments.get(&d.environment);
    notification.deployment = Some(DeploymentSnapshot {
        number: d.id,
        phase: d.phase,
        reason,
        commit: commit.map(|commit| commit.hash.clone()).unwrap_or_default(),
        pull_request: environment.and_then(|e| e.preview.as_ref()?.rules.pull_request),
        url: environment.and_then(|e| address::url(state, e)).unwrap_or_default(),
    });
}

fn last_stage(state: &ClusterState, d: &Deployment) -> Stage {
    let events = state.events.in_group(EventGroup::ByDeployment(d.id));
    events.rev().find_map(|event| Stage::from_event(&event.kind)).unwrap_or(Stage::Replacing)
}

fn traffic_line(d: &Deployment) -> Option<String> {
    let stats = d.traffic.has_reports().then(|| d.traffic.total())?;
    let (total, disruptions) = (stats.traffic, Disruptions::from_stats(&stats));
    Some(format!(
        "Traffic: {}",
        format_traffic(total.requests, total.failed(), total.app_errors, disruptions)
    ))
}

/// Formats the traffic analysis result as a notification line.
fn analysis_line(state: &ClusterState, d: &Deployment) -> Option<String> {
    state.events.in_group(EventGroup::ByDeployment(d.id)).rev().find_map(|event| {
        let EventKind::Analyzed { finding } = &event.kind else { return None };
        Some(format!("Analysis: {}", finding.describe()))
    })
}

/// Describes the instance that caused the deployment to fail. For a crash loop, describes the instance that
/// crashed last.
fn failed_instance_lines(state: &ClusterState, d: &Deployment) -> Vec<String> {
    let failed_id = match d.cause.as_deref() {
        Some(
            Cause::Exited { instance, .. }
            | Cause::Unhealthy { instance, .. }
            | Cause::SmokeTest { instance, .. }
            | Cause::ReleaseCommand { instance, .. },
        ) => Some(*instance),
        Some(Cause::CrashLoop { .. }) => last_crashed_instance(state, d),
        Some(
            Cause::Traffic { .. }
            | Cause::Deadline { .. }
            | Cause::Build { .. }
            | Cause::Schema { .. }
            | Cause::Migration { .. }
            | Cause::Unserved { .. }
            | Cause::HomePage { .. }
            | Cause::WorkerErrors { .. }
            | Cause::OtherService { .. }
            | Cause::Cancelled { .. },
        )
        | None => None,
    };
    let Some(instance) = failed_id.and_then(|id| state.instances.get(&id)) else { return Vec::new() };
    let mut lines = vec![format!(
        "Instance: {} ({}, {}) on {}",
        instance.id,
        instance.process,
        instance.release,
        state.node_name(instance.node)
    )];
    let exit = instance.exit.as_ref().filter(|exit| !exit.requested);
    lines.extend(exit.map(|exit| format!("Exit: {}", exit.describe())));
    lines.extend(instance.last_check.as_ref().map(|check| format!("Check: {check}")));
    lines
}

fn last_crashed_instance(state: &ClusterState, d: &Deployment) -> Option<InstanceId> {
    state.events.in_group(EventGroup::ByDeployment(d.id)).rev().find_map(|event| {
        let EventKind::Crashed { instance, .. } = &event.kind else { return None };
        Some(*instance)
    })
}

/// Returns the in-use certificates that need an expiry warning at time `wall_time`, each with the warning
/// threshold (in days) that it has crossed. ACME certificates are included only if nothing renews them.
#[must_use]
pub fn expiring_certificates(state: &ClusterState, wall_time: Millis) -> Vec<(CertificateId, u32)> {
    expiring_certificates_in_format(state, wall_time, state.format())
}

/// Like [`expiring_certificates`], but applies the rules of the log format `format`.
pub(crate) fn expiring_certificates_in_format(
    state: &ClusterState,
    wall_time: Millis,
    format: LogFormat,
) -> Vec<(CertificateId, u32)> {
    let mut warnings = Vec::new();
    for (id, certificate) in state.tls.certificates.iter() {
        let time_left = certificate.not_after.saturating_sub(wall_time);
        let threshold = EXPIRY_WARNING_DAYS.into_iter().find(|days| time_left <= u64::from(*days) * DAY);
        let last_warning_days = state.notifications.expiry_warnings.get(id).copied();
        if let Some(days) =
            threshold.filter(|days| last_warning_days.is_none_or(|last_warned| last_warned > *days))
        {
            warnings.push((*id, days));
        }
    }
    // Return early in the common case of no expiring certificates, because listing all domains is expensive.
    if warnings.is_empty() {
        return warnings;
    }
    let names = domains::names(state);
    let certificate_for = state.tls.certificates_by_name();
    let mut names_by_cert = BTreeMap::<CertificateId, Vec<&String>>::new();
    for name in names.keys() {
        if let Some((id, _)) = certificate_for(name) {
            names_by_cert.entry(id).or_default().push(name);
        }
    }
    warnings.retain(|(id, _)| {
        let mut served_names = names_by_cert.get(id).into_iter().flatten().copied();
        let Some(certificate) = state.tls.certificates.get(id) else { return false };
        match certificate.origin {
            CertificateOrigin::Uploaded => served_names.next().is_some(),
            CertificateOrigin::Acme
                if format.warns_of_overdue_renewals() && !state.tls.renews(certificate, wall_time) =>
            {
                served_names.next().is_some()
            }
            CertificateOrigin::Acme => {
                let renewal_failed =
                    |name: &String| state.tls.orders.get(name).is_some_and(|o| o.failure.is_some());
                // The wildcard that default host names share is ordered under its own name.
                let own_order_failed =
                    format.warns_of_failed_wildcard_orders() && certificate.names.iter().any(renewal_failed);
                served_names.any(|name| own_order_failed || renewal_failed(name))
            }
        }
    });
    warnings
}

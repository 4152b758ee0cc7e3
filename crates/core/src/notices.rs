//! What people are told: which events are worth it, and the words. Where and how they are told is not known here.
//!
//! A notice is written when its event happens, on every node alike. It names instances, machines, exits and answers to
//! health checks, and never what an application printed: that may hold secrets, and a notice leaves the cluster.

use std::collections::BTreeMap;

use crate::model::{
    Cause, CertificateFrom, CertificateId, ClusterState, Deployment, Event, EventGroup, InstanceId, Kind,
    MachineEvent, Millis, NodeId, Notice, Outcome, Phase, Topic, What,
};
use crate::summary::{Disruptions, Stage, Subject, traffic};
use crate::text;
use crate::{address, domains, outage, version};

/// The longest title and the longest other line, in characters.
const TITLE_MAX: usize = 300;
const LINE_MAX: usize = 600;

const DAY: Millis = 24 * 60 * 60 * 1_000;
/// With so many days left it is told that a certificate ends, and once more; the fewest first.
const WARNED: [u32; 2] = [3, 14];

/// What an event is about, where it is worth telling. What concerns everybody stands in the timelines of deployments,
/// too, and is told once.
#[must_use]
pub fn topic(event: &Event) -> Option<Topic> {
    let once = |topic| event.deployment.is_none().then_some(topic);
    match &event.what {
        What::Accepted { .. } => Some(Topic::Started),
        What::Ended { phase, .. } => match phase {
            Phase::Succeeded => Some(Topic::Succeeded),
            Phase::RolledBack => Some(Topic::RolledBack),
            Phase::Failed => Some(Topic::Failed),
            Phase::Cancelled | Phase::Superseded => Some(Topic::Cancelled),
            Phase::Queued
            | Phase::Building
            | Phase::Releasing
            | Phase::Stepping
            | Phase::Watching
            | Phase::Reverting => None,
        },
        What::NodeLost { .. } => once(Topic::NodeLost),
        What::NodeReturned { .. } => once(Topic::NodeReturned),
        What::NodeDrained { .. } => once(Topic::NodeDrained),
        What::NodeRemoved { .. } => once(Topic::NodeRemoved),
        What::QuorumAtRisk { .. } => once(Topic::QuorumAtRisk),
        What::DiskLow { .. } => once(Topic::DiskLow),
        What::CertificateFailed { .. } => Some(Topic::CertificateFailed),
        What::CertificateExpiring { .. } => Some(Topic::CertificateExpiring),
        What::BackupFailed { .. } => Some(Topic::BackupFailed),
        What::AppDown { .. } => Some(Topic::AppDown),
        What::AppRecovered { .. } => Some(Topic::AppRecovered),
        What::OutOfMemory { .. } => Some(Topic::OutOfMemory),
        What::Machine { change } => match change {
            MachineEvent::NodeTrouble { .. } => once(Topic::NodeTrouble),
            MachineEvent::NodeRecovered { .. } => once(Topic::NodeRecovered),
            MachineEvent::NodeOverdue { .. } => once(Topic::NodeLost),
            MachineEvent::AddressFailed { .. } => once(Topic::AddressFailed),
            MachineEvent::NodeRebooting { .. }
            | MachineEvent::NodeRebooted { .. }
            | MachineEvent::AddressMoved { .. } => None,
        },
        _ => None,
    }
}

/// What people are told of an event that happens at this state, where it is worth telling.
#[must_use]
pub fn notice(state: &ClusterState, event: &Event) -> Option<Notice> {
    let topic = topic(event).filter(|_| !is_planned(state, &event.what))?;
    let environment = event.environment.and_then(|id| state.environments.get(&id));
    let project = environment.and_then(|e| state.projects.get(&e.project));
    let mut notice = Notice {
        topic,
        wall: event.wall,
        at: state.clock,
        project: project.map(|p| p.name.clone()).unwrap_or_default(),
        environment: environment.map(|e| e.name.clone()).unwrap_or_default(),
        deployment: None,
        title: format!("{}.", event.what.line_with(&|node| state.node_name(node))),
        lines: Vec::new(),
    };
    match event.deployment.and_then(|id| state.deployments.get(&id)) {
        Some(deployment) => of_deployment(state, deployment, &event.what, &mut notice),
        None => {
            of_application(state, event, &mut notice);
            notice.lines.extend(advice(topic).map(str::to_owned));
        }
    }
    notice.title = bounded(&notice.title, TITLE_MAX);
    for line in &mut notice.lines {
        *line = bounded(line, LINE_MAX);
    }
    Some(notice)
}

/// Whether an event is part of a reboot that goes as planned.
fn is_planned(state: &ClusterState, what: &What) -> bool {
    let (What::NodeLost { node }
    | What::NodeReturned { node }
    | What::NodeDrained { node }
    | What::QuorumAtRisk { node, .. }) = what
    else {
        return false;
    };
    state.nodes.get(node).and_then(|node| node.rebooting).is_some_and(|reboot| !reboot.overdue)
}

/// Names the application in notices about outages, and says why it is down.
fn of_application(state: &ClusterState, event: &Event, notice: &mut Notice) {
    let Some(environment) = event.environment.and_then(|id| state.environments.get(&id)) else { return };
    let subject = format!("{} ({})", notice.project, notice.environment);
    let target = format!("-p {} -e {}", notice.project, notice.environment);
    if let What::AppDown { process } = &event.what {
        notice.title = format!("{subject} is down: no instance of {process} serves.");
        notice.lines.push(format!("Why: {}", outage::cause(state, environment, process)));
        notice.lines.push(format!("Next: temps status {target}, temps logs {target}"));
    } else if let What::AppRecovered { after } = &event.what {
        notice.title =
            format!("{subject} serves again, {} after the failure was detected.", text::duration(*after));
    } else if let What::OutOfMemory { instance, node } = &event.what {
        notice.title =
            format!("{subject} ran out of memory: {instance} on {} was killed.", state.node_name(*node));
        notice
            .lines
            .push(format!("Raise `memory` of the process in temps.toml. Next: temps status {target}"));
    }
}

/// The notice that a node sends by itself after `silence` without a quorum, as the log cannot carry it.
#[must_use]
pub fn quorum_lost(state: &ClusterState, wall: Millis, node: NodeId, silence: Millis) -> Notice {
    let (name, silence) = (state.node_name(node), text::duration(silence));
    let title = format!("Quorum lost: {name} has had no contact with a majority of the nodes for {silence}.");
    of_cluster(state, wall, Topic::QuorumLost, &title)
}

/// The notice that follows [`quorum_lost`] once that node has a quorum again.
#[must_use]
pub fn quorum_restored(state: &ClusterState, wall: Millis, node: NodeId) -> Notice {
    let title = format!("Quorum restored: {} has contact with a majority again.", state.node_name(node));
    of_cluster(state, wall, Topic::QuorumRestored, &title)
}

fn of_cluster(state: &ClusterState, wall: Millis, topic: Topic, title: &str) -> Notice {
    Notice {
        topic,
        wall,
        at: state.clock,
        project: String::new(),
        environment: String::new(),
        deployment: None,
        title: bounded(title, TITLE_MAX),
        lines: advice(topic).map(str::to_owned).into_iter().collect(),
    }
}

/// The notice by which somebody sees whether notices arrive.
#[must_use]
pub fn test(state: &ClusterState, wall: Millis, channel: &str, by: &str) -> Notice {
    of_cluster(state, wall, Topic::Test, &format!("Test of {channel:?}, asked for by {by}."))
}

fn bounded(text: &str, longest: usize) -> String {
    text.chars().filter(|c| !c.is_control()).take(longest).collect()
}

/// What to do about it.
fn advice(topic: Topic) -> Option<&'static str> {
    match topic {
        Topic::NodeLost => Some("What ran there is started elsewhere, where it fits. Next: temps nodes list"),
        Topic::QuorumAtRisk => Some(
            "With one more lost, nothing can be changed until one returns; applications go on being served. Next: temps nodes list",
        ),
        Topic::CertificateFailed => {
            Some("It is tried again by itself. Next: temps domains list, temps domains verify NAME")
        }
        Topic::CertificateExpiring => Some("Next: temps domains list"),
        Topic::BackupFailed => Some("It is tried again by itself. Next: temps backups list"),
        Topic::DiskLow => Some("Deployments that need more are refused. Next: temps nodes list"),
        Topic::NodeTrouble => Some("Next: temps doctor"),
        Topic::QuorumLost => Some(
            "Unless the other nodes still reach each other, nothing can be changed and failed instances are not replaced. Next: temps doctor",
        ),
        Topic::AddressFailed => Some("It is retried automatically. Next: temps cluster address list"),
        Topic::Test => Some("Notices of this cluster arrive here."),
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
        | Topic::NodeRecovered
        | Topic::QuorumRestored => None,
    }
}

fn of_deployment(state: &ClusterState, d: &Deployment, what: &What, notice: &mut Notice) {
    let reason = d.cause.as_ref().map(|cause| cause.sentence_with(&|node| state.node_name(node)));
    let subject = Subject {
        word: match d.kind {
            Kind::Deploy => "Deployment",
            Kind::Rollback { .. } => "Rollback",
        },
        number: d.id.0,
        project: &notice.project,
        environment: &notice.environment,
        release: d.to.0,
        from_release: d.from.map(|release| release.0),
        phase: Some(d.phase),
        taken_over_by: state.taken_over_by(d).map(|next| next.0),
    };
    let mut lines = Vec::new();
    let commit = state.releases.get(&d.to).and_then(|release| release.spec.commit.as_ref());
    lines.extend(commit.map(|commit| format!("Commit {}", commit.line())));
    notice.title = match notice.topic {
        Topic::Started => format!("{} was accepted: {}.", subject.text(), what.line()),
        Topic::Succeeded => {
            let began = d.started_at.unwrap_or(d.created_at);
            let took = text::duration(d.ended_at.unwrap_or(state.clock).saturating_sub(began));
            lines.extend(counted(d));
            lines.extend(judged(state, d));
            format!("{} succeeded: r{} is live after {took}.", subject.text(), subject.release)
        }
        Topic::RolledBack | Topic::Failed | Topic::Cancelled => {
            let stage = stage(state, d);
            lines.extend(reason.as_ref().map(|why| format!("Why: {why}")));
            if stage != Stage::Building {
                lines.extend(at_fault(state, d));
            }
            lines.extend(counted(d));
            lines.push(format!("Next: {}", subject.next(stage).join(", ")));
            if d.phase == Phase::Failed && !matches!(stage, Stage::Last | Stage::Serving) {
                let (project, environment) = (subject.project, subject.environment);
                lines.push(format!("Go back: temps deployments rollback -p {project} -e {environment}"));
            }
            subject.failure(stage)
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
        | Topic::NodeTrouble
        | Topic::NodeRecovered
        | Topic::QuorumLost
        | Topic::QuorumRestored
        | Topic::AddressFailed
        | Topic::Test => return,
    };
    notice.lines = lines;
    let reason = bounded(&reason.unwrap_or_default(), LINE_MAX);
    let environment = state.environments.get(&d.environment);
    // Older programs do not store it, and would report another state hash.
    let has_url = version::known_by_all(state) >= version::PREVIEWS;
    notice.deployment = Some(Outcome {
        number: d.id,
        phase: d.phase,
        reason,
        commit: commit.map(|commit| commit.hash.clone()).unwrap_or_default(),
        pull_request: environment.and_then(|e| e.preview.as_ref()?.rules.pull_request),
        url: environment.filter(|_| has_url).and_then(|e| address::url(state, e)).unwrap_or_default(),
    });
}

fn stage(state: &ClusterState, d: &Deployment) -> Stage {
    let own = state.events.of(EventGroup::Of(d.id));
    own.rev().find_map(|event| Stage::begun_by(&event.what)).unwrap_or(Stage::Replacing)
}

fn counted(d: &Deployment) -> Option<String> {
    let measured = d.counted.is_known().then(|| d.counted.total())?;
    let (total, disruptions) = (measured.traffic, Disruptions::of(&measured));
    Some(format!("Traffic: {}", traffic(total.requests, total.failed(), total.app_errors, disruptions)))
}

/// What the requests said about the release.
fn judged(state: &ClusterState, d: &Deployment) -> Option<String> {
    state.events.of(EventGroup::Of(d.id)).rev().find_map(|event| {
        let What::Judged { finding } = &event.what else { return None };
        Some(format!("Judged: {}", finding.sentence()))
    })
}

/// The instance that the reason names, or else the last one that ended by itself.
fn at_fault(state: &ClusterState, d: &Deployment) -> Vec<String> {
    let named = match d.cause.as_deref() {
        Some(
            Cause::Exited { instance, .. }
            | Cause::Unhealthy { instance, .. }
            | Cause::ReleaseCommand { instance, .. },
        ) => Some(*instance),
        Some(Cause::CrashLoop { .. }) => last_crashed(state, d),
        Some(
            Cause::Traffic { .. }
            | Cause::Deadline { .. }
            | Cause::Build { .. }
            | Cause::Schema { .. }
            | Cause::Unserved { .. }
            | Cause::Cancelled { .. },
        )
        | None => None,
    };
    let Some(instance) = named.and_then(|id| state.instances.get(&id)) else { return Vec::new() };
    let mut lines = vec![format!(
        "Instance: {} ({}, {}) on {}",
        instance.id,
        instance.process,
        instance.release,
        state.node_name(instance.node)
    )];
    let exit = instance.exit.as_ref().filter(|exit| !exit.asked);
    lines.extend(exit.map(|exit| format!("Exit: {}", exit.how())));
    lines.extend(instance.last_check.as_ref().map(|check| format!("Check: {check}")));
    lines
}

fn last_crashed(state: &ClusterState, d: &Deployment) -> Option<InstanceId> {
    state.events.of(EventGroup::Of(d.id)).rev().find_map(|event| {
        let What::Crashed { instance, .. } = &event.what else { return None };
        Some(*instance)
    })
}

/// Certificates with which names are answered, that end soon at this wall time, that nothing renews, and of which that
/// was not told; with the days within which they end.
#[must_use]
pub fn expiring(state: &ClusterState, wall: Millis) -> Vec<(CertificateId, u32)> {
    let mut soon = Vec::new();
    for (id, certificate) in state.tls.certificates.iter() {
        let left = certificate.not_after.saturating_sub(wall);
        let within = WARNED.into_iter().find(|days| left <= u64::from(*days) * DAY);
        let told = state.notifications.warned.get(id).copied();
        if let Some(days) = within.filter(|days| told.is_none_or(|told| told > *days)) {
            soon.push((*id, days));
        }
    }
    // Looking at all names takes time, and nearly always there is none.
    if soon.is_empty() {
        return soon;
    }
    let names = domains::names(state);
    let certificate_for = state.tls.certificates_by_name();
    let mut names_of = BTreeMap::<CertificateId, Vec<&String>>::new();
    for name in names.keys() {
        if let Some((id, _)) = certificate_for(name) {
            names_of.entry(id).or_default().push(name);
        }
    }
    soon.retain(|(id, _)| {
        let mut shown = names_of.get(id).into_iter().flatten().copied();
        let Some(certificate) = state.tls.certificates.get(id) else { return false };
        match certificate.from {
            CertificateFrom::Uploaded => shown.next().is_some(),
            CertificateFrom::Acme => {
                let fails = |name: &String| state.tls.orders.get(name).is_some_and(|o| o.failure.is_some());
                shown.any(fails)
            }
        }
    });
    soon
}

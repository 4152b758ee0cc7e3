//! A table with each event's log format, notification topic and subject.
//!
//! The table lists every variant, including nested ones, so a new event does not compile without a row.

#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

use std::slice;

use self::EventSubject::{Instance, Nodes, Other, Rollout};
use super::{DatabaseEvent, EventKind, MachineEvent, TargetEvent};
use crate::model::{InstanceId, JobProblem, NodeId, Phase, TargetChange, Topic};
use crate::version::{
    ASSETS_FORMAT, DATABASES_FORMAT, FIRST_FORMAT, FORMAT_0_16, FORMAT_0_17, JOBS_FORMAT, LIFECYCLE_FORMAT,
    MACHINES_FORMAT, PREVIEWS_FORMAT, SECRETS_FORMAT, TIMINGS_FORMAT, VOLUMES_FORMAT,
};

#[derive(Clone, Copy, Debug)]
pub struct EventProperties<'a> {
    /// The log format that introduced the event. A cluster with an older format does not record it.
    pub format: u16,
    /// The event's notification topic. `None` if the event is not sent to notification channels.
    pub topic: Option<Topic>,
    pub subject: EventSubject<'a>,
}

/// The subject of an event. It determines where the event is shown in addition to its timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventSubject<'a> {
    /// Shown in the instance's history.
    Instance(InstanceId, NodeId),
    /// Shown in the history of each of these nodes. The event may also be copied to a deployment's timeline,
    /// but that does not send a second notification.
    Nodes(&'a [NodeId]),
    /// A step of a deployment that may explain a change in traffic. Marked in the charts of metrics.
    Rollout,
    Other,
}

type Row<'a> = (u16, Option<Topic>, EventSubject<'a>);

impl EventKind {
    #[must_use]
    pub fn properties(&self) -> EventProperties<'_> {
        let (format, topic, subject) = self.row();
        EventProperties { format, topic, subject }
    }

    /// Returns the instance that the event refers to, and its node.
    #[must_use]
    pub fn instance(&self) -> Option<(InstanceId, NodeId)> {
        let Instance(instance, node) = self.properties().subject else { return None };
        Some((instance, node))
    }

    /// Returns whether the event belongs in the given node's history.
    #[must_use]
    pub fn involves_node(&self, node: NodeId) -> bool {
        matches!(self.properties().subject, Nodes(nodes) if nodes.contains(&node))
    }

    fn row(&self) -> Row<'_> {
        match self {
            Self::Accepted { .. } => (FIRST_FORMAT, Some(Topic::Started), Rollout),
            Self::Ended { phase, .. } => (FIRST_FORMAT, topic_of_result(*phase), Rollout),
            Self::TrafficShifted { .. }
            | Self::Paused { .. }
            | Self::Resumed { .. }
            | Self::Promoted { .. }
            | Self::Analyzed { .. }
            | Self::Watching { .. }
            | Self::Reverting { .. }
            | Self::Failed { .. } => (FIRST_FORMAT, None, Rollout),
            Self::Starting { instance, node }
            | Self::Healthy { instance, node, .. }
            | Self::Admitted { instance, node }
            | Self::Unhealthy { instance, node, .. }
            | Self::Draining { instance, node, .. }
            | Self::Drained { instance, node }
            | Self::DrainTimedOut { instance, node, .. }
            | Self::Removed { instance, node, .. }
            | Self::ReleaseCommandStarted { instance, node }
            | Self::ReleaseCommandDone { instance, node }
            | Self::Crashed { instance, node, .. } => (FIRST_FORMAT, None, Instance(*instance, *node)),
            Self::Building { .. }
            | Self::Built { .. }
            | Self::Scaled { .. }
            | Self::SettingsChanged(_)
            | Self::DomainAdded { .. }
            | Self::DomainRemoved { .. }
            | Self::CertificateIssued { .. }
            | Self::MaintenanceStarted { .. }
            | Self::MaintenanceEnded { .. } => (FIRST_FORMAT, None, Other),
            Self::CertificateFailed { .. } => (FIRST_FORMAT, Some(Topic::CertificateFailed), Other),
            Self::CertificateExpiring { .. } => (FIRST_FORMAT, Some(Topic::CertificateExpiring), Other),
            Self::NodeLost { node } => (FIRST_FORMAT, Some(Topic::NodeLost), one_node(node)),
            Self::NodeReturned { node } => (FIRST_FORMAT, Some(Topic::NodeReturned), one_node(node)),
            Self::NodeDrained { node } => (FIRST_FORMAT, Some(Topic::NodeDrained), one_node(node)),
            Self::NodeRemoved { node, .. } => (FIRST_FORMAT, Some(Topic::NodeRemoved), one_node(node)),
            Self::QuorumAtRisk { node, .. } => (FIRST_FORMAT, Some(Topic::QuorumAtRisk), one_node(node)),
            Self::DiskLow { node, .. } => (FIRST_FORMAT, Some(Topic::DiskLow), one_node(node)),
            Self::NodeJoined { node }
            | Self::NodeCordoned { node, .. }
            | Self::NodeUncordoned { node, .. }
            | Self::NodeDraining { node, .. } => (FIRST_FORMAT, None, one_node(node)),
            Self::Stopped { .. }
            | Self::Started { .. }
            | Self::DomainsSkipped { .. }
            | Self::CertificateRemoved { .. } => (LIFECYCLE_FORMAT, None, Other),
            Self::BackupFailed { .. } => (SECRETS_FORMAT, Some(Topic::BackupFailed), Other),
            Self::Asleep | Self::Awake => (PREVIEWS_FORMAT, None, Other),
            Self::AssetsArchived { .. } | Self::AssetsPurged { .. } => (ASSETS_FORMAT, None, Other),
            Self::Unserved { .. } => (MACHINES_FORMAT, None, Other),
            Self::AppDown { .. } => (MACHINES_FORMAT, Some(Topic::AppDown), Other),
            Self::AppRecovered { .. } => (MACHINES_FORMAT, Some(Topic::AppRecovered), Other),
            Self::OutOfMemory { .. } => (MACHINES_FORMAT, Some(Topic::OutOfMemory), Other),
            Self::Machine { change } => machine_row(change),
            Self::SmokeTestStarted { instance, node } | Self::SmokeTestPassed { instance, node } => {
                (FORMAT_0_16, None, Instance(*instance, *node))
            }
            Self::BuildPostponed { .. } => (FORMAT_0_16, None, Other),
            Self::Storing { .. } => (TIMINGS_FORMAT, None, Other),
            Self::JobProblem { problem, .. } => match **problem {
                JobProblem::Failed { .. } => (JOBS_FORMAT, Some(Topic::JobFailed), Other),
                JobProblem::Late { .. } | JobProblem::Skipped { .. } => {
                    (JOBS_FORMAT, Some(Topic::JobMissed), Other)
                }
            },
            Self::VolumeTaskFailed { .. } | Self::VolumeMissing { .. } => {
                (VOLUMES_FORMAT, Some(Topic::VolumeFailed), Other)
            }
            Self::VolumesReplaced { .. } => (VOLUMES_FORMAT, None, Other),
            Self::Data { .. } | Self::Migration { .. } => (FORMAT_0_16, None, Other),
            Self::Database { change } => database_row(change),
            Self::Target { change } => target_row(change),
        }
    }
}

fn machine_row(event: &MachineEvent) -> Row<'_> {
    match event {
        MachineEvent::NodeDegraded { node, .. } => {
            (MACHINES_FORMAT, Some(Topic::NodeDegraded), one_node(node))
        }
        MachineEvent::NodeRecovered { node } => (MACHINES_FORMAT, Some(Topic::NodeRecovered), one_node(node)),
        MachineEvent::NodeOverdue { node } => (MACHINES_FORMAT, Some(Topic::NodeLost), one_node(node)),
        MachineEvent::NodeRebooting { node, .. } | MachineEvent::NodeRebooted { node } => {
            (MACHINES_FORMAT, None, one_node(node))
        }
        MachineEvent::AddressMoved { nodes, .. } => (MACHINES_FORMAT, None, Nodes(nodes)),
        MachineEvent::AddressFailed { .. } => (MACHINES_FORMAT, Some(Topic::AddressFailed), Nodes(&[])),
    }
}

fn database_row(event: &DatabaseEvent) -> Row<'_> {
    match event {
        DatabaseEvent::SwitchedOver { .. } => (DATABASES_FORMAT, None, Other),
        DatabaseEvent::FailedOver { out_of_memory: true, .. } => {
            (FORMAT_0_16, Some(Topic::DatabaseFailover), Other)
        }
        DatabaseEvent::FailedOver { .. } => (DATABASES_FORMAT, Some(Topic::DatabaseFailover), Other),
        DatabaseEvent::Degraded(problem) => (problem.log_format(), Some(Topic::DatabaseDegraded), Other),
        DatabaseEvent::BackupsLost => (DATABASES_FORMAT, Some(Topic::DatabaseDegraded), Other),
        DatabaseEvent::Recovered => (DATABASES_FORMAT, Some(Topic::DatabaseRecovered), Other),
    }
}

fn target_row(event: &TargetEvent) -> Row<'_> {
    match event {
        TargetEvent::TargetChanged { change: TargetChange::Rollback | TargetChange::Retry, .. } => {
            (FORMAT_0_16, Some(Topic::RolledBack), Rollout)
        }
        TargetEvent::TargetChanged { change: TargetChange::Return, .. } => {
            (FORMAT_0_16, Some(Topic::Failed), Rollout)
        }
        TargetEvent::ReleaseKept { .. }
        | TargetEvent::ValuesRestored { .. }
        | TargetEvent::LinksKept { .. }
        | TargetEvent::AlreadyLive { .. } => (FORMAT_0_16, None, Other),
        TargetEvent::SettingsKept { .. } => (crate::version::FORMAT_0_18, None, Other),
        TargetEvent::PathsBroken { .. } => (crate::version::FORMAT_0_18, Some(Topic::Warning), Other),
        TargetEvent::ReleasePromoted { .. } => (FORMAT_0_17, None, Rollout),
        TargetEvent::ProcessRecovered { .. } => (FORMAT_0_16, Some(Topic::AppRecovered), Other),
        TargetEvent::WorkerErrors { .. } => (FORMAT_0_16, Some(Topic::WorkerErrors), Other),
        TargetEvent::Blocked { .. } => (FORMAT_0_16, Some(Topic::Blocked), Other),
        TargetEvent::Unblocked { .. } => (FORMAT_0_16, Some(Topic::Unblocked), Other),
    }
}

fn topic_of_result(phase: Phase) -> Option<Topic> {
    match phase {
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
    }
}

fn one_node(node: &NodeId) -> EventSubject<'_> {
    Nodes(slice::from_ref(node))
}

//! Events shown to users. Each event is one line of a timeline.

mod data;
mod database;
mod describe;
mod event_type;
mod machine;
mod migration;
mod properties;
mod target;

use serde::{Deserialize, Serialize};

pub use self::data::DataEvent;
pub use self::database::DatabaseEvent;
pub use self::event_type::EventType;
pub use self::machine::MachineEvent;
pub use self::migration::{MigrationEvent, UnguardedReason};
pub use self::properties::{EventProperties, EventSubject};
pub use self::target::{KeptSetting, TargetEvent};
use crate::model::deployments::cause::Cause;
use crate::model::deployments::deployment::Phase;
use crate::model::deployments::finding::Finding;
use crate::model::id::{DeploymentId, EnvironmentId, Index, InstanceId, Millis, NodeId, ReleaseId};
use crate::model::projects::job::JobProblem;
use crate::model::projects::settings::SettingsChanged;
use crate::model::records::{MAX_GROUPS, Record};
use crate::model::volumes::task::{TaskFailure, TaskKind};

/// Identifies an event. IDs sort by log index, then by position within the log entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EventId {
    pub index: Index,
    /// Zero-based position among the events of the same log entry.
    #[serde(rename = "place")]
    pub position: u32,
}

/// One line of a timeline.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    pub id: EventId,
    /// Wall-clock time of the leader that proposed the log entry, in Unix milliseconds. No deadline depends on it.
    #[serde(rename = "wall")]
    pub wall_time: Millis,
    pub deployment: Option<DeploymentId>,
    pub environment: Option<EnvironmentId>,
    #[serde(rename = "what")]
    pub kind: EventKind,
}

/// Secondary index keys for events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EventGroup {
    /// The timeline of a deployment.
    ByDeployment(DeploymentId),
    /// Events that belong to no deployment.
    Standalone,
}

impl Record for Event {
    type Id = EventId;
    type Group = EventGroup;

    fn groups(&self) -> [Option<EventGroup>; MAX_GROUPS] {
        [
            Some(self.deployment.map_or(EventGroup::Standalone, EventGroup::ByDeployment)),
            None,
            None,
            None,
            None,
            None,
            None,
        ]
    }
}

/// The type of an event, with its payload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "kind")]
pub enum EventKind {
    Accepted {
        release: ReleaseId,
        /// Size of the bundle or source in bytes, or 0 if there is none.
        bytes: u64,
        /// Human-readable description of the source to build or import. Empty if there is none.
        #[serde(default)]
        source: Box<str>,
        #[serde(rename = "by")]
        actor: Box<str>,
        /// The deployment that must finish before this one starts, if any.
        #[serde(rename = "after")]
        queued_behind: Option<DeploymentId>,
        /// For a rollback, the deployment being restored.
        #[serde(rename = "back_to")]
        rollback_target: Option<DeploymentId>,
    },
    /// A node started building the image.
    Building {
        node: NodeId,
    },
    /// A build was interrupted for a more urgent one.
    BuildPostponed {
        node: NodeId,
    },
    /// The image is in the builder's container engine, and is being copied to the artifact store.
    Storing {
        node: NodeId,
    },
    /// The image is built and stored.
    Built {
        node: NodeId,
        /// Docker image ID.
        id: String,
        /// Stored size in bytes.
        bytes: u64,
    },
    AssetsArchived {
        release: ReleaseId,
        files: u64,
        /// Size of the archive in bytes.
        bytes: u64,
        /// Explains why some or all assets are missing.
        problem: Option<String>,
    },
    /// Archived assets were deleted.
    AssetsPurged {
        releases: Vec<ReleaseId>,
        #[serde(rename = "by")]
        actor: String,
    },
    /// The release command was scheduled on a node.
    #[serde(rename = "release_started")]
    ReleaseCommandStarted {
        instance: InstanceId,
        node: NodeId,
    },
    #[serde(rename = "release_done")]
    ReleaseCommandDone {
        instance: InstanceId,
        node: NodeId,
    },
    /// An instance was scheduled on a node.
    Starting {
        instance: InstanceId,
        node: NodeId,
    },
    /// An instance became ready.
    Healthy {
        instance: InstanceId,
        node: NodeId,
        /// Number of health checks that ran before the instance became ready.
        attempts: u32,
    },
    SmokeTestStarted {
        instance: InstanceId,
        node: NodeId,
    },
    SmokeTestPassed {
        instance: InstanceId,
        node: NodeId,
    },
    /// An instance was added to the routing tables.
    Admitted {
        instance: InstanceId,
        node: NodeId,
    },
    Unhealthy {
        instance: InstanceId,
        node: NodeId,
        /// Result of the last health check.
        last_check: String,
    },
    /// An instance was removed from the routing tables and is finishing its requests.
    Draining {
        instance: InstanceId,
        node: NodeId,
        /// Number of active connections when draining started.
        in_flight: u64,
        /// Whether the instance belongs to the new release. True only during a rollback.
        #[serde(rename = "new", default)]
        is_new: bool,
    },
    /// An instance has no more requests in flight.
    Drained {
        instance: InstanceId,
        node: NodeId,
    },
    /// The drain timeout expired with requests in flight. Not all of them need to fail: the instance may finish
    /// them while it stops, and an edge may retry them.
    DrainTimedOut {
        instance: InstanceId,
        node: NodeId,
        #[serde(rename = "cut")]
        aborted: u64,
    },
    /// An instance was stopped and cleaned up.
    Removed {
        instance: InstanceId,
        node: NodeId,
        /// Whether the instance had to be killed after the grace period.
        killed: bool,
        /// Whether the instance belongs to the new release. True only during a rollback.
        #[serde(rename = "new", default)]
        is_new: bool,
    },
    /// An instance exited unexpectedly.
    Crashed {
        instance: InstanceId,
        node: NodeId,
        /// `exit code 1`, `signal 9`, or an error message.
        #[serde(rename = "how")]
        exit_reason: String,
    },
    /// The new release's share of traffic changed.
    #[serde(rename = "share")]
    TrafficShifted {
        percent: u32,
        /// How long this percentage stays in effect, or 0 if the next step follows immediately.
        hold: Millis,
    },
    /// The deployment was paused and will wait after its current step.
    Paused {
        #[serde(rename = "by")]
        actor: String,
    },
    /// A paused deployment was resumed.
    Resumed {
        #[serde(rename = "by")]
        actor: String,
    },
    /// An operator skipped the hold time of the deployment's current step.
    Promoted {
        /// Whether the hold times of all later steps are skipped too.
        #[serde(rename = "all")]
        skip_all_holds: bool,
        #[serde(rename = "by")]
        actor: String,
    },
    /// Traffic analysis of the new release produced a result.
    #[serde(rename = "judged")]
    Analyzed {
        finding: Box<Finding>,
    },
    /// All instances are replaced, and the watch period has started.
    Watching {
        #[serde(rename = "millis")]
        duration: Millis,
    },
    /// The deployment is being rolled back.
    Reverting {
        cause: Box<Cause>,
        /// The release being restored, if there is one.
        to: Option<ReleaseId>,
    },
    /// The deployment's final release command failed. The new release stays live.
    Failed {
        cause: Box<Cause>,
        /// The release that stays live.
        #[serde(rename = "stays")]
        release: ReleaseId,
    },
    /// The deployment failed because too many requests reached no instance. Its release stays live.
    Unserved {
        /// Number of requests that reached no instance.
        failed: u64,
        /// Total number of requests during the deployment.
        requests: u64,
    },
    /// One of an application's processes has no serving instance.
    AppDown {
        process: String,
    },
    /// An application that was down is serving again.
    AppRecovered {
        #[serde(rename = "after")]
        downtime: Millis,
    },
    /// The kernel OOM-killed an instance.
    OutOfMemory {
        instance: InstanceId,
        node: NodeId,
    },
    /// An event about node health, a reboot or a public address.
    Machine {
        change: MachineEvent,
    },
    /// A run of a job failed or was missed.
    JobProblem {
        job: String,
        problem: Box<JobProblem>,
    },
    /// A backup, restore or move of the environment's volumes failed.
    VolumeTaskFailed {
        task: TaskKind,
        failure: TaskFailure,
    },
    /// A restore or move succeeded.
    VolumesReplaced {
        task: TaskKind,
        node: NodeId,
    },
    VolumeMissing {
        volume: String,
        node: NodeId,
    },
    Migration {
        change: Box<MigrationEvent>,
    },
    Data {
        change: Box<DataEvent>,
    },
    Database {
        change: DatabaseEvent,
    },
    Target {
        change: Box<TargetEvent>,
    },
    /// The deployment finished.
    Ended {
        phase: Phase,
        /// Number of requests that failed from a visitor's point of view, as counted by
        /// [`Traffic::errors`](crate::model::Traffic::errors). `None` if no traffic was reported.
        errors: Option<u64>,
        #[serde(default, skip_serializing_if = "crate::model::is_default")]
        incidents: crate::model::Incidents,
    },
    /// The desired instance count of a process changed.
    Scaled {
        process: String,
        instances: u32,
    },
    /// The environment was stopped. It runs no instances until the next start command or deployment.
    Stopped {
        #[serde(rename = "by")]
        actor: String,
    },
    /// An idle preview went to sleep. Nothing runs until the next request.
    Asleep,
    /// A request woke a sleeping preview.
    Awake,
    /// A stopped environment was started again.
    Started {
        #[serde(rename = "by")]
        actor: String,
    },
    /// A release was deployed without some of its domains because they now belong to another environment.
    #[serde(rename = "names_stay")]
    DomainsSkipped {
        names: Vec<String>,
    },
    SettingsChanged(SettingsChanged),
    DomainAdded {
        name: String,
        #[serde(rename = "by")]
        actor: String,
    },
    DomainRemoved {
        name: String,
        #[serde(rename = "by")]
        actor: String,
    },
    /// A certificate was issued or uploaded.
    CertificateIssued {
        names: Vec<String>,
        issuer: String,
        /// The user who uploaded the certificate, or `None` if it was ordered through ACME.
        #[serde(rename = "by")]
        actor: Option<String>,
    },
    CertificateRemoved {
        names: Vec<String>,
        #[serde(rename = "by")]
        actor: String,
    },
    /// A certificate order failed. Not emitted again if retries fail too.
    CertificateFailed {
        name: String,
        #[serde(rename = "why")]
        reason: String,
    },
    /// A certificate expires soon and will not be renewed automatically.
    CertificateExpiring {
        names: Vec<String>,
        /// Whole days until expiry.
        days: u64,
    },
    /// A scheduled backup failed. Emitted on the first failure, then once a day while backups keep failing.
    BackupFailed {
        /// Name of the backup destination.
        #[serde(rename = "place")]
        destination: String,
        #[serde(rename = "why")]
        reason: String,
    },
    /// Maintenance mode was enabled, so edges respond with 503 instead of forwarding requests.
    #[serde(rename = "maintenance_began")]
    MaintenanceStarted {
        #[serde(rename = "by")]
        actor: String,
    },
    MaintenanceEnded {
        #[serde(rename = "by")]
        actor: String,
    },
    /// A node missed its heartbeats for longer than its lease.
    NodeLost {
        node: NodeId,
    },
    /// One more node failure would break quorum.
    QuorumAtRisk {
        /// The most recently lost node.
        node: NodeId,
        /// Number of nodes that are up.
        #[serde(rename = "up")]
        up_count: u64,
        #[serde(rename = "of")]
        total: u64,
    },
    /// A disk that the node uses for deployments is nearly full.
    DiskLow {
        node: NodeId,
        /// Approximate free space in bytes.
        #[serde(rename = "free")]
        free_bytes: u64,
    },
    /// A node that was marked as lost is reachable again.
    NodeReturned {
        node: NodeId,
    },
    NodeJoined {
        node: NodeId,
    },
    /// A node was cordoned, so no new instances are placed on it.
    NodeCordoned {
        node: NodeId,
        #[serde(rename = "by")]
        actor: String,
    },
    /// A node accepts new instances again.
    NodeUncordoned {
        node: NodeId,
        #[serde(rename = "by")]
        actor: String,
    },
    /// A node's instances are being moved to other nodes.
    NodeDraining {
        node: NodeId,
        #[serde(rename = "by")]
        actor: String,
    },
    /// A node has finished draining.
    NodeDrained {
        node: NodeId,
    },
    /// A node was permanently removed.
    NodeRemoved {
        node: NodeId,
        /// Stored here because the node's record no longer exists.
        name: String,
        #[serde(rename = "by")]
        actor: String,
    },
}

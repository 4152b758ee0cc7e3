//! What happened, in the words that users read. One event is one line of a timeline.

mod machine;
mod words;

use serde::{Deserialize, Serialize};

pub use self::machine::MachineEvent;
use super::deployment::{Cause, Phase};
use super::finding::Finding;
use super::id::{DeploymentId, EnvironmentId, Index, InstanceId, Millis, NodeId, ReleaseId};
use super::records::{GROUPS, Record};
use super::settings::SettingsChanged;

/// Where an event stands: the log index that caused it, then its place among that entry's events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EventId {
    /// Log index.
    pub index: Index,
    /// Place, from 0.
    pub place: u32,
}

/// One line of a timeline.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Its place in the order of everything.
    pub id: EventId,
    /// Wall time of the leader that proposed it, in Unix milliseconds. For display only.
    pub wall: Millis,
    /// The deployment it belongs to, if one.
    pub deployment: Option<DeploymentId>,
    /// The environment it belongs to, if one.
    pub environment: Option<EnvironmentId>,
    /// What happened.
    pub what: What,
}

/// By what events are found.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EventGroup {
    /// The timeline of a deployment.
    Of(DeploymentId),
    /// What belongs to no deployment.
    Alone,
}

impl Record for Event {
    type Id = EventId;
    type Group = EventGroup;

    fn groups(&self) -> [Option<EventGroup>; GROUPS] {
        [Some(self.deployment.map_or(EventGroup::Alone, EventGroup::Of)), None, None, None, None, None]
    }
}

/// What happened.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "kind")]
pub enum What {
    /// A deployment was accepted.
    Accepted {
        /// Its release.
        release: ReleaseId,
        /// Size of the bundle or of the source in bytes; 0 where there is none.
        bytes: u64,
        /// What is built or imported, for a person; empty where nothing is.
        #[serde(default)]
        source: Box<str>,
        /// Who asked.
        by: Box<str>,
        /// The deployment it waits for, if one.
        after: Option<DeploymentId>,
        /// For a rollback: the deployment it goes back to.
        back_to: Option<DeploymentId>,
    },
    /// A node makes its image.
    Building {
        /// Which.
        node: NodeId,
    },
    /// The image is made.
    Built {
        /// Where.
        node: NodeId,
        /// The image's identity for Docker.
        id: String,
        /// Its stored size in bytes.
        bytes: u64,
    },
    /// The assets of a release were collected.
    AssetsArchived {
        /// Of which release.
        release: ReleaseId,
        /// How many.
        files: u64,
        /// Size of the archive.
        bytes: u64,
        /// Why some or all are missing.
        problem: Option<String>,
    },
    /// Archived assets were deleted.
    AssetsPurged {
        /// Of which releases.
        releases: Vec<ReleaseId>,
        /// Who asked.
        by: String,
    },
    /// The release command was asked for.
    ReleaseStarted {
        /// The instance that runs it.
        instance: InstanceId,
        /// Where.
        node: NodeId,
    },
    /// The release command ended well.
    ReleaseDone {
        /// The instance that ran it.
        instance: InstanceId,
        /// Where.
        node: NodeId,
    },
    /// An instance was asked for.
    Starting {
        /// Which.
        instance: InstanceId,
        /// Where.
        node: NodeId,
    },
    /// An instance became ready.
    Healthy {
        /// Which.
        instance: InstanceId,
        /// Where.
        node: NodeId,
        /// Checks it took.
        attempts: u32,
    },
    /// An instance was put into the tables.
    Admitted {
        /// Which.
        instance: InstanceId,
        /// Where.
        node: NodeId,
    },
    /// An instance stopped being healthy.
    Unhealthy {
        /// Which.
        instance: InstanceId,
        /// Where.
        node: NodeId,
        /// The last answer to its health check.
        last_check: String,
    },
    /// An instance was withdrawn.
    Draining {
        /// Which.
        instance: InstanceId,
        /// Where.
        node: NodeId,
        /// Connections in flight at that moment.
        in_flight: u64,
        /// It belongs to the release that is being taken back.
        #[serde(default)]
        new: bool,
    },
    /// Nothing is in flight any more.
    Drained {
        /// Which.
        instance: InstanceId,
        /// Where.
        node: NodeId,
    },
    /// The drain timeout passed and requests were cut.
    DrainTimedOut {
        /// Which.
        instance: InstanceId,
        /// Where.
        node: NodeId,
        /// Requests that were cut.
        cut: u64,
    },
    /// An instance ended as asked and its traces are gone.
    Removed {
        /// Which.
        instance: InstanceId,
        /// Where.
        node: NodeId,
        /// It had to be killed after the grace period.
        killed: bool,
        /// It belongs to the release that is being taken back.
        #[serde(default)]
        new: bool,
    },
    /// An instance ended unasked.
    Crashed {
        /// Which.
        instance: InstanceId,
        /// Where.
        node: NodeId,
        /// `exit code 1`, `signal 9`, or an error.
        how: String,
    },
    /// The new release gets another share of the requests.
    Share {
        /// In percent.
        percent: u32,
        /// For how long; 0 where the next step follows at once.
        hold: Millis,
    },
    /// It waits after its current step.
    Paused {
        /// Who asked.
        by: String,
    },
    /// It goes on.
    Resumed {
        /// Who asked.
        by: String,
    },
    /// It does not wait any longer where it was to wait.
    Promoted {
        /// Nor anywhere after that.
        all: bool,
        /// Who asked.
        by: String,
    },
    /// What the requests to the new release say about it.
    Judged {
        /// What was found.
        finding: Box<Finding>,
    },
    /// All instances are replaced; the release is observed.
    Watching {
        /// For how long.
        millis: Millis,
    },
    /// The deployment is taken back.
    Reverting {
        /// Why.
        cause: Box<Cause>,
        /// To which release, if there is one.
        to: Option<ReleaseId>,
    },
    /// The last thing to do failed; the release stays all the same.
    Failed {
        /// Why.
        cause: Box<Cause>,
        /// Which.
        stays: ReleaseId,
    },
    /// Too many requests reached no instance, so the deployment fails. Its release stays.
    Unserved {
        /// Requests that reached no instance.
        failed: u64,
        /// All requests during the deployment.
        requests: u64,
    },
    /// An application has no instance of a process that serves.
    AppDown {
        /// The process.
        process: String,
    },
    /// An application that was down serves again.
    AppRecovered {
        /// How long it was down.
        after: Millis,
    },
    /// The kernel killed an instance for lack of memory.
    OutOfMemory {
        /// The instance.
        instance: InstanceId,
        /// Its node.
        node: NodeId,
    },
    /// Something else happened to a node, or to a public address.
    Machine {
        /// What happened.
        change: MachineEvent,
    },
    /// The deployment ended.
    Ended {
        /// How.
        phase: Phase,
        /// See [`Traffic::errors`](super::Traffic::errors); `None` where no traffic is known.
        errors: Option<u64>,
    },
    /// The number of wanted instances changed.
    Scaled {
        /// Of which process.
        process: String,
        /// To how many.
        instances: u32,
    },
    /// Nothing of the environment runs until it is started or deployed to.
    Stopped {
        /// Who asked.
        by: String,
    },
    /// Nobody asked for the preview: nothing of it runs until somebody does.
    Asleep,
    /// Somebody asked for a preview that slept.
    Awake,
    /// What was stopped runs again.
    Started {
        /// Who asked.
        by: String,
    },
    /// A release that had names goes without them, as they belong to somebody else by now.
    NamesStay {
        /// Which.
        names: Vec<String>,
    },
    /// Settings of the environment changed.
    SettingsChanged(SettingsChanged),
    /// A name was given to the environment.
    DomainAdded {
        /// Which.
        name: String,
        /// Who asked.
        by: String,
    },
    /// A name was taken from the environment.
    DomainRemoved {
        /// Which.
        name: String,
        /// Who asked.
        by: String,
    },
    /// There is a new certificate.
    CertificateIssued {
        /// For which names.
        names: Vec<String>,
        /// Who signed it.
        issuer: String,
        /// Who gave it; nobody where it was ordered.
        by: Option<String>,
    },
    /// A certificate was forgotten.
    CertificateRemoved {
        /// For which names it was.
        names: Vec<String>,
        /// Who asked.
        by: String,
    },
    /// A certificate could not be ordered, for the first time in a row.
    CertificateFailed {
        /// For which name.
        name: String,
        /// Why.
        why: String,
    },
    /// A certificate ends soon, and nothing renews it.
    CertificateExpiring {
        /// For which names.
        names: Vec<String>,
        /// So many whole days are left.
        days: u64,
    },
    /// A backup on a schedule could not be saved, for the first time in a row or in a day.
    BackupFailed {
        /// The name of the place for it.
        place: String,
        /// Why.
        why: String,
    },
    /// The edges answer the environment's requests from now on, and not its application.
    MaintenanceBegan {
        /// Who asked.
        by: String,
    },
    /// The application answers again.
    MaintenanceEnded {
        /// Who asked.
        by: String,
    },
    /// A node was declared lost.
    NodeLost {
        /// Which.
        node: NodeId,
    },
    /// Exactly as many nodes are left as it takes to change anything.
    QuorumAtRisk {
        /// The node that was lost last.
        node: NodeId,
        /// Nodes that count.
        up: u64,
        /// All nodes.
        of: u64,
    },
    /// The fullest disk of a node that deployments need is nearly full.
    DiskLow {
        /// Which.
        node: NodeId,
        /// Free space on it in bytes, coarsely.
        free: u64,
    },
    /// A lost node returned.
    NodeReturned {
        /// Which.
        node: NodeId,
    },
    /// A node joined the cluster.
    NodeJoined {
        /// Which.
        node: NodeId,
    },
    /// Nothing new is placed on a node.
    NodeCordoned {
        /// Which.
        node: NodeId,
        /// Who asked.
        by: String,
    },
    /// A node takes instances again.
    NodeUncordoned {
        /// Which.
        node: NodeId,
        /// Who asked.
        by: String,
    },
    /// What runs on a node is moved elsewhere.
    NodeDraining {
        /// Which.
        node: NodeId,
        /// Who asked.
        by: String,
    },
    /// Nothing is left on a node that is drained.
    NodeDrained {
        /// Which.
        node: NodeId,
    },
    /// A node was removed for good.
    NodeRemoved {
        /// Which.
        node: NodeId,
        /// Its name: the cluster knows no node of that number any more.
        name: String,
        /// Who asked.
        by: String,
    },
}

impl What {
    /// The instance it is about, if one.
    #[must_use]
    pub fn instance(&self) -> Option<(InstanceId, NodeId)> {
        match self {
            What::Starting { instance, node }
            | What::Healthy { instance, node, .. }
            | What::Admitted { instance, node }
            | What::Unhealthy { instance, node, .. }
            | What::Draining { instance, node, .. }
            | What::Drained { instance, node }
            | What::DrainTimedOut { instance, node, .. }
            | What::Removed { instance, node, .. }
            | What::ReleaseStarted { instance, node }
            | What::ReleaseDone { instance, node }
            | What::Crashed { instance, node, .. } => Some((*instance, *node)),
            _ => None,
        }
    }
}

//! Enums for the states that API messages carry as strings.
//!
//! Each string field that holds a state has a method of the same name that parses it. Use the method in
//! conditions, as in `node.status()`. Display the original string, because a newer node may send a state that
//! this version does not know.

use temps_core::backups::exposure::DataKind;
use temps_core::model::{EnvironmentStatus, EventType, Phase, RunState, TaskKind};
use temps_core::recovery::report::ItemKind;
pub use temps_core::text::log_stream::LogStream;

use crate::proto;

temps_core::named_enum! {
    /// Whether a deployment rolls out a new release or an earlier one.
    pub enum DeploymentType {
        Deploy = "deploy",
        Rollback = "rollback",
    }

    /// The lifecycle state of an environment, which determines whether it should be running.
    pub enum Standing {
        Open = "open",
        Stopped = "stopped",
        Asleep = "asleep",
        Removing = "removing",
    }

    /// Combines the desired and the observed state of an instance.
    pub enum InstanceState {
        Starting = "starting",
        Running = "running",
        Ready = "ready",
        Serving = "serving",
        Unready = "unready",
        Unreachable = "unreachable",
        Hung = "hung",
        Draining = "draining",
        Stopping = "stopping",
        Exited = "exited",
        Gone = "gone",
        Lost = "lost",
    }

    /// Whether a node has contacted the leader within its lease.
    pub enum NodeState {
        Up = "up",
        Lost = "lost",
    }

    /// Work that a node must finish before it is drained, apart from stopping its instances.
    pub enum DrainWork {
        Building = "building",
        Volumes = "volumes",
        Moving = "moving",
        Copying = "copying",
    }

    /// The state of a release's asset archive.
    pub enum ArchiveState {
        Pending = "pending",
        Stored = "stored",
        Empty = "empty",
        Purged = "purged",
    }

    /// The overall state of a managed database.
    pub enum DatabaseState {
        Creating = "creating",
        Restoring = "restoring",
        Failed = "failed",
        Ready = "ready",
        Changing = "changing",
        Degraded = "degraded",
        Down = "down",
        Removing = "removing",
    }

    /// The current role or activity of one copy of a managed database, such as its primary or a standby.
    pub enum CopyRole {
        Primary = "primary",
        Synchronous = "synchronous",
        Standby = "standby",
        Disconnected = "disconnected",
        Cloning = "cloning",
        Starting = "starting",
        Stopped = "stopped",
        Down = "down",
    }

    /// The state of an application's volume.
    pub enum VolumeState {
        InUse = "in_use",
        Unused = "unused",
        Replaced = "replaced",
        Missing = "missing",
        Lost = "lost",
    }

    /// The state of a kept volume, which holds the data of a removed container.
    pub enum KeptState {
        Kept = "kept",
        Adopted = "adopted",
        Missing = "missing",
        Lost = "lost",
    }

    /// The kind of operation that a volume task performs on an environment's volumes.
    pub enum TaskType {
        Backup = "backup",
        Restore = "restore",
        Move = "move",
        Adoption = "adoption",
    }

    /// The progress or the result of a volume task.
    pub enum TaskState {
        Running = "running",
        Succeeded = "succeeded",
        Failed = "failed",
        Cancelled = "cancelled",
    }

    /// The progress of one item of a recovery.
    pub enum RecoveryState {
        Working = "working",
        Blocked = "blocked",
        Done = "done",
    }

    /// The level of a finding of `temps doctor`.
    pub enum Severity {
        Ok = "ok",
        Warning = "warning",
        Problem = "problem",
    }

    /// Where a domain was configured.
    pub enum DomainSource {
        Added = "added",
        Release = "release",
        Default = "default",
        Former = "former",
    }

    /// How the cluster got a certificate.
    pub enum CertificateSource {
        Acme = "acme",
        Uploaded = "uploaded",
    }
}

macro_rules! parsed_fields {
    ($($message:ident.$field:ident: $type:ident,)*) => {$(
        impl proto::$message {
            /// Parses the field of the same name. Returns `None` for an unknown value.
            #[must_use]
            pub fn $field(&self) -> Option<$type> {
                $type::from_name(&self.$field)
            }
        }
    )*};
}

parsed_fields! {
    Deployment.phase: Phase,
    Deployment.kind: DeploymentType,
    Event.kind: EventType,
    EnvironmentStatus.standing: Standing,
    Instance.state: InstanceState,
    Node.status: NodeState,
    LeftOnNode.state: DrainWork,
    AssetArchive.state: ArchiveState,
    JobRun.state: RunState,
    Database.state: DatabaseState,
    DatabaseCopy.role: CopyRole,
    Volume.state: VolumeState,
    KeptVolume.state: KeptState,
    VolumeTask.kind: TaskType,
    VolumeTask.state: TaskState,
    Exposure.kind: DataKind,
    RecoveryItem.kind: ItemKind,
    RecoveryItem.state: RecoveryState,
    Diagnosis.level: Severity,
    Domain.origin: DomainSource,
    Certificate.origin: CertificateSource,
}

impl proto::LogLine {
    /// Says where the line comes from, as in `i7 on n1`.
    #[must_use]
    pub fn origin(&self) -> String {
        match (self.instance.as_str(), LogStream::from_name(&self.stream)) {
            (_, Some(LogStream::Request)) => format!("edge on {}", self.node),
            ("", _) => self.node.clone(),
            (instance, _) => {
                let release = self.release.map(|id| format!(" (r{id})")).unwrap_or_default();
                format!("{instance}{release} on {}", self.node)
            }
        }
    }
}

impl proto::LogsRequest {
    /// Whether the request is a search of everything that is kept, and not for the end of the instances' logs.
    #[must_use]
    pub fn is_search(&self) -> bool {
        [&self.search, &self.level, &self.since, &self.until].iter().any(|filter| !filter.is_empty())
    }
}

impl proto::DatabaseCopy {
    /// Returns whether this database copy is the primary, or is replicating from the primary.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        matches!(self.role(), Some(CopyRole::Primary | CopyRole::Synchronous | CopyRole::Standby))
    }
}

impl From<&EnvironmentStatus> for Standing {
    fn from(status: &EnvironmentStatus) -> Self {
        match status {
            EnvironmentStatus::Active => Self::Open,
            EnvironmentStatus::Stopped => Self::Stopped,
            EnvironmentStatus::Asleep => Self::Asleep,
            EnvironmentStatus::Removing { .. } => Self::Removing,
        }
    }
}

impl From<TaskKind> for TaskType {
    fn from(kind: TaskKind) -> Self {
        match kind {
            TaskKind::Backup => Self::Backup,
            TaskKind::Restore => Self::Restore,
            TaskKind::Move => Self::Move,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::NodeState;
    use crate::proto::Node;
    use crate::wording::machine;

    #[test]
    fn state_of_a_newer_node_is_displayed() {
        for (name, parsed) in [("lost", Some(NodeState::Lost)), ("suspended", None)] {
            let node = Node { status: name.to_owned(), ..Node::default() };
            assert_eq!(node.status(), parsed);
            assert_eq!(machine::status(&node), name);
        }
    }
}

//! Commands for volumes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::model::{
    BackupPlace, Deletion, EnvironmentId, Index, InstanceId, KeptData, NodeId, Snapshot, TaskKind, TaskStage,
    UnsavedData, VolumeId, VolumeKeyId,
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VolumeCommand {
    /// A user's request for a task.
    Request {
        project: String,
        environment: String,
        request: TaskRequest,
    },
    Cancel {
        project: String,
        environment: String,
    },
    Remove {
        project: String,
        volume: VolumeId,
    },
    /// Records in the audit log that the password of the backups was shown.
    ShowKey,
    /// The leader begins a scheduled backup, or the move of a drain.
    Due {
        environment: EnvironmentId,
        /// The set's last task. The command has no effect if there has been another.
        after: Index,
        request: TaskRequest,
        /// Why the task cannot begin, in which case it is recorded as failed.
        refusal: Option<String>,
    },
    /// A node has finished a stage of a volume task. The snapshots in `result` depend on the kind of task:
    ///
    /// - Backup: all snapshots in the repository, newest first.
    /// - Restore: the snapshot that was saved or loaded, followed by the repository's other snapshots.
    /// - Any other task: the snapshot that was saved or loaded comes first.
    Finished {
        environment: EnvironmentId,
        task: Index,
        stage: TaskStage,
        result: Result<Vec<Snapshot>, String>,
    },
    /// The volumes of one generation that a node has, with their sizes if it has measured them.
    Found {
        environment: EnvironmentId,
        node: NodeId,
        generation: Index,
        volumes: BTreeMap<String, Option<u64>>,
    },
    Deleted {
        environment: EnvironmentId,
        node: NodeId,
        deletion: Deletion,
    },
    /// A user's request to copy the data of `volume`, which is not in use, into the application's volume
    /// `name`. Without a name, the data goes to the volume that has its original name or path.
    Adopt {
        project: String,
        /// The environment that gets the data. `None` for the one that wrote it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        environment: Option<String>,
        volume: VolumeId,
        name: Option<String>,
    },
    Report {
        node: NodeId,
        report: DataReport,
    },
    /// A user's request to change the password that encrypts volume backups.
    RotateKey,
    /// A node has tried to switch all backup repositories in the location `place` to the password identified
    /// by `key`.
    KeyApplied {
        key: VolumeKeyId,
        place: BackupPlace,
        failure: Option<String>,
    },
    /// A node has found a backup repository whose password is newer than the one in the cluster state. This
    /// happens when the cluster was recovered from a backup that predates a password change.
    KeyFound {
        key: VolumeKeyId,
    },
    /// A backup task has applied the retention rules without making a backup. `kept` lists the backups that remain.
    Pruned {
        environment: EnvironmentId,
        task: Index,
        kept: Vec<Snapshot>,
    },
}

/// A node's report about data outside the current volumes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DataReport {
    /// Newly found paths where a running container stores data outside its volumes.
    Unsaved { instance: InstanceId, places: Vec<UnsavedData> },
    /// The node has created or updated a kept volume, which holds the data of a removed container.
    Kept(Box<KeptData>),
    /// The node has deleted a kept volume.
    Dropped(VolumeId),
    /// An old volume has disappeared from its node or reappeared. Old volumes are those that were replaced,
    /// or whose environment was removed.
    Presence { environment: EnvironmentId, volume: VolumeId, is_missing: bool },
}

/// A request to back up, restore or move an environment's volumes. If `node` is `None`, the cluster chooses
/// the target node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TaskRequest {
    Backup,
    /// `backup` is the ID of a snapshot, or `None` for the newest.
    Restore {
        backup: Option<String>,
        node: Option<NodeId>,
    },
    Move {
        node: Option<NodeId>,
    },
}

impl TaskRequest {
    #[must_use]
    pub fn kind(&self) -> TaskKind {
        match self {
            Self::Backup => TaskKind::Backup,
            Self::Restore { .. } => TaskKind::Restore,
            Self::Move { .. } => TaskKind::Move,
        }
    }
}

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
    /// A node has finished a stage of a task. For a backup, `result` lists all snapshots in the repository,
    /// newest first. For other tasks, it starts with the snapshot that was saved or loaded. For a restore,
    /// the repository's other snapshots follow.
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
    /// A user's request to copy a kept volume's data into the volume `name`. Without a name, the data goes to
    /// the volume that is mounted at the same path.
    Adopt {
        project: String,
        volume: VolumeId,
        name: Option<String>,
    },
    Report {
        node: NodeId,
        report: DataReport,
    },
    /// A user's request to change the password of the backups.
    RotateKey,
    /// A node has tried to switch all backup repositories in `place` to the password `key`.
    KeyApplied {
        key: VolumeKeyId,
        place: BackupPlace,
        failure: Option<String>,
    },
    /// A repository uses a newer password than the state knows, because the cluster was recovered from an older
    /// backup.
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
    /// Newly found paths with unsaved data in a running container.
    Unsaved { instance: InstanceId, places: Vec<UnsavedData> },
    /// A kept volume is new, or its record has changed.
    Kept(Box<KeptData>),
    /// The node has deleted a kept volume.
    Dropped(VolumeId),
    /// An old volume has disappeared from its node or reappeared. Old volumes are those that were replaced,
    /// or whose environment was removed.
    Presence { environment: EnvironmentId, volume: VolumeId, is_missing: bool },
}

/// Without a `node`, the cluster chooses one.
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

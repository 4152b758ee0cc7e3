//! A backup, restore or move of an environment's volumes.

use serde::{Deserialize, Serialize};

use super::container_data::Adoption;
use super::volume::{BackupPlace, Snapshot};
use crate::model::id::{Index, Millis, NodeId};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TaskKind {
    Backup,
    Restore,
    Move,
}

impl TaskKind {
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Backup => "backup",
            Self::Restore => "restore",
            Self::Move => "move",
        }
    }
}

/// The stages of each kind of task, in order:
///
/// - backup: `Saving`
/// - restore: `Loading`, `Waiting`, `Stopping`, `Starting`
/// - move: all stages
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TaskStage {
    /// The node that has the volumes writes a snapshot.
    Saving,
    /// The target node fills new volumes from the snapshot.
    Loading,
    /// The task waits for deployments and jobs to finish, and for the target node to fetch the image.
    Waiting,
    /// The instances are drained and stopped.
    Stopping,
    /// The node that has the volumes saves the changes since the first snapshot.
    SavingChanges,
    /// The target node applies the saved changes to the new volumes.
    LoadingChanges,
    /// The new volumes are the current ones, and the instances start.
    Starting,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeTask {
    /// The index of the entry that began the task.
    pub id: Index,
    pub kind: TaskKind,
    pub stage: TaskStage,
    /// `None` for a scheduled backup, or the move of a drain.
    pub requested_by: Option<String>,
    /// Wall-clock time.
    pub started_at: Millis,
    /// The node that has the volumes when the task has finished.
    pub target: NodeId,
    /// The location of the backup repository. A move uses a temporary repository on the target node.
    pub place: BackupPlace,
    /// The snapshot to load. If `None`, a restore loads the newest snapshot in the repository. After a
    /// cluster recovery, that snapshot may be newer than any that the cluster state lists.
    pub snapshot: Option<Snapshot>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub adoption: Option<Adoption>,
}

impl VolumeTask {
    /// Whether no instance may run.
    #[must_use]
    pub fn holds_instances(&self) -> bool {
        (TaskStage::Stopping..TaskStage::Starting).contains(&self.stage)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinishedTask {
    pub id: Index,
    pub kind: TaskKind,
    pub requested_by: Option<String>,
    /// Wall-clock times.
    pub started_at: Millis,
    pub ended_at: Millis,
    /// `None` if the task could not begin.
    pub target: Option<NodeId>,
    /// The snapshot that was saved or restored.
    pub snapshot: Option<Snapshot>,
    pub failure: Option<TaskFailure>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub adoption: Option<Adoption>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TaskFailure {
    /// A node's message, in the form `problem: details`.
    Reported(String),
    NodeLost(NodeId),
    NodeDegraded(NodeId),
    Cancelled,
}

impl TaskFailure {
    #[must_use]
    pub fn describe(&self, node_name: &dyn Fn(NodeId) -> String) -> String {
        match self {
            Self::Reported(reason) => reason.clone(),
            Self::NodeLost(node) => format!("{} was lost", node_name(*node)),
            Self::NodeDegraded(node) => format!("{} is degraded", node_name(*node)),
            Self::Cancelled => "it was cancelled".to_owned(),
        }
    }

    /// Returns the failure without its details, so that repeats of the same problem can be recognized.
    ///
    /// Do not change how the message is split. The result decides whether `apply` emits an event, and
    /// existing log entries, which store only the node's message, must replay with the same events.
    pub(crate) fn kind(&self) -> FailureKind<'_> {
        match self {
            Self::Reported(message) => {
                let problem = message.split_once(": ").map_or(message.as_str(), |(problem, _)| problem);
                FailureKind::Reported { problem }
            }
            Self::NodeLost(node) => FailureKind::NodeLost(*node),
            Self::NodeDegraded(node) => FailureKind::NodeDegraded(*node),
            Self::Cancelled => FailureKind::Cancelled,
        }
    }
}

/// A [`TaskFailure`] without the details that differ between attempts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FailureKind<'a> {
    /// A failure that a node has reported. The log stores only the error message, so `problem` is the part of
    /// that message before the first colon.
    Reported {
        problem: &'a str,
    },
    NodeLost(NodeId),
    NodeDegraded(NodeId),
    Cancelled,
}

/// Consecutive failures of one kind of task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailureSeries {
    pub count: u32,
    pub last: TaskFailure,
    /// When the task is tried again, on the cluster clock.
    pub retry_at: Millis,
    /// When a failure was last reported, on the cluster clock.
    pub reported_at: Millis,
}

//! The volumes of an environment, and their backups.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::task::{FailureSeries, FinishedTask, VolumeTask};
use crate::model::id::{EnvironmentId, Index, Millis, NodeId, VolumeId};
use crate::model::projects::job::CronSchedule;
use crate::model::records::{MAX_GROUPS, Record};

/// `[backup]` of temps.toml.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupRules {
    /// Whether backups are made without a request.
    pub enabled: bool,
    /// The name of a backup destination. `None` for another node.
    pub to: Option<String>,
    /// `None` for once a night.
    pub schedule: Option<CronSchedule>,
    /// Whether the application is paused during the second pass.
    pub pause: bool,
    pub max_pause: Millis,
    pub keep: Retention,
}

impl Default for BackupRules {
    fn default() -> Self {
        let keep = Retention { last: 3, daily: 7, weekly: 4, monthly: 6 };
        Self { enabled: true, to: None, schedule: None, pause: true, max_pause: 30_000, keep }
    }
}

/// Retention rules: how many of the newest backups are kept, and how many daily, weekly and monthly ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    pub last: u32,
    pub daily: u32,
    pub weekly: u32,
    pub monthly: u32,
}

impl Retention {
    /// The limit of each count.
    pub const MAX_COUNT: u32 = 100;
}

/// All volumes of one environment. They are backed up, restored and moved together. The record outlives the
/// environment, unless that is a preview.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeSet {
    pub id: EnvironmentId,
    pub project: String,
    pub environment: String,
    pub preview: bool,
    /// Whether the volumes are older than their record. Before log format 23, they then have no backups unless
    /// `[backup]` asks for them.
    pub is_adopted: bool,
    /// Identifies the volumes that instances mount: 0, or the ID of the task that filled them. The volumes of one
    /// generation are all on one node.
    pub generation: Index,
    /// The volumes that a node has reported, including those of earlier generations.
    pub volumes: Vec<Volume>,
    /// Newest first.
    pub backups: Vec<VolumeBackup>,
    /// The wall-clock time up to which the backup schedule is handled.
    pub handled_until: Millis,
    pub task: Option<VolumeTask>,
    /// The last finished tasks, newest first.
    pub history: Vec<FinishedTask>,
    pub backup_failures: Option<FailureSeries>,
    pub move_failures: Option<FailureSeries>,
    /// What nodes must delete. They delete nothing else, except the volumes of removed previews.
    pub deletions: BTreeSet<(NodeId, Deletion)>,
    /// Whether the environment was stopped because its node was removed. A restore then starts it.
    pub is_stopped_by_loss: bool,
    /// Whether the instances that a failed task has stopped are starting again.
    pub is_restarting: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    pub id: VolumeId,
    /// The key in `[volumes]`.
    pub name: String,
    pub generation: Index,
    /// The node may have been removed.
    pub node: NodeId,
    /// `None` until it is measured.
    pub bytes: Option<u64>,
    /// Whether the volume has disappeared from its node.
    pub is_missing: bool,
}

/// A backup that was verified by reading it back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeBackup {
    pub snapshot: Snapshot,
    pub place: BackupPlace,
}

/// A snapshot in a restic repository.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// The first hexadecimal digits of restic's ID.
    pub id: String,
    /// Wall-clock time.
    pub taken_at: Millis,
    pub bytes: u64,
    /// The names of the volumes in the snapshot.
    pub volumes: BTreeSet<String>,
}

/// Where an environment's repository is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupPlace {
    Node(NodeId),
    /// The name of a backup destination.
    Destination(String),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Deletion {
    Volume {
        name: String,
        generation: Index,
    },
    /// The incomplete volumes of a task that failed.
    Generation(Index),
    /// The node's repository for the environment.
    Backups,
}

impl VolumeSet {
    /// Returns the volumes of the current generation.
    pub fn current(&self) -> impl Iterator<Item = &Volume> {
        self.volumes.iter().filter(|volume| volume.generation == self.generation)
    }

    /// Returns the names of the current generation's volumes that wait to be deleted.
    pub fn removed_names(&self) -> impl Iterator<Item = &String> {
        self.deletions.iter().filter_map(|(_, deletion)| match deletion {
            Deletion::Volume { name, generation } => (*generation == self.generation).then_some(name),
            Deletion::Generation(_) | Deletion::Backups => None,
        })
    }

    /// Returns the size of the current volumes, as far as it is known.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.current().filter_map(|volume| volume.bytes).fold(0, u64::saturating_add)
    }

    /// Returns the ID of the last finished task, or 0.
    #[must_use]
    pub fn last_task(&self) -> Index {
        self.history.first().map_or(0, |task| task.id)
    }
}

/// Indexes the sets that have a task, or are restarting.
impl Record for VolumeSet {
    type Id = EnvironmentId;
    type Group = ();

    fn groups(&self) -> [Option<()>; MAX_GROUPS] {
        [(self.task.is_some() || self.is_restarting).then_some(()), None, None, None, None, None, None]
    }
}

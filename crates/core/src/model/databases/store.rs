//! What the containers of a database write: Patroni's keys, and reports. Times are Unix milliseconds.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::database::CopyStatus;
use crate::model::id::{CopyId, Index, Millis, ProjectId};
use crate::model::records::{MAX_GROUPS, Record};

/// A change to this record makes no plan stale, and rebuilds no routing table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseStore {
    pub keys: BTreeMap<String, StoredKey>,
    /// The last report of each part, by the part's name.
    pub reports: BTreeMap<String, PartReport>,
    pub archive: WalArchiveStatus,
    pub backups: RepositoryStatus,
    /// When the backup destination last changed, on the cluster clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backups_moved_at: Option<Millis>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup_move: Option<BackupMove>,
    /// The place that the backups have left, until their new place has a restorable backup. Recorded since log
    /// format 23.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous_place: Option<PreviousPlace>,
    /// The last OOM kill of one of the database's copies. Cleared when the memory limit is raised.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oom_kill: Option<OomKill>,
    /// The epoch and the replication offset of each copy of Valkey.
    #[serde(default, skip_serializing_if = "crate::model::is_default")]
    pub positions: BTreeMap<CopyId, (u64, u64)>,
}

/// A place that a database's backups have left, with its status at that time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreviousPlace {
    /// `None` for the volume in the cluster.
    pub destination: Option<String>,
    pub archive: WalArchiveStatus,
    pub backups: RepositoryStatus,
}

/// The state of an automatic move of a database's backups from the cluster to a destination.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupMove {
    /// The destination has no restorable backup yet. If it does not work, the backups return to
    /// [`DatabaseStore::previous_place`].
    Unproven,
    /// The backups have returned to the cluster. `reason` is the failure that their container reported.
    Failed { destination: String, reason: Option<String> },
    /// The backups may be in the cluster by a choice from before log format 23, which was not recorded. They stay
    /// there until a user decides.
    Undecided,
}

/// A Valkey copy's report of its replication role. A copy requests the leader lock by reporting that it is
/// the primary.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicationReport {
    /// The [epoch](crate::model::Database::epoch) in which the copy got this role.
    pub epoch: u64,
    pub status: CopyStatus,
    pub offset: u64,
    /// The standbys that may take over from this primary, with the offsets that they have acknowledged.
    pub standbys: BTreeMap<CopyId, u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OomKill {
    pub copy: CopyId,
    /// On the cluster clock.
    pub at: Millis,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredKey {
    pub value: String,
    pub modified: Index,
    pub session: Option<Index>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PartReport {
    /// The switchover for which a copy has made its checkpoint, or a pool has paused.
    pub switch: Index,
    /// The [revision](crate::model::DatabaseAccess::revision) of the logins that a primary or a pool has applied.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub logins: Option<Index>,
    /// A PostgreSQL role that a linked application is configured to log in as, but has not created yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missing_role: Option<String>,
    /// The version of PostgreSQL or Valkey.
    pub version: String,
    /// The size of the data.
    pub bytes: Option<u64>,
    pub disk: Option<DiskSpace>,
    #[serde(skip_serializing_if = "crate::model::is_default")]
    pub shortages: Shortages,
    /// Why the first copy could not create the data, why a standby is stuck, or why the last backup failed.
    pub failure: Option<String>,
    /// The moment that the first copy has restored.
    pub restored_to: Option<Millis>,
    /// The [protocol](crate::databases::PROTOCOL) that the part's image speaks, or 0 for an image of Temps 0.15.
    #[serde(skip_serializing_if = "crate::model::is_default")]
    pub protocol: u16,
    /// The [revision](crate::model::DatabaseEngine::program_revision) of the `temps-database` program in the
    /// part's image, or 0 before Temps 0.17.
    #[serde(skip_serializing_if = "crate::model::is_default")]
    pub revision: u32,
    /// Whether this standby has detected that the copy it replicates from is no longer the primary.
    /// Replication from that copy may still be running. The standby checks this only while the Temps server
    /// on that copy's node is not responding.
    #[serde(skip_serializing_if = "crate::model::is_default")]
    pub follows_standby: bool,
    /// Describes the primary's invalid indexes and how to repair them. The text is displayed after the
    /// database's name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub invalid_indexes: Option<String>,
}

/// Flags for the limits that a primary is close to. The measurements themselves are not stored, because they
/// change too often for the replicated log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Shortages {
    pub memory: bool,
    pub connections: bool,
    /// Whether WAL archiving has fallen too far behind.
    pub archive: bool,
    /// Whether an import that replicates from another server has stopped applying changes.
    pub import: bool,
}

/// The free and total space of a disk, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskSpace {
    pub free: u64,
    pub total: u64,
}

/// Reported by the primary.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WalArchiveStatus {
    /// The last time after which a commit is archived. PostgreSQL can stop a recovery only at such a time.
    pub marker: Millis,
    /// Nothing was committed between `marker` and this time.
    pub until: Millis,
    /// The name of the segment with the marker's commit.
    pub segment: String,
    pub timeline: u32,
    pub is_failing: bool,
    /// When a segment was last dropped to protect the disk, or 0.
    pub dropped_at: Millis,
}

/// Reported by the part `backups`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RepositoryStatus {
    /// When the oldest backup ended.
    pub oldest: Option<Millis>,
    /// When the newest backup ended.
    pub newest: Option<Millis>,
    pub bytes: u64,
    /// The last [`crate::model::Database::backup_request`] that was carried out, successfully or not.
    pub handled_request: Index,
    pub tested_at: Option<Millis>,
    pub test_failure: Option<String>,
}

impl DatabaseStore {
    /// Returns the first and the last moment that can be restored.
    #[must_use]
    pub fn restorable_span(&self) -> Option<(Millis, Millis)> {
        let oldest = self.backups.oldest.filter(|oldest| *oldest <= self.archive.marker)?;
        Some((oldest, self.archive.until))
    }

    /// Returns the previous place if it has backups, which are then the newest ones of the database.
    pub(crate) fn previous_backups(&self) -> Option<&PreviousPlace> {
        self.previous_place.as_ref().filter(|place| place.backups.oldest.is_some())
    }

    /// Returns the previous place if it has backups that outlive the cluster.
    pub(crate) fn previous_bucket(&self) -> Option<&PreviousPlace> {
        self.previous_backups().filter(|place| place.destination.is_some())
    }
}

impl DiskSpace {
    /// Whether less than a tenth is free, and too little for a database of this size to rewrite its tables.
    #[must_use]
    pub fn is_filling(self, data_bytes: u64) -> bool {
        self.free < (self.total / 10).min(data_bytes.saturating_mul(2).clamp(4 << 30, 20 << 30))
    }

    /// Whether only a few WAL segments still fit.
    #[must_use]
    pub fn is_full(self) -> bool {
        self.free < 64 << 20
    }
}

impl Record for DatabaseStore {
    type Id = ProjectId;
    type Group = ();

    fn groups(&self) -> [Option<()>; MAX_GROUPS] {
        [None; MAX_GROUPS]
    }
}

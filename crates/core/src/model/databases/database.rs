//! Managed databases. Each database is a project, and the cluster itself creates that project's environments.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::access::{DatabaseAccess, DatabaseRole};
use super::engine::{DatabaseEngine, DatabasePlatform};
use super::removed::DatabaseRemoval;
use super::store::WalArchiveStatus;
use crate::model::id::{CopyId, EnvironmentId, Index, InstanceId, Millis, NodeId, ProjectId};
use crate::model::records::{MAX_GROUPS, Record};
use crate::model::redacted::Redacted;

/// A managed database, with all the state that planning and routing depend on. Frequently changing state is
/// in [`crate::model::DatabaseStore`] instead.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Database {
    pub id: ProjectId,
    pub name: String,
    /// All passwords, keys and tokens of the database are derived from this.
    pub secret: Redacted,
    pub settings: DatabaseSettings,
    /// The environment that builds the database's image. It runs no instances, but routing tables list all of
    /// the database's services under its ID.
    pub image: EnvironmentId,
    pub copies: BTreeMap<CopyId, DatabaseCopy>,
    pub last_copy: CopyId,
    /// The copy that holds the leader lock.
    pub lock_holder: Option<CopyId>,
    /// The copies that may take the leader lock. With PostgreSQL, they have every confirmed write. With
    /// Valkey, they may lack the writes of the last few seconds.
    pub promotable: BTreeSet<CopyId>,
    /// The copy that was most recently the primary. `None` until the database has run for the first time.
    pub last_primary: Option<CopyId>,
    /// Whether each commit waits for a standby's confirmation, even while no standby is available.
    pub is_strict: bool,
    /// The wall-clock time of each forced promotion, with the PostgreSQL timeline that it abandoned, oldest
    /// first. A restore to a moment before such a promotion uses the abandoned timeline.
    pub abandoned_timelines: Vec<(Millis, u32)>,
    pub switch: Option<Switchover>,
    /// The last switchover, if it timed out. Its `since` is the time of the failure.
    pub failed_switch: Option<Switchover>,
    /// The environments that are linked to this database, each with its newest link. [`Self::links_of`] also
    /// returns an environment's earlier links.
    pub links: BTreeMap<EnvironmentId, DatabaseLink>,
    #[serde(default, skip_serializing_if = "crate::model::is_default")]
    pub access: DatabaseAccess,
    /// The connection pools that get no new connections. Each value is the highest ID of an instance that may
    /// still use the pool.
    #[serde(default, skip_serializing_if = "crate::model::is_default")]
    pub retired_pools: BTreeMap<EnvironmentId, InstanceId>,
    /// Whether the database serves previews rather than permanent environments. It never serves both. `None`
    /// until the first environment is linked to it.
    pub serves_previews: Option<bool>,
    pub origin: Option<DatabaseOrigin>,
    /// The log index of the last request for a backup and a restore test.
    pub backup_request: Index,
    pub problems: Vec<OpenProblem>,
    /// Whether a problem has been reported since the database was last free of problems.
    pub is_degraded: bool,
    pub is_removed: bool,
    /// Set together with `is_removed`, from log format 23.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub removal: Option<DatabaseRemoval>,
    /// The highest value that `max_connections` had in the past. A copy inherits this value from its primary
    /// and allocates shared memory for it, so the value restricts how far the memory limit can be lowered.
    #[serde(default, skip_serializing_if = "crate::model::is_default")]
    pub peak_connections: u64,
    /// Identifies the backup repository in the bucket. It is 0 for the first repository. A recovery starts a
    /// new repository, whose ID is the wall-clock time of that recovery.
    #[serde(default, skip_serializing_if = "crate::model::is_default")]
    pub repository: Millis,
    /// The backup repositories from which cluster recoveries have restored this database, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_repositories: Vec<FormerRepository>,
    /// Incremented each time a Valkey copy takes the leader lock. Reports from an earlier epoch are rejected.
    #[serde(default, skip_serializing_if = "crate::model::is_default")]
    pub epoch: u64,
}

/// A backup repository from which a recovery has restored a database. It is never written to again, so a
/// recovery can be rehearsed and repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerRepository {
    /// The ID that [`Database::repository`] had while this repository was in use.
    pub id: Millis,
    pub destination: String,
    /// The status of the WAL archive when the cluster's backup was made.
    pub archive: WalArchiveStatus,
    pub abandoned_timelines: Vec<(Millis, u32)>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseSettings {
    /// The number of copies of the database: 1 or 3.
    pub copies: usize,
    /// The memory limit of each copy, in bytes.
    pub memory: u64,
    pub extensions: BTreeSet<String>,
    /// The name of a backup destination that is a bucket. `None` for a volume in the cluster.
    pub destination: Option<String>,
    /// Whether a user chose the cluster for the backups, so that they do not move to a destination.
    #[serde(default, skip_serializing_if = "crate::model::is_default")]
    pub keeps_backups_in_cluster: bool,
    pub keep_days: u32,
    /// The [parameters](crate::databases::parameters) of PostgreSQL that users have set.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub parameters: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "crate::model::is_default")]
    pub engine: DatabaseEngine,
    /// Whether this Valkey database is only a cache. A cache evicts keys when it is full, writes nothing to
    /// disk, and has no backups.
    #[serde(default, skip_serializing_if = "crate::model::is_default")]
    pub is_cache: bool,
    /// The engine and Debian versions that the database's files depend on. They never change, and a restored
    /// database inherits them. `None` before log format 22, so read the value through [`Self::platform`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recorded_platform: Option<DatabasePlatform>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseCopy {
    pub node: NodeId,
    pub session: Option<CopySession>,
    pub status: CopyStatus,
    /// When the status last changed, on the cluster clock.
    pub since: Millis,
    /// Whether the copy has ever been the primary or streamed from it.
    pub was_healthy: bool,
}

/// The keys that a session has acquired are deleted with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopySession {
    /// The index of the log entry that created it.
    pub id: Index,
    pub instance: InstanceId,
}

/// What a copy last reported about itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CopyStatus {
    #[default]
    Down,
    Starting,
    Cloning,
    /// A running standby that receives nothing.
    Disconnected,
    Streaming,
    Primary,
}

/// An environment of a database that runs one container.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DatabasePart {
    Copy(CopyId),
    /// PgBouncer, for the applications on one node.
    Pool(NodeId),
    /// The part that stores the database's backups inside the cluster.
    Backups,
    /// A node's second connection pool. Updates alternate between the two pools, so that a pool with a new
    /// image can start while the old pool still runs.
    AlternatePool(NodeId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Switchover {
    /// The index of the log entry that began it.
    pub id: Index,
    pub from: CopyId,
    pub to: CopyId,
    pub stage: SwitchStage,
    /// When the stage began, on the cluster clock.
    pub since: Millis,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SwitchStage {
    /// The target becomes the synchronous standby, and the primary makes a checkpoint.
    Preparing,
    /// The pools let open transactions finish, and make new transactions wait. With Valkey, the primary
    /// closes its clients' connections.
    Pausing,
    /// The primary and the target standby swap roles.
    Switching,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseLink {
    /// The name of the secret that contains the database's URL.
    pub variable: String,
    pub is_pooled: bool,
    #[serde(default, skip_serializing_if = "crate::model::is_default")]
    pub role: DatabaseRole,
    /// Whether the connection pool may reset this link's sessions after each transaction. `apply` sets this
    /// on every link that is created in log format 21 or later.
    #[serde(default, skip_serializing_if = "crate::model::is_default")]
    pub allows_reset: bool,
    /// Whether Temps created this link by itself, because one of the environment's secrets contains the
    /// database's URL. An inferred link gets no new password in a rotation, because anybody who knows the old
    /// URL can set such a secret.
    #[serde(default, skip_serializing_if = "crate::model::is_default")]
    pub is_inferred: bool,
}

/// The source database of a restore. After a cluster recovery, a database is restored from its own backups,
/// so it is its own origin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseOrigin {
    pub id: ProjectId,
    pub name: String,
    /// The wall-clock time to restore to. `None` requests the latest restorable moment, and is replaced once
    /// the restore has found that moment.
    pub target: Option<Millis>,
    /// The backup repository to restore from: the ID of one of the source database's former repositories, or
    /// `None` for its current repository.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former_repository: Option<Millis>,
    /// The environment whose volume has the backups of a removed source. Nothing of that source runs, so the
    /// new database's part `backups` mounts and serves the volume. After the restore, that part is removed,
    /// this field is cleared, and a part with a volume of its own is created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub borrowed_volumes: Option<EnvironmentId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DatabaseProblem {
    NoPrimary,
    StandbyLost(CopyId),
    MissingCopies,
    RepositoryDown,
    ArchiveFailing,
    BackupFailed,
    TestFailed,
    DiskFilling(DatabasePart),
    OutOfMemory(CopyId),
    LowMemory,
    FewConnections,
    ArchiveBehind,
    ImportStalled,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenProblem {
    pub problem: DatabaseProblem,
    /// On the cluster clock.
    pub since: Millis,
    pub is_reported: bool,
}

impl Database {
    #[must_use]
    pub fn is_postgres(&self) -> bool {
        self.settings.engine == DatabaseEngine::Postgres
    }

    /// Returns the copy that accepts writes.
    #[must_use]
    pub fn primary(&self) -> Option<CopyId> {
        self.lock_holder.filter(|id| self.status_of(*id) == CopyStatus::Primary)
    }

    #[must_use]
    pub fn status_of(&self, copy: CopyId) -> CopyStatus {
        self.copies.get(&copy).map_or(CopyStatus::Down, |copy| copy.status)
    }

    /// Whether a copy is the primary or streams from it.
    #[must_use]
    pub fn is_healthy(&self, copy: CopyId) -> bool {
        self.primary() == Some(copy) || self.status_of(copy) == CopyStatus::Streaming
    }

    /// Returns the standby that confirms each commit. With Valkey, returns one of the standbys that may take
    /// over.
    #[must_use]
    pub fn synchronous_standby(&self) -> Option<CopyId> {
        self.promotable.iter().copied().find(|id| self.status_of(*id) == CopyStatus::Streaming)
    }

    #[must_use]
    pub fn former_repository(&self, id: Option<Millis>) -> Option<&FormerRepository> {
        self.former_repositories.iter().find(|repository| Some(repository.id) == id)
    }

    /// See [`DatabaseOrigin::borrowed_volumes`].
    #[must_use]
    pub fn borrowed_volumes(&self) -> Option<EnvironmentId> {
        self.origin.as_ref()?.borrowed_volumes
    }

    /// Returns the origin while the restore is unfinished.
    #[must_use]
    pub fn pending_origin(&self) -> Option<&DatabaseOrigin> {
        self.origin.as_ref().filter(|_| self.last_primary.is_none() && !self.is_removed)
    }
}

impl DatabaseSettings {
    #[must_use]
    pub fn platform(&self) -> DatabasePlatform {
        self.recorded_platform.unwrap_or(self.engine.original_platform())
    }
}

impl Record for Database {
    type Id = ProjectId;
    type Group = ();

    fn groups(&self) -> [Option<()>; MAX_GROUPS] {
        [None; MAX_GROUPS]
    }
}

impl CopyId {
    /// The copy that creates or restores the data. The others clone it.
    pub const FIRST: Self = Self(1);

    /// Parses a name such as `copy-2`.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        name.strip_prefix("copy-")?.parse().ok().map(Self)
    }
}

impl DatabasePart {
    /// If this part is a connection pool, returns the node whose applications use the pool.
    #[must_use]
    pub fn pool_node(self) -> Option<NodeId> {
        match self {
            Self::Pool(node) | Self::AlternatePool(node) => Some(node),
            Self::Copy(_) | Self::Backups => None,
        }
    }

    /// Parses the name of the part's environment.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        let pool = || {
            let node = name.strip_prefix("pool-")?;
            Some(match node.strip_suffix("-b") {
                Some(node) => Self::AlternatePool(NodeId(node.parse().ok()?)),
                None => Self::Pool(NodeId(node.parse().ok()?)),
            })
        };
        CopyId::parse(name).map(Self::Copy).or_else(pool).or((name == "backups").then_some(Self::Backups))
    }
}

/// Writes the name of the part's environment.
impl fmt::Display for DatabasePart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Copy(id) => id.fmt(f),
            Self::Pool(node) => write!(f, "pool-{}", node.0),
            Self::AlternatePool(node) => write!(f, "pool-{}-b", node.0),
            Self::Backups => f.write_str("backups"),
        }
    }
}

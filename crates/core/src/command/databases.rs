//! Commands for managed databases.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::model::{
    Artifact, CopyId, DatabaseEngine, DatabaseLink, DatabasePart, DatabaseRole, Index, Millis, NodeId,
    OpenProblem, PartReport, Redacted, ReplicationReport, RepositoryStatus, WalArchiveStatus,
};

/// A user's request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DatabaseRequest {
    Create(Box<NewDatabase>),
    /// With a build context, the image is built again.
    Update {
        changes: DatabaseChanges,
        context: Option<Artifact>,
    },
    Link(NewLink),
    Unlink {
        project: String,
        environment: String,
    },
    /// Without a target, the cluster chooses a standby.
    Switch {
        to: Option<CopyId>,
    },
    /// Lets a copy become the primary although it may lack confirmed writes.
    Promote {
        copy: CopyId,
    },
    Backup,
    /// Records in the audit log that the password was shown.
    ShowUrl,
    /// Records in the audit log that a role's URL was shown. Also creates a login for the role if it has
    /// none.
    ShowRoleUrl(DatabaseRole),
    /// Replaces the passwords of all URLs.
    Rotate {
        is_immediate: bool,
    },
    Remove,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewDatabase {
    pub secret: Redacted,
    /// The build context of the image.
    pub context: Artifact,
    /// What differs from the defaults, or from the settings of the origin.
    pub changes: DatabaseChanges,
    /// The database to restore, and the wall-clock time to restore it to.
    pub origin: Option<(String, Option<Millis>)>,
    pub link: Option<NewLink>,
    #[serde(default, skip_serializing_if = "crate::model::is_default")]
    pub engine: DatabaseEngine,
    #[serde(default, skip_serializing_if = "crate::model::is_default")]
    pub is_cache: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseChanges {
    pub copies: Option<usize>,
    pub memory: Option<u64>,
    /// Extensions to add.
    pub extensions: BTreeSet<String>,
    /// The name of a backup destination, or [`crate::databases::IN_CLUSTER`].
    pub destination: Option<String>,
    pub keep_days: Option<u32>,
    /// Parameters of PostgreSQL. `None` restores the default.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub parameters: BTreeMap<String, Option<String>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewLink {
    pub project: String,
    pub environment: String,
    pub link: DatabaseLink,
    /// Whether another value of the variable may be replaced.
    pub replace: bool,
}

/// A write of one of a database's containers. A condition that does not hold yields a conflict.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StoreWrite {
    /// Has no effect if the instance has a session.
    CreateSession,
    EndSession(Index),
    /// `cas` is the index at which the key must have been modified, or 0 if it must not exist. `acquire` is a session.
    Put {
        key: String,
        value: String,
        cas: Option<Index>,
        acquire: Option<Index>,
    },
    Delete {
        key: String,
        cas: Option<Index>,
    },
    /// The copy with the lock accepts writes. Patroni says so only some seconds later.
    Promoted,
    Report(Box<PartReport>),
    Archive(WalArchiveStatus),
    Backups(RepositoryStatus),
    Migration(Box<crate::model::MigrationReport>),
    /// The kernel's OOM killer has killed a process in the container of a database copy.
    OutOfMemory,
    Replication(ReplicationReport),
}

/// A decision of the planner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DatabaseStep {
    EndSession(CopyId),
    AddCopy(NodeId),
    /// Creates or starts a part, with the current image and settings. `node` gets the volume of a new part.
    Run {
        part: DatabasePart,
        node: Option<NodeId>,
    },
    /// Stops a copy and keeps its volume.
    Stop(CopyId),
    /// Removes a part, and a copy's volume with it.
    Remove(DatabasePart),
    /// Retires a connection pool, so that new connections go to the other pool on the same node.
    RetirePool(DatabasePart),
    AdvanceRotation,
    BeginSwitch(CopyId),
    AdvanceSwitch,
    AbortSwitch,
    SetProblems(Vec<OpenProblem>),
    /// Moves the backups from the cluster to the destination that protects databases.
    MoveBackups,
    /// Undoes `MoveBackups`, because the destination did not get a restorable backup.
    ReturnBackups,
    /// Stops a database that a user has removed.
    FinishRemoval,
    /// Drops the record of a removed database, and deletes its backups in the cluster.
    Forget,
}

impl DatabaseRequest {
    pub(crate) fn audit_name(&self) -> &'static str {
        match self {
            Self::Create(new) if new.origin.is_some() => "database restore",
            Self::Create(_) => "database create",
            Self::Update { .. } => "database update",
            Self::Link(_) => "database link",
            Self::Unlink { .. } => "database unlink",
            Self::Switch { .. } => "database switch",
            Self::Promote { .. } => "database promote",
            Self::Backup => "database backup",
            Self::ShowUrl | Self::ShowRoleUrl(_) => "database url show",
            Self::Rotate { .. } => "database rotate",
            Self::Remove => "database remove",
        }
    }

    /// Describes what the request names besides its database.
    pub(crate) fn audit_details(&self) -> String {
        let application = |project: &str, environment: &str| format!(" for {project} ({environment})");
        match self {
            Self::Create(new) => {
                let origin = new.origin.iter().map(|(name, _)| format!(" from {name}"));
                origin
                    .chain(new.link.iter().map(|link| application(&link.project, &link.environment)))
                    .collect()
            }
            Self::Link(NewLink { project, environment, .. }) | Self::Unlink { project, environment } => {
                application(project, environment)
            }
            Self::ShowRoleUrl(role) => format!(": {}", role.name()),
            Self::Rotate { is_immediate } => if *is_immediate { ": at once" } else { "" }.to_owned(),
            Self::Switch { to: Some(copy) } | Self::Promote { copy } => format!(": {copy}"),
            Self::Switch { to: None } | Self::Update { .. } | Self::Backup | Self::ShowUrl | Self::Remove => {
                String::new()
            }
        }
    }
}

//! Events of managed databases, with their text.

use serde::{Deserialize, Serialize};

use crate::model::{CopyId, DatabaseProblem, NodeId};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DatabaseEvent {
    SwitchedOver {
        to: CopyId,
        node: NodeId,
    },
    FailedOver {
        from: CopyId,
        to: CopyId,
        node: NodeId,
    },
    Degraded(DatabaseProblem),
    /// The last reported problem has ended.
    Recovered,
    /// The volume with the backups is gone, and a new repository begins.
    BackupsLost,
}

impl DatabaseEvent {
    #[must_use]
    pub fn describe(self, node_name: &dyn Fn(NodeId) -> String) -> String {
        match self {
            Self::SwitchedOver { to, node } => format!("switched over to {to} on {}", node_name(node)),
            Self::FailedOver { from, to, node } => {
                format!("failed over from {from} to {to} on {}", node_name(node))
            }
            Self::Degraded(problem) => problem.describe(),
            Self::Recovered => "is healthy again".to_owned(),
            Self::BackupsLost => "has lost the volume with its backups, and begins new ones".to_owned(),
        }
    }
}

impl DatabaseProblem {
    /// Returns the predicate of a sentence about the database.
    #[must_use]
    pub fn describe(self) -> String {
        match self {
            Self::NoPrimary => "has no primary".to_owned(),
            Self::StandbyLost(copy) => format!("has lost its standby {copy}"),
            Self::MissingCopies => "has too few copies".to_owned(),
            Self::ArchiveFailing => {
                "cannot archive its WAL, so its newest writes are in no backup".to_owned()
            }
            Self::RepositoryDown => "has no running repository for its backups".to_owned(),
            Self::BackupFailed => "could not be backed up".to_owned(),
            Self::TestFailed => "has failed its restore test".to_owned(),
            Self::DiskFilling(part) => format!("is running out of disk space for {part}"),
        }
    }
}

//! Databases that are being removed, or have been.

use serde::{Deserialize, Serialize};

use super::database::Database;
use super::store::DatabaseStore;
use crate::model::id::{EnvironmentId, Millis};

/// A user's request to remove a database. The database runs until its last writes are in its backups.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseRemoval {
    /// Wall-clock time.
    pub requested_at: Millis,
    /// When the database is stopped even if its last writes are not saved, on the cluster clock.
    pub deadline: Millis,
    /// The environment whose volume may have backups. In a [`RemovedDatabase`], `None` if they are in a bucket.
    pub volumes: Option<EnvironmentId>,
}

/// What a restore needs of a database whose project is gone: its keys, its settings and its restore window.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovedDatabase {
    pub database: Database,
    pub store: DatabaseStore,
    pub removal: DatabaseRemoval,
    /// When this record is dropped, on the cluster clock. Nothing can decrypt the backups afterwards.
    pub expires_at: Millis,
}

//! Who can log in to a managed database, and the rotation of their passwords.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::database::DatabaseLink;
use crate::model::id::{EnvironmentId, Index};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseAccess {
    /// The database roles, other than the owner, for which Temps has issued a connection URL.
    pub roles: BTreeSet<DatabaseRole>,
    /// The earlier links of each environment that is linked to this database more than once. The
    /// environment's newest link is in [`crate::model::Database::links`].
    pub further_links: BTreeMap<EnvironmentId, Vec<DatabaseLink>>,
    /// Number of password rotations so far. Each rotation creates a new generation of logins.
    pub generation: u32,
    pub rotation: Option<Rotation>,
    /// Index of the log entry that last changed the set of valid logins.
    pub revision: Index,
    /// Whether the connection pools reset a session's state after each transaction. The flag stays set after
    /// all pooled links are removed, because applications may still use the URLs of those links.
    pub resets_sessions: bool,
}

/// The database role that a connection URL acts as. It determines the URL's privileges.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DatabaseRole {
    /// The role `app`, which owns the database.
    #[default]
    Owner,
    ReadOnly,
    /// A role that the application has created.
    Named(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    pub stage: RotationStage,
    /// Whether to revoke the old passwords without waiting for applications to switch to the new ones.
    pub is_immediate: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RotationStage {
    /// The primary and the pools add the logins of the next generation.
    Preparing,
    /// Secrets and releases have the new URLs, and instances with the old ones are being replaced.
    Restarting,
    /// The primary and the pools remove the old logins, and close the sessions that use them.
    Revoking,
}

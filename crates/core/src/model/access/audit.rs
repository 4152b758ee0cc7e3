//! The audit log, with one entry for each requested change.

use std::collections::VecDeque;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::model::id::{Index, Millis};
use crate::model::shared_map::SharedMap;

/// The kind of actor that requested a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ActorKind {
    Token,
    Person,
    /// A machine that is joining the cluster.
    Node,
    /// The cluster itself, for automatic changes such as its initialization.
    Cluster,
}

impl ActorKind {
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Token => "token",
            Self::Person => "person",
            Self::Node => "node",
            Self::Cluster => "cluster",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AuditOutcome {
    Done,
    /// The cluster was already in the requested state.
    NoChange,
    Refused {
        /// Human-readable reason.
        #[serde(rename = "why")]
        reason: String,
    },
}

/// A record of one requested change. It never contains variable values, keys or secrets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEntry {
    /// Log index at which the change was applied.
    pub index: Index,
    /// The leader's wall clock, in Unix milliseconds.
    #[serde(rename = "wall")]
    pub wall_time: Millis,
    pub kind: ActorKind,
    #[serde(rename = "by")]
    pub actor: String,
    /// ID of the token or user, to tell apart actors that had the same name at different times. Recorded
    /// since log format 21. The ID only affects how long the entry is kept, and is not part of the hash.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub actor_id: Option<u64>,
    /// Network address of the actor, if known.
    #[serde(rename = "from")]
    pub address: Option<String>,
    /// The requested operation, such as `deploy` or `token create`.
    pub operation: String,
    /// The affected project, if any.
    pub project: Option<String>,
    /// The resource that the operation targets.
    pub object: String,
    pub outcome: AuditOutcome,
    /// Hex SHA-256 over the previous entry's hash and all fields of this entry; see [`crate::audit`].
    pub hash: String,
}

/// The audit log. It keeps the most recent entries, plus a limited number of older entries for each actor.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditLog {
    /// The newest entries by log index, as a chain without gaps. Stored in a shared map because the cluster
    /// state is cloned often.
    pub entries: SharedMap<Index, Arc<AuditEntry>>,
    /// Hash of the entry before the oldest one in `entries`. Empty if `entries` starts with the cluster's
    /// first entry.
    #[serde(rename = "before")]
    pub base_hash: String,
    #[serde(rename = "forgotten")]
    pub pruned: u64,
    /// Older entries that were moved out of `entries`, by log index.
    #[serde(default, skip_serializing_if = "SharedMap::is_empty")]
    pub older: SharedMap<Index, Arc<OlderAuditEntry>>,
    /// For each actor, the indexes of that actor's entries in `older`.
    #[serde(default, skip_serializing_if = "SharedMap::is_empty")]
    pub shares: SharedMap<String, AuditShare>,
}

/// An entry that was moved out of the hash chain. It stores its predecessor's hash, because the predecessor
/// may have been pruned.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OlderAuditEntry {
    pub entry: Arc<AuditEntry>,
    pub previous_hash: String,
}

/// Lists one actor's entries in [`AuditLog::older`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditShare {
    /// Log index of the first entry that was ever added to `indexes`.
    pub since: Index,
    /// Log indexes of the actor's entries, oldest first. Never empty.
    pub indexes: VecDeque<Index>,
}

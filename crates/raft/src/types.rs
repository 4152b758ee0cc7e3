//! The openraft type configuration: node IDs, members, entries and responses.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use temps_core::command::{Entry, Reply};

openraft::declare_raft_types!(
    /// The openraft types used by this cluster.
    pub(crate) TypeConfig:
        D = SharedEntry,
        R = Reply,
        NodeId = u64,
        Node = Member,
);

pub(crate) type LogId = openraft::alias::LogIdOf<TypeConfig>;
pub(crate) type Vote = openraft::alias::VoteOf<TypeConfig>;
pub(crate) type LogEntry = openraft::alias::EntryOf<TypeConfig>;
pub(crate) type StoredMembership = openraft::alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = openraft::alias::SnapshotMetaOf<TypeConfig>;
pub(crate) type Snapshot = openraft::alias::SnapshotOf<TypeConfig, crate::snapshot::SnapshotPayload>;
pub(crate) type Raft = openraft::Raft<TypeConfig, crate::state_machine::StateMachine>;

/// A member of the Raft group.
///
/// Each new store gets a new store ID. If a machine loses its data and returns with its old node ID, the
/// store ID shows that it no longer has that member's votes and entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Member {
    /// `host:port` of the member's gRPC endpoint.
    pub(crate) address: String,
    pub(crate) store: u64,
}

/// A log entry, timestamped by the leader that proposed it. The entry is reference-counted, because the disk,
/// the followers and the state machine all receive it concurrently.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct SharedEntry(pub(crate) Arc<Entry>);

impl fmt::Display for SharedEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "entry by {}", self.0.actor)
    }
}

/// Omits the command, which may contain token hashes and users' environment variables. openraft prints
/// entries in its trace logs.
impl fmt::Debug for SharedEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

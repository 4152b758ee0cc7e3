//! Raft messages between nodes and their wire encoding.
//!
//! A body is a format version followed by MessagePack with field names. Every message names its target node
//! and store, because the address may since have been reassigned.

use std::collections::BTreeSet;

use bytes::Bytes;
use openraft::raft::{AppendError, AppendResult, VoteRequest};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use temps_core::model::{Index, Millis};
use temps_wire::codec;

use crate::types::{LogId, SnapshotMeta, TypeConfig, Vote};

/// The message format version that this build writes. Newer versions cannot be read.
const FORMAT: u8 = 1;
/// The message format version that a node writes if it skips any log entries. The layout is that of `FORMAT`.
/// The higher number makes older builds, which cannot skip entries, reject the message.
const FORMAT_WITH_SKIPS: u8 = 2;

/// Message kinds. The values are part of the wire format.
pub(crate) mod kind {
    /// Entries and heartbeats.
    pub(crate) const APPEND: &str = "append";
    /// A candidate's request for a vote.
    pub(crate) const VOTE: &str = "vote";
    /// A request that asks whether the sender would get a vote.
    pub(crate) const PRE_VOTE: &str = "pre_vote";
    /// A snapshot chunk.
    pub(crate) const SNAPSHOT: &str = "snapshot";
    /// Asks the receiver to take over leadership.
    pub(crate) const TRANSFER_LEADER: &str = "transfer";
    /// Asks the receiver to identify itself.
    pub(crate) const HELLO: &str = "hello";
    /// A membership change, sent to the leader.
    pub(crate) const MEMBER_CHANGE: &str = "member";
    /// Asks for a node's key fingerprint.
    pub(crate) const KEY_LOOKUP: &str = "key";
    /// Announces that the cluster was recovered without the receiver.
    pub(crate) const ERA_ANNOUNCEMENT: &str = "era";
}

/// A message body with its destination.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Envelope<T> {
    #[serde(rename = "to")]
    pub(crate) target: u64,
    /// The target node's store ID, if known.
    pub(crate) store: Option<u64>,
    /// The leader's cluster clock. Older versions do not send it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) clock: Option<Millis>,
    /// The log entries that the sender [skips](crate::failed_entries).
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) skipped: BTreeSet<Index>,
    pub(crate) body: T,
}

impl<T: Serialize> Envelope<T> {
    pub(crate) fn new(target: u64, store: Option<u64>, body: T) -> Self {
        Self { target, store, clock: None, skipped: BTreeSet::new(), body }
    }

    pub(crate) fn encode(&self) -> Bytes {
        encode_as(if self.skipped.is_empty() { FORMAT } else { FORMAT_WITH_SKIPS }, self)
    }
}

/// The response to entries or a heartbeat. The sender knows which entries it refers to.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum AppendResponse {
    Success,
    /// The receiver lacks the entry that precedes the new ones.
    Conflict,
    HigherVote(Vote),
}

impl From<AppendResult<TypeConfig>> for AppendResponse {
    fn from(result: AppendResult<TypeConfig>) -> Self {
        match result {
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }
}

/// A request for a vote or a pre-vote.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Candidacy {
    vote: Vote,
    last_log_id: Option<LogId>,
    /// Whether the leader of the preceding term asked the sender to take over.
    leadership_transfer: bool,
}

impl From<VoteRequest<TypeConfig>> for Candidacy {
    fn from(request: VoteRequest<TypeConfig>) -> Self {
        let VoteRequest { vote, last_log_id, leadership_transfer_from } = request;
        Self { vote, last_log_id, leadership_transfer: leadership_transfer_from.is_some() }
    }
}

impl Candidacy {
    /// Converts the message for a receiver whose vote is `own_vote`. A transfer overrides only the lease of
    /// the preceding term, so a delayed one cannot depose a later leader.
    pub(crate) fn into_request(self, own_vote: Vote) -> VoteRequest<TypeConfig> {
        let Self { vote, last_log_id, leadership_transfer } = self;
        let is_successor = leadership_transfer && vote.leader_id.term == own_vote.leader_id.term + 1;
        VoteRequest { vote, last_log_id, leadership_transfer_from: is_successor.then_some(own_vote) }
    }
}

/// An announcement that the cluster was recovered. Each recovery starts a new era (cluster generation).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NewEra {
    /// The era number, which increases with each recovery. See [`temps_core::model::Era`].
    pub(crate) number: u32,
    /// Time of the recovery, in Unix milliseconds.
    #[serde(rename = "began")]
    pub(crate) started_at: Millis,
    /// Signature by the recovery key. Empty if the sender is a node of the original cluster.
    #[serde(rename = "proof")]
    pub(crate) signature: String,
}

/// One chunk of a snapshot transfer.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SnapshotChunk {
    /// The sending leader's vote.
    pub(crate) vote: Vote,
    pub(crate) meta: SnapshotMeta,
    /// SHA-256 of the full snapshot.
    pub(crate) digest: [u8; 32],
    /// Size of the full snapshot in bytes.
    #[serde(rename = "total")]
    pub(crate) total_bytes: u64,
    /// Byte offset of this chunk.
    pub(crate) offset: u64,
    pub(crate) data: Bytes,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ChunkResponse {
    /// The offset at which the next chunk must start.
    Next(u64),
    /// The snapshot is installed, or the sender's vote is stale.
    Installed(openraft::raft::SnapshotResponse<TypeConfig>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum MemberChange {
    /// Adds a node as a voter.
    Add {
        node: u64,
        address: String,
    },
    Remove {
        node: u64,
    },
    /// Moves leadership away from a node.
    Yield {
        node: u64,
    },
    /// Changes a node's address.
    Move {
        node: u64,
        address: String,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum MemberChangeResponse {
    Done,
    /// The receiver is not the leader. Holds the leader that it knows of, if any.
    NotLeader(Option<u64>),
    /// A transient failure; a retry may succeed.
    NotYet(String),
    /// A permanent failure.
    Refused(String),
}

/// A message that cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MalformedError {
    #[error("the message is empty")]
    Empty,
    /// The message was encoded by a newer version.
    #[error(
        "the message has format {0}, but this version of temps only supports formats up to {FORMAT_WITH_SKIPS}"
    )]
    Newer(u8),
    #[error(transparent)]
    Decode(#[from] codec::DecodeError),
}

/// Encodes a message with its format prefix.
pub(crate) fn encode<T: Serialize>(message: &T) -> Bytes {
    encode_as(FORMAT, message)
}

fn encode_as<T: Serialize>(format: u8, message: &T) -> Bytes {
    let mut bytes = vec![format];
    bytes.extend_from_slice(&codec::encode(message));
    Bytes::from(bytes)
}

/// Decodes a message, checking its format prefix.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, MalformedError> {
    match bytes.split_first() {
        None => Err(MalformedError::Empty),
        Some((&(FORMAT | FORMAT_WITH_SKIPS), rest)) => Ok(codec::decode(rest)?),
        Some((&format, _)) => Err(MalformedError::Newer(format)),
    }
}

/// An error handling a message from another node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MessageError {
    /// The message is invalid or unknown to this version.
    #[error("{0}")]
    Malformed(String),
    /// The message is addressed to another node, or to this node's former store ID.
    #[error("{0}")]
    WrongRecipient(String),
    /// The message cannot be handled now, for example because there is no quorum or the node is shutting
    /// down.
    #[error("{0}")]
    Unavailable(String),
}

impl From<MalformedError> for MessageError {
    fn from(error: MalformedError) -> Self {
        Self::Malformed(error.to_string())
    }
}

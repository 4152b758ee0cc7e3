//! Handles Raft messages from other nodes.
//!
//! Senders are authenticated before their messages reach this module.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::clock::Clock;
use crate::disk_space::{self, DiskSpace};
use crate::install::SnapshotInstaller;
use crate::message::{self, AppendResponse, Candidacy, Envelope, MessageError, kind};
use crate::state_machine::AppliedState;
use crate::store::StoreOwner;
use crate::types::{Raft, TypeConfig};

impl From<MessageError> for tonic::Status {
    fn from(error: MessageError) -> Self {
        let message = error.to_string();
        match error {
            MessageError::Malformed(_) => Self::invalid_argument(message),
            MessageError::WrongRecipient(_) => Self::failed_precondition(message),
            MessageError::Unavailable(_) => Self::unavailable(message),
        }
    }
}

/// Dispatches incoming messages to the local Raft node.
pub(crate) struct MessageReceiver {
    /// This node's ID and store ID.
    pub(crate) owner: StoreOwner,
    pub(crate) raft: Raft,
    installer: SnapshotInstaller,
    /// Time of the last contact with a leader, or of startup.
    last_contact: Mutex<Instant>,
    clock: Arc<Clock>,
    disk_space: Arc<DiskSpace>,
    state: Arc<AppliedState>,
}

impl MessageReceiver {
    pub(crate) fn new(
        owner: StoreOwner,
        raft: Raft,
        clock: Arc<Clock>,
        disk_space: Arc<DiskSpace>,
        state: Arc<AppliedState>,
    ) -> Self {
        Self {
            owner,
            installer: SnapshotInstaller::new(raft.clone()),
            raft,
            last_contact: Mutex::new(Instant::now()),
            clock,
            disk_space,
            state,
        }
    }

    /// Returns the time since the last contact with a leader. The value keeps growing while this node is
    /// itself the leader.
    pub(crate) fn since_leader_contact(&self) -> Duration {
        self.last_contact.lock().elapsed()
    }

    /// Handles a Raft message and returns the encoded response.
    pub(crate) async fn handle(&self, kind: &str, body: &[u8]) -> Result<Bytes, MessageError> {
        match kind {
            kind::APPEND => {
                let Envelope { body: request, clock: leader_time, .. } =
                    self.decode_from_member::<AppendEntriesRequest<TypeConfig>>(body)?;
                // Heartbeats carry no entries, so a node with a full disk keeps responding to them.
                if request.entries.iter().any(disk_space::is_deferrable) {
                    self.check_disk_space()?;
                }
                let response = self.raft.append_entries(request).await.map(AppendResponse::from);
                // A message from a deposed leader does not count as leader contact.
                if !matches!(response, Err(_) | Ok(AppendResponse::HigherVote(_))) {
                    *self.last_contact.lock() = Instant::now();
                    leader_time.inspect(|leader_time| self.clock.record_leader_time(*leader_time));
                }
                encode_reply(response)
            }
            kind::VOTE => encode_reply(self.raft.vote(self.decode_vote_request(body)?).await),
            kind::PRE_VOTE => encode_reply(self.raft.pre_vote(self.decode_vote_request(body)?).await),
            kind::TRANSFER_LEADER => {
                encode_reply(self.raft.handle_transfer_leader(self.decode_from_member(body)?.body).await)
            }
            kind::SNAPSHOT => {
                let chunk = self.decode_from_member(body)?.body;
                self.check_disk_space()?;
                Ok(message::encode(&self.installer.receive_chunk(chunk).await?))
            }
            kind::HELLO => {
                self.decode::<()>(body)?;
                Ok(message::encode(&self.owner))
            }
            other => Err(MessageError::Malformed(format!("there is no kind of message {other:?}"))),
        }
    }

    /// Decodes a message and checks that it is addressed to this node.
    pub(crate) fn decode<T: DeserializeOwned>(&self, body: &[u8]) -> Result<T, MessageError> {
        self.decode_envelope(body).map(|envelope| envelope.body)
    }

    /// Like [`Self::decode`], but also checks that the sender skips the same entries as this node.
    fn decode_from_member<T: DeserializeOwned>(&self, body: &[u8]) -> Result<Envelope<T>, MessageError> {
        let envelope = self.decode_envelope(body)?;
        self.state.agree_on_skips(&envelope.skipped).map_err(MessageError::WrongRecipient)?;
        Ok(envelope)
    }

    fn decode_vote_request(&self, body: &[u8]) -> Result<VoteRequest<TypeConfig>, MessageError> {
        let own_vote = self.raft.server_metrics().borrow_watched().vote;
        Ok(self.decode_from_member::<Candidacy>(body)?.body.into_request(own_vote))
    }

    fn decode_envelope<T: DeserializeOwned>(&self, body: &[u8]) -> Result<Envelope<T>, MessageError> {
        let envelope: Envelope<T> = message::decode(body)?;
        let StoreOwner { node, store } = self.owner;
        if envelope.target != node {
            return Err(MessageError::WrongRecipient(format!(
                "this node is n{node}, not n{}",
                envelope.target
            )));
        }
        if envelope.store.is_some_and(|expected| expected != store) {
            return Err(MessageError::WrongRecipient(format!(
                "n{node} lost its data and can no longer be a Raft member; remove the node and rejoin the machine as a new node"
            )));
        }
        Ok(envelope)
    }

    fn check_disk_space(&self) -> Result<(), MessageError> {
        self.disk_space.low_space_error().map_or(Ok(()), |reason| Err(MessageError::Unavailable(reason)))
    }
}

fn encode_reply<T: Serialize, E: std::error::Error>(response: Result<T, E>) -> Result<Bytes, MessageError> {
    match response {
        Ok(response) => Ok(message::encode(&response)),
        Err(fatal) => Err(MessageError::Unavailable(fatal.to_string())),
    }
}

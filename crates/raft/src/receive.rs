//! Messages from the Raft groups of other nodes, answered.
//!
//! Who may send them is checked before they come here.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use serde::Serialize;
use serde::de::DeserializeOwned;
use temps_core::model::Millis;

use crate::clock::Clock;
use crate::install::Installer;
use crate::message::{self, Envelope, MalformedError, kind};
use crate::room::{self, Room};
use crate::store::Owner;
use crate::types::{Raft, TypeConfig};

/// Why a message was not answered.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MessageError {
    /// It is no message that this version knows.
    #[error("{0}")]
    Malformed(String),
    /// It is meant for another node, or for a store that this node no longer has.
    #[error("{0}")]
    NotForMe(String),
    /// It cannot be answered now: no majority, or this node is shutting down.
    #[error("{0}")]
    Unavailable(String),
}

impl From<MessageError> for tonic::Status {
    fn from(error: MessageError) -> Self {
        let text = error.to_string();
        match error {
            MessageError::Malformed(_) => Self::invalid_argument(text),
            MessageError::NotForMe(_) => Self::failed_precondition(text),
            MessageError::Unavailable(_) => Self::unavailable(text),
        }
    }
}

impl From<MalformedError> for MessageError {
    fn from(error: MalformedError) -> Self {
        Self::Malformed(error.to_string())
    }
}

/// What answers for this node.
pub(crate) struct Receiver {
    /// Who this is.
    pub(crate) owner: Owner,
    /// The group.
    pub(crate) raft: Raft,
    installer: Installer,
    /// When a leader was last heard, or this node was opened.
    heard: Mutex<Instant>,
    clock: Arc<Clock>,
    room: Arc<Room>,
}

impl Receiver {
    pub(crate) fn new(owner: Owner, raft: Raft, clock: Arc<Clock>, room: Arc<Room>) -> Self {
        Self {
            owner,
            installer: Installer::new(raft.clone()),
            raft,
            heard: Mutex::new(Instant::now()),
            clock,
            room,
        }
    }

    /// For how long no leader has been heard. One that leads hears nobody.
    pub(crate) fn unheard(&self) -> Duration {
        self.heard.lock().unwrap_or_else(PoisonError::into_inner).elapsed()
    }

    /// Answers a consensus message.
    pub(crate) async fn answer(&self, kind: &str, body: &[u8]) -> Result<Bytes, MessageError> {
        match kind {
            kind::APPEND => {
                let (request, clock) = self.open_from_leader::<AppendEntriesRequest<TypeConfig>>(body)?;
                // Heartbeats have no entries, so a node with a full disk stays a member that answers.
                if request.entries.iter().any(room::can_wait) {
                    self.has_room()?;
                }
                let answer = self.raft.append_entries(request).await;
                // One that was overtaken leads no more.
                if !matches!(answer, Err(_) | Ok(AppendEntriesResponse::HigherVote(_))) {
                    *self.heard.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now();
                    clock.inspect(|clock| self.clock.hear(*clock));
                }
                reply(answer)
            }
            kind::VOTE => reply(self.raft.vote(self.open(body)?).await),
            kind::PRE_VOTE => reply(self.raft.pre_vote(self.open(body)?).await),
            kind::TRANSFER => reply(self.raft.handle_transfer_leader(self.open(body)?).await),
            kind::SNAPSHOT => {
                let chunk = self.open(body)?;
                self.has_room()?;
                Ok(message::encode(&self.installer.take(chunk).await?))
            }
            kind::HELLO => {
                self.open::<()>(body)?;
                Ok(message::encode(&self.owner))
            }
            other => Err(MessageError::Malformed(format!("there is no kind of message {other:?}"))),
        }
    }

    /// The body of a message for this node.
    pub(crate) fn open<T: DeserializeOwned>(&self, body: &[u8]) -> Result<T, MessageError> {
        self.open_from_leader(body).map(|(body, _)| body)
    }

    /// The same, with the clock of the leader that sent it.
    fn open_from_leader<T: DeserializeOwned>(
        &self,
        body: &[u8],
    ) -> Result<(T, Option<Millis>), MessageError> {
        let envelope: Envelope<T> = message::decode(body)?;
        let Owner { node, store } = self.owner;
        if envelope.to != node {
            return Err(MessageError::NotForMe(format!("this is n{node}, and not n{}", envelope.to)));
        }
        if envelope.store.is_some_and(|wanted| wanted != store) {
            return Err(MessageError::NotForMe(format!(
                "n{node} lost its data and is not the member it was; remove it and let it join again"
            )));
        }
        Ok((envelope.body, envelope.clock))
    }

    fn has_room(&self) -> Result<(), MessageError> {
        self.room.lack().map_or(Ok(()), |why| Err(MessageError::Unavailable(why)))
    }
}

fn reply<T: Serialize, E: std::error::Error>(answer: Result<T, E>) -> Result<Bytes, MessageError> {
    match answer {
        Ok(answer) => Ok(message::encode(&answer)),
        Err(fatal) => Err(MessageError::Unavailable(fatal.to_string())),
    }
}

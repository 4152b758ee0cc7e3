//! Forwards proposals and reads to the leader, and handles the requests that other nodes forward.

use std::time::Duration;

use bytes::Bytes;
use temps_core::command::{Command, Reply};
use temps_core::model::{Index, NodeId};
use temps_wire::codec;
use temps_wire::proto::{ProposeRequest, ProposeResponse, ReadIndexResponse};
use tokio::time::{Instant, timeout_at};

use super::propose::{Attempt, AttemptError};
use super::{Inner, REQUEST_TIMEOUT, RaftLedger};
use crate::message::MessageError;
use crate::transport::{Peer, TransportError};

/// Timeout for one forwarded request. The idempotency key keeps a retried proposal from being applied twice.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

impl RaftLedger {
    /// Handles a proposal forwarded by another node.
    ///
    /// # Errors
    /// [`MessageError`], which converts into a gRPC status.
    pub async fn handle_propose(&self, request: ProposeRequest) -> Result<ProposeResponse, MessageError> {
        let ProposeRequest { key, by, command } = request;
        let key = key.ok_or_else(|| {
            MessageError::Malformed("a forwarded proposal must have an idempotency key".to_owned())
        })?;
        let command: Command =
            codec::decode(&command).map_err(|error| MessageError::Malformed(error.to_string()))?;
        // A command that is valid for only one leader term must not be forwarded.
        if command.is_bound_to_term() {
            return Err(MessageError::Malformed(
                "the leader changed after this command was proposed".to_owned(),
            ));
        }
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        Ok(match self.inner.write(&key, &by, command, deadline).await {
            Ok(reply) => ProposeResponse { receipt: Some(codec::encode(&reply).into()), leader: None },
            Err(error) => ProposeResponse { receipt: None, leader: error.into_leader_hint()? },
        })
    }

    /// Handles another node's request for the index that a linearizable read must wait for.
    ///
    /// # Errors
    /// [`MessageError`], which converts into a gRPC status.
    pub async fn handle_read_index(&self) -> Result<ReadIndexResponse, MessageError> {
        Ok(match self.inner.read_index().await {
            Ok(index) => ReadIndexResponse { index: Some(index), leader: None },
            Err(error) => ReadIndexResponse { index: None, leader: error.into_leader_hint()? },
        })
    }
}

impl AttemptError {
    /// Returns the leader to which the forwarding node is referred, or the error that it gets instead.
    fn into_leader_hint(self) -> Result<Option<u64>, MessageError> {
        match self {
            Self::NotLeader(leader) => Ok(leader.map(|leader| leader.0)),
            Self::Failed(reason) => Err(MessageError::Unavailable(reason)),
            Self::ShuttingDown => Err(MessageError::Unavailable("this node is shutting down".to_owned())),
        }
    }
}

impl Inner {
    pub(super) async fn forward_proposal(
        &self,
        leader: NodeId,
        key: &str,
        actor: &str,
        command: &Command,
        deadline: Instant,
    ) -> Attempt<Reply> {
        let request = ProposeRequest {
            key: Some(key.to_owned()),
            by: actor.to_owned(),
            command: Bytes::from(codec::encode(command)),
        };
        let peer = Peer { node: leader, address: &self.address_of(leader)? };
        let response =
            self.await_leader_response(peer, deadline, self.transport.propose(peer, request)).await?;
        let reply = response.receipt.ok_or(AttemptError::NotLeader(response.leader.map(NodeId)))?;
        codec::decode(&reply)
            .map_err(|error| AttemptError::Failed(format!("{leader} sent an invalid response: {error}")))
    }

    pub(super) async fn forward_read_index(&self, leader: NodeId, deadline: Instant) -> Attempt<Index> {
        let peer = Peer { node: leader, address: &self.address_of(leader)? };
        let response = self.await_leader_response(peer, deadline, self.transport.read_index(peer)).await?;
        response.index.ok_or(AttemptError::NotLeader(response.leader.map(NodeId)))
    }

    fn address_of(&self, leader: NodeId) -> Attempt<String> {
        let address = self.addresses.get(leader.0).map(|member| member.address);
        address.ok_or_else(|| AttemptError::Failed(format!("the address of {leader} is not known")))
    }

    /// Waits for the leader's response, aborting early if another leader is elected.
    async fn await_leader_response<T>(
        &self,
        peer: Peer<'_>,
        deadline: Instant,
        request: impl Future<Output = Result<T, TransportError>> + Send,
    ) -> Attempt<T> {
        let Peer { node: leader, address } = peer;
        let mut leadership = self.leadership.subscribe();
        let mut shutdown = self.shutdown.subscribe();
        let deadline = deadline.min(Instant::now() + ATTEMPT_TIMEOUT);
        tokio::select! {
            response = timeout_at(deadline, request) => match response {
                Ok(Ok(response)) => Ok(response),
                Ok(Err(error)) => Err(AttemptError::Failed(format!("{leader} at {address}: {error}"))),
                Err(_) => Err(AttemptError::Failed(format!("{leader} at {address} did not respond in time"))),
            },
            _ = leadership.wait_for(|current| current.leader.is_some_and(|current| current != leader)) => {
                Err(AttemptError::Failed(format!("{leader} is no longer the leader")))
            }
            _ = shutdown.wait_for(|shutdown| *shutdown) => Err(AttemptError::ShuttingDown),
        }
    }
}

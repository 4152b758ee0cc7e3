//! Forwards proposals and reads to the leader, and handles the requests that other nodes forward.

use std::time::Duration;

use bytes::Bytes;
use temps_core::command::{Command, Reply};
use temps_core::model::{Index, NodeId};
use temps_wire::codec;
use temps_wire::proto::{ProposeRequest, ProposeResponse, ReadIndexResponse};
use tokio::time::{Instant, timeout_at};

use super::propose::Attempt;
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
        match self.inner.write(&key, &by, command, deadline).await {
            Attempt::Done(reply) => {
                let reply = Some(Bytes::from(codec::encode(&reply)));
                Ok(ProposeResponse { receipt: reply, leader: None })
            }
            Attempt::NotLeader(leader) => {
                Ok(ProposeResponse { receipt: None, leader: leader.map(|leader| leader.0) })
            }
            Attempt::Failed(reason) => Err(MessageError::Unavailable(reason)),
            Attempt::ShuttingDown => Err(MessageError::Unavailable("this node is shutting down".to_owned())),
        }
    }

    /// Handles another node's request for the index that a linearizable read must wait for.
    ///
    /// # Errors
    /// [`MessageError`], which converts into a gRPC status.
    pub async fn handle_read_index(&self) -> Result<ReadIndexResponse, MessageError> {
        match self.inner.read_index().await {
            Attempt::Done(index) => Ok(ReadIndexResponse { index: Some(index), leader: None }),
            Attempt::NotLeader(leader) => {
                Ok(ReadIndexResponse { index: None, leader: leader.map(|leader| leader.0) })
            }
            Attempt::Failed(reason) => Err(MessageError::Unavailable(reason)),
            Attempt::ShuttingDown => Err(MessageError::Unavailable("this node is shutting down".to_owned())),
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
        let Some(member) = self.addresses.get(leader.0) else { return unknown_address_failure(leader) };
        let peer = Peer { node: leader, address: &member.address };
        match self.await_leader_response(peer, deadline, self.transport.propose(peer, request)).await {
            Attempt::Done(ProposeResponse { receipt: Some(reply), .. }) => match codec::decode(&reply) {
                Ok(reply) => Attempt::Done(reply),
                Err(error) => Attempt::Failed(format!("{leader} sent an invalid response: {error}")),
            },
            Attempt::Done(ProposeResponse { leader, .. }) => Attempt::NotLeader(leader.map(NodeId)),
            Attempt::NotLeader(hint) => Attempt::NotLeader(hint),
            Attempt::Failed(reason) => Attempt::Failed(reason),
            Attempt::ShuttingDown => Attempt::ShuttingDown,
        }
    }

    pub(super) async fn forward_read_index(&self, leader: NodeId, deadline: Instant) -> Attempt<Index> {
        let Some(member) = self.addresses.get(leader.0) else { return unknown_address_failure(leader) };
        let peer = Peer { node: leader, address: &member.address };
        match self.await_leader_response(peer, deadline, self.transport.read_index(peer)).await {
            Attempt::Done(ReadIndexResponse { index: Some(index), .. }) => Attempt::Done(index),
            Attempt::Done(ReadIndexResponse { leader, .. }) => Attempt::NotLeader(leader.map(NodeId)),
            Attempt::NotLeader(hint) => Attempt::NotLeader(hint),
            Attempt::Failed(reason) => Attempt::Failed(reason),
            Attempt::ShuttingDown => Attempt::ShuttingDown,
        }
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
                Ok(Ok(response)) => Attempt::Done(response),
                Ok(Err(error)) => Attempt::Failed(format!("{leader} at {address}: {error}")),
                Err(_) => Attempt::Failed(format!("{leader} at {address} did not respond in time")),
            },
            _ = leadership.wait_for(|current| current.leader.is_some_and(|current| current != leader)) => {
                Attempt::Failed(format!("{leader} is no longer the leader"))
            }
            _ = shutdown.wait_for(|shutdown| *shutdown) => Attempt::ShuttingDown,
        }
    }
}

fn unknown_address_failure<T>(leader: NodeId) -> Attempt<T> {
    Attempt::Failed(format!("the address of {leader} is not known"))
}

//! The production transport: gRPC over mutual TLS.

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::StreamExt;
use temps_wire::peers::Peers;
use temps_wire::proto::{ProposeRequest, ProposeResponse, RaftMessage, ReadIndexRequest, ReadIndexResponse};
use tonic::{Code, Status};

use crate::message::kind;
use crate::transport::{Peer, Pipeline, Transport, TransportError};

#[derive(Clone, Debug)]
pub struct GrpcTransport {
    peers: Peers,
}

impl GrpcTransport {
    #[must_use]
    pub fn new(peers: Peers) -> Self {
        Self { peers }
    }
}

#[async_trait]
impl Transport for GrpcTransport {
    async fn raft(&self, peer: Peer<'_>, kind: &'static str, body: Bytes) -> Result<Bytes, TransportError> {
        // Snapshots use a separate connection so they cannot delay heartbeats.
        let mut client = self.peers.consensus_client(peer.node, peer.address, kind == kind::SNAPSHOT);
        let response =
            client.raft(RaftMessage { kind: kind.to_owned(), body }).await.map_err(transport_error)?;
        Ok(response.into_inner().body)
    }

    async fn pipeline(&self, peer: Peer<'_>) -> Result<Pipeline, TransportError> {
        let (messages, outgoing) = Pipeline::channel();
        let outgoing = outgoing.map(|body| RaftMessage { kind: kind::APPEND.to_owned(), body });
        let mut client = self.peers.consensus_client(peer.node, peer.address, false);
        let responses = client.raft_stream(outgoing).await.map_err(transport_error)?.into_inner();
        let responses =
            responses.map(|response| response.map(|response| response.body).map_err(transport_error));
        Ok(Pipeline { messages, responses: responses.boxed() })
    }

    async fn propose(
        &self,
        peer: Peer<'_>,
        request: ProposeRequest,
    ) -> Result<ProposeResponse, TransportError> {
        let mut client = self.peers.consensus_client(peer.node, peer.address, false);
        Ok(client.propose(request).await.map_err(transport_error)?.into_inner())
    }

    async fn read_index(&self, peer: Peer<'_>) -> Result<ReadIndexResponse, TransportError> {
        let mut client = self.peers.consensus_client(peer.node, peer.address, false);
        Ok(client.read_index(ReadIndexRequest {}).await.map_err(transport_error)?.into_inner())
    }
}

fn transport_error(status: Status) -> TransportError {
    let message = status.message().to_owned();
    match status.code() {
        Code::InvalidArgument | Code::FailedPrecondition | Code::PermissionDenied => {
            TransportError::Refused(message)
        }
        code => TransportError::Unreachable(format!("{code:?}: {message}")),
    }
}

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
        match self.peers.consensus_client(peer.node, peer.address, false).raft_stream(outgoing).await {
            Ok(responses) => {
                let responses = responses
                    .into_inner()
                    .map(|response| response.map(|response| response.body).map_err(transport_error));
                Ok(Pipeline { messages, responses: responses.boxed() })
            }
            // Version 0.1 has no streams, and gets one call per message.
            Err(status) if status.code() == Code::Unimplemented => {
                let (messages, outgoing) = Pipeline::channel();
                let (transport, node, address) = (self.clone(), peer.node, peer.address.to_owned());
                let responses = outgoing.then(move |body| {
                    let (transport, address) = (transport.clone(), address.clone());
                    async move { transport.raft(Peer { node, address: &address }, kind::APPEND, body).await }
                });
                Ok(Pipeline { messages, responses: responses.boxed() })
            }
            Err(status) => Err(transport_error(status)),
        }
    }

    async fn propose(
        &self,
        peer: Peer<'_>,
        request: ProposeRequest,
    ) -> Result<ProposeResponse, TransportError> {
        let response = self
            .peers
            .consensus_client(peer.node, peer.address, false)
            .propose(request)
            .await
            .map_err(transport_error)?;
        Ok(response.into_inner())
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

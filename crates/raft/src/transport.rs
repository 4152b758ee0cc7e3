//! The transport interface between nodes. Transports do not interpret messages.

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::Stream;
use futures_util::stream::BoxStream;
use temps_core::model::NodeId;
use temps_wire::proto::{ProposeRequest, ProposeResponse, ReadIndexResponse};
use tokio::sync::mpsc;

/// Sends messages to other nodes. Callers enforce timeouts by dropping the future.
#[async_trait]
pub trait Transport: Send + Sync + 'static {
    /// Sends a Raft message. The request and response bodies are opaque.
    ///
    /// # Errors
    /// [`TransportError`].
    async fn raft(&self, peer: Peer<'_>, kind: &'static str, body: Bytes) -> Result<Bytes, TransportError>;

    /// Opens a stream for append requests, which can be sent without waiting for earlier responses.
    ///
    /// # Errors
    /// [`TransportError`].
    async fn pipeline(&self, peer: Peer<'_>) -> Result<Pipeline, TransportError>;

    /// Forwards a proposal to the leader.
    ///
    /// # Errors
    /// [`TransportError`].
    async fn propose(
        &self,
        peer: Peer<'_>,
        request: ProposeRequest,
    ) -> Result<ProposeResponse, TransportError>;

    /// Requests the index that a linearizable read must wait for.
    ///
    /// # Errors
    /// [`TransportError`].
    async fn read_index(&self, peer: Peer<'_>) -> Result<ReadIndexResponse, TransportError>;
}

/// A bidirectional message stream to one node. Closing either direction closes the other.
pub struct Pipeline {
    pub messages: mpsc::UnboundedSender<Bytes>,
    /// The responses, in request order. The stream ends after an error.
    pub responses: BoxStream<'static, Result<Bytes, TransportError>>,
}

impl Pipeline {
    /// Returns a sender for [`Self::messages`], and a stream that yields those messages.
    pub fn channel() -> (mpsc::UnboundedSender<Bytes>, impl Stream<Item = Bytes> + Send + 'static) {
        let (messages, mut outgoing) = mpsc::unbounded_channel();
        (messages, futures_util::stream::poll_fn(move |context| outgoing.poll_recv(context)))
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Peer<'a> {
    pub node: NodeId,
    /// `host:port` of the node's gRPC endpoint.
    pub address: &'a str,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransportError {
    /// The node could not be reached, or the connection failed before the node responded.
    #[error("not reachable: {0}")]
    Unreachable(String),
    /// The node was reached and refused the message.
    #[error("refused: {0}")]
    Refused(String),
}

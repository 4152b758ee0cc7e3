//! Authenticates nodes that are not yet in this node's cluster state.
//!
//! A node that joined while this node was offline may now be the leader. This node can then learn of the join
//! only from that leader. A cluster certificate does not prove membership, because a removed node could issue
//! one. So this node asks known peers for the caller's key.

use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use temps_core::model::{Node, NodeId};
use temps_core::text::frozen;
use temps_identity::CertSubject;
use tokio::time::timeout;

use super::Inner;
use crate::message::{self, Envelope, MessageError, kind};
use crate::transport::{Peer, TransportError};

/// Timeout for asking a peer for another node's key.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

enum KeyLookupResult {
    /// The key fingerprint that the peer has stored for the node.
    Key(String),
    /// The peer does not know the node, or did not respond.
    Unknown,
    /// The peer's version does not support key lookups.
    Unsupported,
}

impl Inner {
    /// Responds with the key fingerprint that the cluster state records for the requested node.
    pub(super) fn handle_key_lookup(&self, body: &[u8]) -> Result<Bytes, MessageError> {
        let node: u64 = self.receiver.decode(body)?;
        let state = self.applied_state.state();
        Ok(message::encode(&state.nodes.get(&NodeId(node)).map(|node| &node.fingerprint)))
    }

    /// Returns whether a peer confirms that `subject` is a cluster member. Used for nodes that are missing
    /// from this node's cluster state.
    pub(crate) async fn is_confirmed_peer(&self, subject: &CertSubject) -> bool {
        let state = self.applied_state.state();
        // If this node has just joined and has not applied its own join yet, it does not know the existing
        // members, so it accepts the caller.
        let is_joining =
            !state.nodes.contains_key(&self.node) && !state.removed_nodes.contains_key(&self.node);
        if is_joining || self.confirmed_peers.lock().contains(subject) {
            return true;
        }
        let other_nodes = state.nodes.values().filter(|node| node.id != self.node);
        let mut replies: FuturesUnordered<_> =
            other_nodes.map(|node| self.lookup_key(node, subject.node)).collect();
        let mut unknown_count = 0;
        let mut unsupported_count = 0;
        while let Some(reply) = replies.next().await {
            match reply {
                KeyLookupResult::Key(key) if key == subject.key => {
                    self.confirmed_peers.lock().insert(subject.clone());
                    return true;
                }
                KeyLookupResult::Key(_) => return false,
                KeyLookupResult::Unknown => unknown_count += 1,
                KeyLookupResult::Unsupported => unsupported_count += 1,
            }
        }
        tracing::debug!(node = %self.node, unknown = %subject.node, unknown_count, unsupported_count, "received a request from an unknown node");
        // During a rolling upgrade, older versions identify nodes by certificate only.
        unsupported_count > 0
    }

    async fn lookup_key(&self, member: &Node, subject: NodeId) -> KeyLookupResult {
        let envelope = Envelope::new(member.id.0, None, subject.0);
        let peer = Peer { node: member.id, address: &member.control_addr };
        match timeout(LOOKUP_TIMEOUT, self.transport.raft(peer, kind::KEY_LOOKUP, envelope.encode())).await {
            Ok(Ok(response)) => match message::decode::<Option<String>>(&response) {
                Ok(Some(key)) => KeyLookupResult::Key(key),
                Ok(None) | Err(_) => KeyLookupResult::Unknown,
            },
            Ok(Err(TransportError::Refused(reason) | TransportError::Unreachable(reason)))
                if reason.contains(frozen::UNKNOWN_RAFT_MESSAGE) =>
            {
                KeyLookupResult::Unsupported
            }
            Ok(Err(_)) | Err(_) => KeyLookupResult::Unknown,
        }
    }
}

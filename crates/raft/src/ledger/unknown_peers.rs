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
use temps_identity::CertSubject;
use tokio::time::timeout;

use super::Inner;
use crate::message::{self, Envelope, MessageError, kind};
use crate::transport::Peer;

/// Timeout for asking a peer for another node's key.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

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
        while let Some(reply) = replies.next().await {
            let Some(key) = reply else { continue };
            let is_confirmed = key == subject.key;
            if is_confirmed {
                self.confirmed_peers.lock().insert(subject.clone());
            }
            return is_confirmed;
        }
        tracing::debug!(node = %self.node, unknown = %subject.node, "received a request from an unknown node");
        false
    }

    /// Returns the key fingerprint that `member` has stored for a node, if it knows the node and responds.
    async fn lookup_key(&self, member: &Node, subject: NodeId) -> Option<String> {
        let envelope = Envelope::new(member.id.0, None, subject.0);
        let peer = Peer { node: member.id, address: &member.control_addr };
        let response =
            timeout(LOOKUP_TIMEOUT, self.transport.raft(peer, kind::KEY_LOOKUP, envelope.encode()));
        message::decode(&response.await.ok()?.ok()?).ok()?
    }
}

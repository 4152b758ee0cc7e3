//! Fences off abandoned nodes that come back after a disaster recovery.
//!
//! Each recovery starts a new era (cluster generation). A recovery either restores a backup, or continues
//! from one node and abandons the others. If the abandoned nodes came back, they would form a second cluster,
//! so the new cluster keeps contacting them.
//!
//! A node that learns of a later era refuses writes until an operator intervenes, as if it had no quorum. It
//! keeps serving, because it may have been abandoned by mistake.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use temps_core::model::{Era, NodeId};
use temps_identity::files::{self, FileMode};
use temps_identity::{CertSubject, recovery};
use tokio::time::{sleep, timeout};

use super::Inner;
use crate::message::{Envelope, MessageError, NewEra, kind};
use crate::transport::Peer;

const NOTIFY_INTERVAL: Duration = Duration::from_secs(5);
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(2);
/// Name of the marker file that records that the cluster was recovered without this node. While the file
/// exists, the node does not take part in Raft.
pub(super) const MARKER_FILE: &str = "superseded";

/// While this node is the leader, tells abandoned nodes that the cluster was recovered without them.
pub(super) async fn notify_former_nodes(inner: Weak<Inner>) {
    let mut notified_nodes = BTreeSet::new();
    loop {
        let Some(inner) = inner.upgrade() else { return };
        let era = inner.applied_state.state().era.clone();
        if !era.is_first() && inner.leader() == Some(inner.node) {
            for (node, address) in &era.former_nodes {
                if !notified_nodes.contains(node) && inner.announce_era(*node, address, &era).await {
                    tracing::warn!(former = %node, "a node that was excluded during cluster recovery is back online and has been fenced off");
                    notified_nodes.insert(*node);
                }
            }
        }
        drop(inner);
        sleep(NOTIFY_INTERVAL).await;
    }
}

impl Inner {
    async fn announce_era(&self, node: NodeId, address: &str, era: &Era) -> bool {
        let body =
            NewEra { number: era.number, started_at: era.started_at, signature: era.signature.clone() };
        let envelope = Envelope::new(node.0, None, body);
        let request = self.transport.raft(Peer { node, address }, kind::ERA_ANNOUNCEMENT, envelope.encode());
        timeout(NOTIFY_TIMEOUT, request).await.is_ok_and(|response| response.is_ok())
    }

    /// Handles an announcement that the cluster was recovered. The announcement must come from a known node
    /// or be signed with the recovery key.
    pub(crate) fn handle_era_announcement(
        self: &Arc<Self>,
        sender: &CertSubject,
        body: &[u8],
    ) -> Result<(), MessageError> {
        let NewEra { number, started_at, signature } = self.receiver.decode(body)?;
        let state = self.applied_state.state();
        let is_known_sender =
            state.nodes.get(&sender.node).is_some_and(|node| node.fingerprint == sender.key);
        let key = state.recovery_key.as_ref();
        let has_valid_signature = key.is_some_and(|key| {
            recovery::verify_signature(&key.verifier, &Era::message_to_sign(number, started_at), &signature)
        });
        if number <= state.era.number || !(is_known_sender || has_valid_signature) {
            return Err(MessageError::WrongRecipient(
                "this node rejected the recovery announcement as outdated or unauthenticated".to_owned(),
            ));
        }
        let reason = format!(
            "the cluster was recovered without this node (era {number}, at Unix time {started_at} ms)"
        );
        if let Err(error) =
            files::write_atomically(&self.superseded_file, reason.as_bytes(), FileMode::WorldReadable)
        {
            tracing::error!(%error, "failed to record that the cluster was recovered without this node");
        }
        self.fence(reason);
        Ok(())
    }

    /// Fences this node: it stops leading, voting and writing.
    pub(super) fn fence(&self, reason: String) {
        let file = self.superseded_file.display();
        if self.fence_reason.send_replace(Some(reason.clone())).is_none() {
            tracing::error!(
                node = %self.node, reason,
                "this node keeps serving but accepts no changes. To add this node to the recovered cluster, stop it and rejoin with an empty data directory. If the recovery was a mistake, stop the recovered cluster, then remove {file} and restart this node"
            );
        }
        self.leadership.send_modify(|leadership| leadership.leader = None);
    }

    /// Returns why this node is fenced, or `None` if it is not fenced.
    pub(super) fn fence_reason(&self) -> Option<String> {
        self.fence_reason.borrow().clone()
    }
}

//! Handles an unattended primary, which is a primary on a node whose Temps server has stopped responding. It
//! remains the primary as long as other nodes can see that it works.

use super::DatabaseView;
use crate::model::{CopyId, CopyStatus, DatabasePart, DesiredState, Instance, NodeStatus, ObservedState};
use crate::nodes::reach;

impl<'a> DatabaseView<'a> {
    /// Whether the primary can keep working while the Temps servers do not respond. This requires revision 1
    /// or later of the `temps-database` program on every healthy copy.
    #[must_use]
    pub fn outlasts_servers(self) -> bool {
        self.oldest_revision().is_some_and(|revision| revision > 0)
    }

    /// Whether the primary's node is lost. The primary may still be running if only the node's Temps server
    /// is down.
    #[must_use]
    pub fn is_primary_unattended(self) -> bool {
        self.unattended_primary().is_some()
    }

    /// Returns the primary's instance if its node is lost and the instance may still be running.
    pub(super) fn unattended_primary(self) -> Option<&'a Instance> {
        let session = self.database.copies.get(&self.database.primary()?)?.session?;
        let instance = self.state.instances.get(&session.instance)?;
        (instance.lost && instance.desired != DesiredState::Gone && instance.observed < ObservedState::Exited)
            .then_some(instance)
    }

    /// Whether an unattended primary still works. The edge on its node must respond, and a standby must
    /// confirm this by streaming from the primary. The second condition also requires
    /// [`Self::outlasts_servers`]. It is skipped for a database with one copy, because no other copy could
    /// take over.
    pub(crate) fn works_unattended(self) -> bool {
        let Some(primary) = self.unattended_primary() else { return false };
        let is_witness = |id: CopyId| {
            self.database.status_of(id) == CopyStatus::Streaming
                && self
                    .node(id)
                    .is_some_and(|n| n.status == NodeStatus::Up && reach::can_reach(n, primary.node))
                && self.report(DatabasePart::Copy(id)).is_some_and(|report| !report.follows_standby)
        };
        !reach::fails_from_most_edges(self.state, primary.node)
            && (self.database.copies.len() == 1 || self.outlasts_servers() && self.copy_ids().any(is_witness))
    }
}

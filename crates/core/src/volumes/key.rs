//! Tracks the current password for volume backups, and the backup locations that still use an older one.

use crate::model::{BackupPlace, ClusterState, PendingPlace, VolumeKeyId};
use crate::recovery;

#[must_use]
pub fn current(state: &ClusterState) -> VolumeKeyId {
    state.volume_key.as_ref().map_or(0, |rotation| rotation.key)
}

/// Returns the backup locations that still need the new password. Skips locations that have been removed.
/// Also skips all backup destinations if this cluster is a trial recovery (a rehearsal), which must not write
/// to the original cluster's backups.
pub fn pending(state: &ClusterState) -> impl Iterator<Item = &PendingPlace> {
    state.volume_key.iter().flat_map(|rotation| &rotation.pending).filter(|pending| match &pending.place {
        BackupPlace::Node(node) => state.nodes.contains_key(node),
        BackupPlace::Destination(name) => {
            state.backup_destinations.contains_key(name) && !recovery::is_rehearsal(state)
        }
    })
}

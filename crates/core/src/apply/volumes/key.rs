//! Records a change of the password for volume backups, and tracks which backup locations already use the new
//! password.

use std::sync::Arc;

use super::super::{ApplyContext, ApplyResult, done, unchanged};
use crate::command::Rejection;
use crate::model::{BackupPlace, PendingPlace, VolumeKeyId, VolumeKeyRotation};
use crate::recovery;
use crate::volumes::key;

impl ApplyContext<'_> {
    pub(super) fn rotate_volume_key(&mut self) -> ApplyResult {
        recovery::check_may_back_up(self.state).map_err(|reason| Rejection::Conflict { reason })?;
        self.raise_volume_key(self.wall_time.max(key::current(self.state).saturating_add(1)))
    }

    pub(super) fn raise_volume_key(&mut self, key: VolumeKeyId) -> ApplyResult {
        if key <= key::current(self.state) {
            return unchanged();
        }
        let nodes = self.state.nodes.values().map(|node| BackupPlace::Node(node.id));
        let destinations = self.state.backup_destinations.keys().cloned().map(BackupPlace::Destination);
        let pending = nodes.chain(destinations).map(|place| PendingPlace { place, failure: None }).collect();
        self.state.volume_key = Some(Arc::new(VolumeKeyRotation { key, pending }));
        done()
    }

    pub(super) fn record_applied_key(
        &mut self,
        key: VolumeKeyId,
        place: &BackupPlace,
        failure: Option<&String>,
    ) -> ApplyResult {
        let Some(rotation) = self.state.volume_key.as_mut().filter(|rotation| rotation.key == key) else {
            return unchanged();
        };
        let Some(position) = rotation.pending.iter().position(|pending| pending.place == *place) else {
            return unchanged();
        };
        let pending = &mut Arc::make_mut(rotation).pending;
        match pending.get_mut(position).zip(failure) {
            Some((failed, reason)) => failed.failure = Some(reason.clone()),
            None => _ = pending.remove(position),
        }
        done()
    }
}

//! Moves a database's backups from the cluster to a destination, and back if the destination does not work.

use std::mem;

use crate::apply::ApplyContext;
use crate::model::{BackupMove, DatabasePart, ProjectId, RepositoryStatus};

impl ApplyContext<'_> {
    pub(super) fn move_backups(&mut self, id: ProjectId) {
        let Some(destination) = self.view(id).due_destination().cloned() else { return };
        let store = self.store_mut(id);
        let (archive, backups) = (store.archive.clone(), mem::take(&mut store.backups));
        store.backup_move = Some(BackupMove::Unproven { archive, backups });
        self.switch_repository(id, Some(destination));
    }

    pub(super) fn return_backups(&mut self, id: ProjectId) {
        let view = self.view(id);
        let Some(BackupMove::Unproven { archive, backups }) = view.store.backup_move.clone() else { return };
        // Without a primary, the destination is not at fault, so the move is repeated later.
        let failure = view.database.primary().map(|_| BackupMove::Failed { reason: view.backup_failure() });
        let store = self.store_mut(id);
        (store.archive, store.backups, store.backup_move) = (archive, backups, failure);
        self.switch_repository(id, None);
    }

    /// Requests a backup too, because the repository lacks the WAL that went to the other one.
    fn switch_repository(&mut self, id: ProjectId, destination: Option<String>) {
        let (index, now) = (self.index, self.state.clock);
        let store = self.store_mut(id);
        store.reports.remove(&DatabasePart::Backups.to_string());
        store.backups_moved_at = Some(now);
        let database = self.database_mut(id);
        (database.settings.destination, database.backup_request) = (destination, index);
    }

    /// Whether a report describes the repository in the cluster, although the backups have left it. Its
    /// container may send one more report before it restarts.
    pub(super) fn is_from_former_repository(&self, id: ProjectId, status: &RepositoryStatus) -> bool {
        matches!(&self.view(id).store.backup_move,
            Some(BackupMove::Unproven { backups, .. }) if status.oldest.is_some() && status.oldest == backups.oldest)
    }

    /// Ends the move once the database can be restored from its destination.
    pub(super) fn complete_backup_move(&mut self, id: ProjectId) {
        let view = self.view(id);
        if view.is_moving_backups() && view.store.restorable_span().is_some() {
            self.store_mut(id).backup_move = None;
        }
    }

    /// Lets the planner repeat the moves that have failed.
    pub(in crate::apply) fn retry_backup_moves(&mut self) {
        self.state.database_stores.update_where(
            |store| matches!(store.backup_move, Some(BackupMove::Failed { .. })),
            |store| store.backup_move = None,
        );
    }
}

//! Moves a database's backups from the cluster to a destination, and back if the destination does not work.

use std::mem;

use crate::apply::ApplyContext;
use crate::model::{BackupMove, DatabasePart, DatabaseStore, PreviousPlace, ProjectId, RepositoryStatus};
use crate::{backups, databases};

impl ApplyContext<'_> {
    pub(super) fn move_backups(&mut self, id: ProjectId) {
        let Some(destination) = self.view(id).due_destination().cloned() else { return };
        self.leave_backup_place(id);
        self.store_mut(id).backup_move = Some(BackupMove::Unproven);
        self.switch_repository(id, Some(destination));
    }

    /// Empties the record of the backups before their destination changes. After several moves in a row, the
    /// previous place remains the last one that had a restorable backup.
    pub(super) fn leave_backup_place(&mut self, id: ProjectId) {
        let destination = self.database(id).settings.destination.clone();
        let is_recorded = self.format.keeps_removed_databases();
        // The record starts empty in the new place, so the repository from before a recovery would appear to
        // have the newest data again. It only does if the present place never had a restorable backup.
        let is_replaced = !is_recorded || self.view(id).unreplaced_repository().is_none();
        if is_replaced && let Some(origin) = &mut self.database_mut(id).origin {
            origin.former_repository = None;
        }
        let store = self.store_mut(id);
        let (archive, backups) = (store.archive.clone(), mem::take(&mut store.backups));
        if is_recorded {
            store.previous_place.get_or_insert(PreviousPlace { destination, archive, backups });
        }
    }

    pub(super) fn return_backups(&mut self, id: ProjectId) {
        let view = self.view(id);
        let previous = view.store.previous_place.clone().filter(|_| view.is_moving_backups());
        let Some(PreviousPlace { destination, archive, backups }) = previous else { return };
        // Without a primary, the destination is not at fault, so the move is repeated later.
        let at_fault = view.database.primary().and(view.database.settings.destination.clone());
        let failure =
            at_fault.map(|destination| BackupMove::Failed { destination, reason: view.backup_failure() });
        let store = self.store_mut(id);
        (store.archive, store.backups, store.backup_move) = (archive, backups, failure);
        store.previous_place = None;
        self.switch_repository(id, destination);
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

    /// Whether a report describes the place that the backups have left. Their container may send one more
    /// report before it restarts.
    pub(super) fn is_from_former_repository(&self, id: ProjectId, status: &RepositoryStatus) -> bool {
        let view = self.view(id);
        let Some(previous) = view.store.previous_backups() else { return false };
        // The backups may have returned to the same place, also under another name.
        let target = |name: &String| self.state.backup_destinations.get(name).map(|found| &found.target);
        let has_left = match (&previous.destination, &view.database.settings.destination) {
            (Some(old), Some(new)) => {
                target(old).zip(target(new)).is_some_and(|(a, b)| !a.has_same_location(b))
            }
            (old, new) => old != new,
        };
        has_left && status.oldest == previous.backups.oldest
    }

    /// Ends the move once the database can be restored from the new place.
    pub(super) fn complete_backup_move(&mut self, id: ProjectId) {
        let view = self.view(id);
        if view.store.previous_place.is_some() && view.store.restorable_span().is_some() {
            let store = self.store_mut(id);
            (store.previous_place, store.backup_move) = (None, None);
        }
    }

    /// Lets the planner repeat the moves that have failed in the destination `name`, or that would now go there.
    pub(in crate::apply) fn retry_backup_moves(&mut self, name: &str) {
        let is_next = backups::destination_for_databases(self.state).is_some_and(|next| next == name);
        self.state.database_stores.update_where(
            |store| matches!(&store.backup_move, Some(BackupMove::Failed { destination, .. }) if is_next || destination == name),
            |store| store.backup_move = None,
        );
    }

    /// Leaves backups in the cluster if a user may have chosen that before log format 23: they were moved there, or
    /// are there despite a default bucket. `temps backups protect` may also have skipped such a database.
    pub(crate) fn hold_possibly_chosen_backups(&mut self) {
        let has_default_bucket =
            self.state.backup_destinations.values().any(|d| d.is_default && d.target.holds_databases());
        let held = databases::all(self.state).filter(|view| {
            view.database.settings.destination.is_none()
                && backups::is_permanent(view.database)
                && (has_default_bucket || view.store.backups_moved_at.is_some())
        });
        for id in held.map(|view| view.database.id).collect::<Vec<_>>() {
            self.store_mut(id).backup_move = Some(BackupMove::Undecided);
        }
    }

    /// Lets the planner move the backups that wait for a decision. Returns whether there are any.
    pub(in crate::apply) fn release_held_backups(&mut self) -> bool {
        let is_held = |store: &DatabaseStore| store.backup_move == Some(BackupMove::Undecided);
        let has_held = self.state.database_stores.values().any(is_held);
        self.state.database_stores.update_where(is_held, |store| store.backup_move = None);
        has_held
    }
}

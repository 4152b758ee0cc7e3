//! Decides when a database's backups move from the cluster to a destination, and when they return.
//!
//! A database writes to one repository at a time. The one in the cluster stays on its volume, so the backups
//! return to it if the destination fails before it has a restorable backup.

use super::DatabaseView;
use crate::backups;
use crate::model::{BackupMove, DatabasePart, DatabaseProblem, Millis};

/// How long a problem must last before the backups return. The first attempt can fail while the container of
/// the backups restarts.
const RETURN_DELAY: Millis = 2 * 60_000;

impl<'a> DatabaseView<'a> {
    /// Returns the destination that will take over the database's backups, if they are in the cluster.
    pub(crate) fn awaited_destination(self) -> Option<&'a String> {
        let settings = &self.database.settings;
        let is_movable = self.state.format().protects_by_default()
            && settings.destination.is_none()
            && !settings.keeps_backups_in_cluster
            && self.store.backup_move.is_none()
            && backups::is_permanent(self.database);
        is_movable.then(|| backups::destination_for_databases(self.state)).flatten()
    }

    /// Returns the destination to which the backups can move now. Only a primary can fill a new repository, and
    /// a restore must be able to finish with the present one.
    pub(crate) fn due_destination(self) -> Option<&'a String> {
        self.awaited_destination().filter(|_| {
            let mut origins = self.state.databases.values().filter_map(|other| other.pending_origin());
            self.database.primary().is_some()
                && self.environment(DatabasePart::Backups).is_some()
                && origins.all(|origin| origin.id != self.database.id)
        })
    }

    pub(crate) fn is_moving_backups(self) -> bool {
        self.store.backup_move == Some(BackupMove::Unproven)
    }

    /// Whether the backups must return to the cluster, because their destination cannot get its first backup.
    pub(crate) fn must_return_backups(self, now: Millis) -> bool {
        use DatabaseProblem::{ArchiveFailing, BackupFailed, NoPrimary};
        let moved_at = self.store.backups_moved_at.unwrap_or_default();
        self.is_moving_backups()
            && self.database.problems.iter().any(|open| {
                matches!(open.problem, ArchiveFailing | BackupFailed | NoPrimary)
                    && now >= open.since.max(moved_at).saturating_add(RETURN_DELAY)
            })
    }
}

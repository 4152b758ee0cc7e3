//! Removes a database, and keeps what a restore needs until its retention period has passed.

use std::sync::Arc;

use super::conflict;
use crate::apply::{ApplyContext, ApplyResult, done};
use crate::command::Lifecycle;
use crate::model::{
    DAY, Database, DatabasePart, DatabaseRemoval, DatabaseStore, Deletion, Millis, ProjectId, RemovedDatabase,
};
use crate::nodes::drain::display_name;

/// How long a removal waits for the database's last writes to reach its backups.
const LAST_BACKUP_TIMEOUT: Millis = 10 * 60_000;

impl ApplyContext<'_> {
    pub(super) fn remove_database(&mut self, id: ProjectId) -> ApplyResult {
        let database = self.database(id);
        let users: Vec<_> = database
            .links
            .keys()
            .map(|id| display_name(self.state, self.state.environments.get(id)))
            .collect();
        if !users.is_empty() {
            return Err(conflict(format!(
                "{} is linked to {}; use `temps databases unlink` first",
                database.name,
                users.join(", ")
            )));
        }
        self.check_no_restore_from(id)?;
        if self.view(id).is_moving_backups() {
            return Err(conflict(format!(
                "the backups of {} are moving to a destination; try again in a few minutes",
                database.name
            )));
        }
        if database.may_have_backups() && self.format.keeps_removed_databases() {
            let removal = DatabaseRemoval {
                requested_at: self.wall_time,
                deadline: self.state.clock.saturating_add(LAST_BACKUP_TIMEOUT),
                volumes: self.view(id).environment(DatabasePart::Backups).map(|e| e.id),
            };
            let index = self.index;
            let database = self.database_mut(id);
            database.removal = Some(removal);
            // PostgreSQL only needs to archive its WAL.
            if !database.is_postgres() {
                database.backup_request = index;
            }
        } else {
            self.remove_database_project(id)?;
        }
        self.database_mut(id).is_removed = true;
        done()
    }

    pub(super) fn remove_database_project(&mut self, id: ProjectId) -> ApplyResult {
        let project = self.database(id).name.clone();
        self.apply_lifecycle(&Lifecycle::Remove { project, environment: None })
    }

    /// Runs when the project of a database has been deleted.
    pub(super) fn retire_database(&mut self, id: ProjectId) {
        let (mut database, store) = (self.database(id).clone(), self.view(id).store);
        // A move that has produced no restorable backup is undone, so that a restore finds the earlier ones.
        let (archive, backups) = match store.previous_backups() {
            Some(previous) => {
                database.settings.destination.clone_from(&previous.destination);
                database.settings.keeps_backups_in_cluster &= previous.destination.is_none();
                (&previous.archive, &previous.backups)
            }
            None => (&store.archive, &store.backups),
        };
        let store = DatabaseStore {
            archive: archive.clone(),
            backups: backups.clone(),
            backups_moved_at: store.backups_moved_at,
            ..DatabaseStore::default()
        };
        self.state.databases.remove(&id);
        self.state.database_stores.remove(&id);
        // The keys stay even if no backup is recorded, because the record starts empty in each new place.
        let Some(mut removal) = database.removal else { return };
        removal.volumes = removal.volumes.filter(|_| database.settings.destination.is_none());
        let expires_at = self.state.clock.saturating_add(u64::from(database.settings.keep_days) * DAY);
        let database = Database { copies: [].into(), lock_holder: None, problems: Vec::new(), ..database };
        self.state
            .removed_databases
            .insert(id, Arc::new(RemovedDatabase { database, store, removal, expires_at }));
    }

    /// Drops the keys of a removed database. Its backups in the cluster are useless without them, and are
    /// deleted. The volumes of its copies stay.
    pub(super) fn forget_removed_database(&mut self, id: ProjectId) -> ApplyResult {
        self.check_no_restore_from(id)?;
        let volumes = self.state.removed_databases.remove(&id).and_then(|removed| removed.removal.volumes);
        if let Some(set) = volumes.and_then(|id| self.state.volumes.get_mut(&id)) {
            for volume in std::mem::take(&mut set.volumes) {
                set.deletions.insert((
                    volume.node,
                    Deletion::Volume { name: volume.name, generation: volume.generation },
                ));
            }
            let environment = set.id;
            self.prune_volume_set(environment);
        }
        done()
    }
}

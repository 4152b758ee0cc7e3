//! Resets and restores databases when their cluster is recovered.

use crate::apply::ApplyContext;
use crate::model::{CopyId, Database, DatabaseOrigin, DatabaseStore, ProjectId};
use crate::recovery;

impl ApplyContext<'_> {
    /// Ends the sessions of all database copies. For a replicated database, also marks every copy as unsafe
    /// to promote. The recovered state may be older than the last failover, so it cannot say which copies
    /// have every write.
    ///
    /// A database that was not yet initialized when the backup was taken is treated as initialized. It may
    /// have received data since, and initializing it again would overwrite its backup repository.
    pub(in crate::apply) fn reset_database_roles(&mut self, is_from_backup: bool) {
        for id in self.state.databases.keys().copied().collect::<Vec<_>>() {
            for copy in self.view(id).copy_ids().collect::<Vec<_>>() {
                self.end_session(id, copy);
            }
            let database = self.database_mut(id);
            database.switch = None;
            let is_uncreated = is_from_backup && database.last_primary.is_none();
            if is_uncreated {
                database.last_primary = Some(CopyId::FIRST);
            }
            if database.copies.len() > 1 || is_uncreated {
                database.promotable.clear();
            }
        }
        self.state.databases.clear_changes();
    }

    /// Restores a database from its bucket after all its copies were lost. The database keeps its name,
    /// passwords and links, and starts a new backup repository. A database that is a cache starts empty.
    pub(in crate::apply) fn restore_database_in_place(&mut self, id: ProjectId) {
        let view = self.view(id);
        let mut old = view.database.clone();
        let source = view.recovery_source();
        if source.is_none() && !old.settings.is_cache {
            return;
        }
        if view.unreplaced_repository().is_none() {
            old.former_repositories.extend(source);
        }
        if recovery::is_rehearsal(self.state) {
            (old.settings.destination, old.settings.copies) = (None, 1);
        }
        let parts = self.state.environments_of(id).map(|e| e.id).filter(|part| *part != old.image);
        for part in parts.collect::<Vec<_>>() {
            self.discard_environment(part);
        }
        let former_repository = old.former_repositories.last().map(|repository| repository.id);
        *self.store_mut(id) = DatabaseStore::default();
        // Leave `is_strict` off, so that the database accepts writes with only one machine. Commits start to
        // wait for a standby once the first standby exists.
        *self.database_mut(id) = Database {
            id,
            origin: (!old.settings.is_cache).then(|| DatabaseOrigin {
                id,
                name: old.name.clone(),
                target: None,
                former_repository,
                borrowed_volumes: None,
            }),
            name: old.name,
            secret: old.secret,
            settings: old.settings,
            image: old.image,
            promotable: [CopyId::FIRST].into(),
            links: old.links,
            access: old.access,
            serves_previews: old.serves_previews,
            repository: self.wall_time.max(old.repository + 1),
            former_repositories: old.former_repositories,
            ..Database::default()
        };
        self.state.databases.clear_changes();
    }
}

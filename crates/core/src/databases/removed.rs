//! Queries about removed databases. Their names are free again, so users refer to one as `NAME@ID`.

use super::DatabaseView;
use crate::model::{
    ClusterState, Database, DatabasePart, DatabaseProblem, Millis, ProjectId, RemovedDatabase, Volume,
};

/// How long a problem must last before a removal gives up the last writes. A restart or a failover is shorter.
const LASTING_PROBLEM: Millis = 2 * 60_000;

/// Finds a removed database by its [reference](RemovedDatabase::reference).
#[must_use]
pub fn find<'a>(state: &'a ClusterState, reference: &str) -> Option<&'a RemovedDatabase> {
    all(state).find(|removed| removed.reference() == reference)
}

pub fn all(state: &ClusterState) -> impl Iterator<Item = &RemovedDatabase> {
    state.removed_databases.values().map(|removed| &**removed)
}

/// Returns the source of a restore, which may have been removed.
#[must_use]
pub fn source(state: &ClusterState, id: ProjectId) -> Option<DatabaseView<'_>> {
    let live = state.databases.get(&id).map(|database| DatabaseView::new(state, database));
    live.or_else(|| Some(state.removed_databases.get(&id)?.view(state)))
}

impl Database {
    /// Whether the database has run, so that it may have backups. It may have run before a recovery of the cluster.
    #[must_use]
    pub fn may_have_backups(&self) -> bool {
        !self.settings.is_cache && (self.last_primary.is_some() || !self.former_repositories.is_empty())
    }

    /// Returns the name and the ID, such as `shop-db@7`.
    #[must_use]
    pub fn reference(&self) -> String {
        format!("{}@{}", self.name, self.id.0)
    }
}

impl RemovedDatabase {
    #[must_use]
    pub fn reference(&self) -> String {
        self.database.reference()
    }

    #[must_use]
    pub fn view<'a>(&'a self, state: &'a ClusterState) -> DatabaseView<'a> {
        DatabaseView { state, database: &self.database, store: &self.store }
    }

    /// Returns the volume with the backups, unless they are in a bucket or the volume is gone for good.
    #[must_use]
    pub fn volume<'a>(&self, state: &'a ClusterState) -> Option<&'a Volume> {
        state
            .volumes
            .get(&self.removal.volumes?)?
            .current()
            .find(|volume| state.nodes.contains_key(&volume.node))
    }

    /// Whether the record is of no further use, because it has expired or its backups are gone.
    pub(crate) fn is_obsolete(&self, state: &ClusterState, now: Millis) -> bool {
        // The places that the backups have left still have files that only these keys can decrypt.
        let has_one_place =
            self.store.backups_moved_at.is_none() && self.database.former_repositories.is_empty();
        now >= self.expires_at
            || has_one_place && self.database.settings.destination.is_none() && self.volume(state).is_none()
    }
}

impl DatabaseView<'_> {
    /// Whether a removal keeps the keys of the database's backups.
    #[must_use]
    pub fn outlives_removal(self) -> bool {
        self.state.format().keeps_removed_databases() && self.database.may_have_backups()
    }

    /// Whether the removal of the database waits for its last writes to reach the backups.
    #[must_use]
    pub fn awaits_last_backup(self, now: Millis) -> bool {
        use DatabaseProblem::{ArchiveFailing, BackupFailed, NoPrimary, RepositoryDown};
        let (database, store) = (self.database, self.store);
        let Some(removal) = database.removal.filter(|removal| now < removal.deadline) else { return false };
        let is_saved = match database.is_postgres() {
            true => store.restorable_span().is_some_and(|(_, until)| until >= removal.requested_at),
            false => store.backups.handled_request >= database.backup_request,
        };
        let can_save = self.is_archiving()
            && self.instance(DatabasePart::Backups).is_some()
            && self.backup_failure().is_none();
        // These are the problems from before the removal. With a later one, only the deadline ends the wait.
        let is_broken = database.problems.iter().any(|open| {
            matches!(open.problem, ArchiveFailing | BackupFailed | NoPrimary | RepositoryDown)
                && now >= open.since.saturating_add(LASTING_PROBLEM)
        });
        !is_saved && (can_save || !is_broken)
    }
}

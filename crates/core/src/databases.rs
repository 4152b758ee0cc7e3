//! Queries about managed databases, derived from their records. See docs/design/databases.md.

mod backup_move;
pub mod copies;
pub mod failover;
pub mod health;
pub mod logins;
pub mod migrations;
pub mod parameters;
pub mod patroni;
mod pools;
pub mod removed;
mod rotation;
pub mod routing;
pub(crate) mod shared_image;
mod shortages;
pub mod spec;
mod unattended;
pub mod valkey;

use std::sync::LazyLock;

use sha2::{Digest, Sha256};

use crate::model::{
    ClusterState, Database, DatabasePart, DatabaseStore, Environment, EnvironmentId, EnvironmentStatus,
    FormerRepository, Instance, NodeId, ObservedState, PartReport,
};
use crate::workload::Workload;

/// The directory with the socket of the node's server, in the data directory and in a database's containers.
pub const SOCKET_DIR: &str = "databases";
pub const SOCKET_MOUNT: &str = "/run/temps";

/// The program in the image that runs each part.
pub const PROGRAM: &str = "temps-database";

/// Version of the protocol (instructions and reports) between Temps and a database's containers. An existing
/// database keeps using the protocol version of its image until the database is updated.
pub const PROTOCOL: u16 = 1;

/// The name of the application's role, and of its database in PostgreSQL.
pub const APP_ROLE: &str = "app";

/// What users write in place of a backup destination for a volume in the cluster.
pub const IN_CLUSTER: &str = "cluster";

/// The name of [`Database::image`].
pub const IMAGE_ENVIRONMENT: &str = "image";

impl Database {
    /// Derives 64 hexadecimal digits for one purpose. The result must never change.
    #[must_use]
    pub fn derive(&self, purpose: &str) -> String {
        hex::encode(Sha256::digest(Sha256::digest(format!("{}:{purpose}", self.secret.0))))
    }

    fn derive_password(&self, purpose: &str) -> String {
        self.derive(purpose).chars().take(32).collect()
    }

    /// Returns the token with which a part's container calls its node.
    #[must_use]
    pub fn token(&self, part: DatabasePart) -> String {
        self.derive(&format!("token of {part}"))
    }
}

/// A database together with the cluster state, for queries that need both.
#[derive(Clone, Copy, Debug)]
pub struct DatabaseView<'a> {
    pub state: &'a ClusterState,
    pub database: &'a Database,
    pub store: &'a DatabaseStore,
}

#[must_use]
pub fn find<'a>(state: &'a ClusterState, name: &str) -> Option<DatabaseView<'a>> {
    Some(DatabaseView::new(state, state.databases.get(&state.project(name)?.id)?))
}

pub fn all(state: &ClusterState) -> impl Iterator<Item = DatabaseView<'_>> {
    state.databases.values().map(|database| DatabaseView::new(state, database))
}

/// Returns another database that is reading the backups of the database `source`.
pub(crate) fn restore_from(state: &ClusterState, source: crate::model::ProjectId) -> Option<&Database> {
    state.databases.values().find(|other| {
        let is_reading = other.pending_origin().is_some() || other.borrowed_volumes().is_some();
        is_reading && other.id != source && other.origin.as_ref().is_some_and(|origin| origin.id == source)
    })
}

/// Returns the database that an environment belongs to.
#[must_use]
pub fn owner(state: &ClusterState, environment: EnvironmentId) -> Option<DatabaseView<'_>> {
    Some(DatabaseView::new(state, Workload::find(state, environment)?.database()?))
}

#[must_use]
pub fn part_of(state: &ClusterState, environment: EnvironmentId) -> Option<(DatabaseView<'_>, DatabasePart)> {
    match Workload::find(state, environment)? {
        Workload::DatabasePart(database, part) => Some((DatabaseView::new(state, database), part)),
        Workload::Application | Workload::Preview | Workload::DatabaseImage(_) => None,
    }
}

/// Whether an environment is a copy. Its volume never moves: another node clones the primary instead.
#[must_use]
pub fn is_copy(state: &ClusterState, environment: EnvironmentId) -> bool {
    matches!(part_of(state, environment), Some((_, DatabasePart::Copy(_))))
}

/// Returns the node that an environment serves, if it is a pool.
pub(crate) fn pool_node(state: &ClusterState, environment: EnvironmentId) -> Option<NodeId> {
    part_of(state, environment)?.1.pool_node()
}

/// Whether an instance's container may be running, on a node that is not lost.
#[must_use]
pub fn is_alive(instance: &Instance) -> bool {
    instance.occupies_node() && instance.observed < ObservedState::Exited
}

impl<'a> DatabaseView<'a> {
    #[must_use]
    pub fn new(state: &'a ClusterState, database: &'a Database) -> Self {
        static EMPTY: LazyLock<DatabaseStore> = LazyLock::new(DatabaseStore::default);
        Self { state, database, store: state.database_stores.get(&database.id).unwrap_or_else(|| &EMPTY) }
    }

    #[must_use]
    pub fn environment(self, part: DatabasePart) -> Option<&'a Environment> {
        // The name of a removed database may belong to another project by now.
        let environment = self.state.environment(&self.database.name, &part.to_string());
        environment.filter(|e| e.project == self.database.id)
    }

    /// Returns the parts that are not being removed.
    pub fn parts(self) -> impl Iterator<Item = DatabasePart> + use<'a> {
        let environments = self.state.environments_of(self.database.id);
        environments
            .filter(|e| !matches!(e.status, EnvironmentStatus::Removing { .. }))
            .filter_map(|e| DatabasePart::parse(&e.name))
    }

    /// Returns the part's running instance.
    #[must_use]
    pub fn instance(self, part: DatabasePart) -> Option<&'a Instance> {
        self.state.instances_in(self.environment(part)?.id).rfind(|i| is_alive(i) && i.endpoint.is_some())
    }

    #[must_use]
    pub fn report(self, part: DatabasePart) -> Option<&'a PartReport> {
        self.store.reports.get(&part.to_string())
    }

    /// Whether a part of the database, such as a copy or a pool, has reported that its image supports the
    /// current [`PROTOCOL`].
    #[must_use]
    pub fn speaks_protocol(self, part: DatabasePart) -> bool {
        self.report(part).is_some_and(|report| report.protocol >= PROTOCOL)
    }

    /// Whether at least one copy has reported its protocol version, and all that have reported support the
    /// current [`PROTOCOL`]. If so, the primary will still support it after a failover.
    #[must_use]
    pub fn has_current_copies(self) -> bool {
        let copies = self.database.copies.keys().map(|id| DatabasePart::Copy(*id));
        let mut reported = copies.filter(|copy| self.report(*copy).is_some()).peekable();
        reported.peek().is_some() && reported.all(|copy| self.speaks_protocol(copy))
    }

    /// Returns the backup repository that the database was recovered from. A recovery starts a new
    /// repository, and this returns `None` once that new repository has a restorable backup.
    pub(crate) fn unreplaced_repository(self) -> Option<&'a FormerRepository> {
        let origin = self.database.origin.as_ref().filter(|origin| origin.id == self.database.id)?;
        self.database
            .former_repository(origin.former_repository)
            .filter(|_| self.store.restorable_span().is_none())
    }

    /// Returns the repository that a recovery of the cluster would restore: the last one in a bucket that has
    /// backups. If none is recorded, this is the present one, which may have got a backup since. Returns `None`
    /// if the backups are only in the cluster.
    #[must_use]
    pub fn recovery_source(self) -> Option<FormerRepository> {
        // Older log formats consider only a database that has a destination.
        let has_source =
            self.database.settings.destination.is_some() || self.state.format().keeps_removed_databases();
        if let Some(former) = self.unreplaced_repository().filter(|_| has_source) {
            return Some(former.clone());
        }
        let (destination, archive) = match self.store.previous_bucket() {
            Some(previous) => (&previous.destination, &previous.archive),
            None => (&self.database.settings.destination, &self.store.archive),
        };
        Some(FormerRepository {
            id: self.database.repository,
            destination: destination.clone()?,
            archive: archive.clone(),
            abandoned_timelines: self.database.abandoned_timelines.clone(),
        })
    }

    /// Whether the database has a primary whose archiving works, so that new writes become restorable.
    #[must_use]
    pub fn is_archiving(self) -> bool {
        self.database.primary().is_some() && !self.store.archive.is_failing
    }

    /// Whether the volume that a part needs has disappeared, or its node was removed.
    pub(crate) fn has_lost_volume(self, part: DatabasePart) -> bool {
        let Some(environment) = self.environment(part) else { return false };
        let set = self.state.volumes.get(&environment.id);
        environment.volumes_lost.is_some()
            || set.is_some_and(|set| set.current().any(|volume| volume.is_missing))
    }
}

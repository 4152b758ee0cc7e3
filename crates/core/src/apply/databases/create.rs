//! Creates, restores and updates databases.

use super::{conflict, require_backups};
use crate::apply::{ApplyContext, ApplyResult, done, invalid, not_found, unchanged, validate};
use crate::command::{DatabaseChanges, NewDatabase, Outcome, Rejection, Resource};
use crate::databases::copies::available_nodes;
use crate::databases::{
    DatabaseView, IMAGE_ENVIRONMENT, IN_CLUSTER, parameters, removed, shared_image, spec, valkey,
};
use crate::model::{
    Artifact, BackupTarget, CopyId, Database, DatabaseEngine, DatabaseOrigin, DatabasePart, DatabaseRole,
    DatabaseSettings, DatabaseStore, DeploymentKind, EnvironmentId, FormerRepository, Millis, ProjectId,
    Release, RemovedDatabase, RuntimeKind, Source, Volume,
};
use crate::{backups, databases, recovery, text};

const DEFAULT_MEMORY: u64 = 1 << 30;
const DEFAULT_VALKEY_MEMORY: u64 = 512 << 20;
/// The smallest memory limit of a database copy. Patroni, pgBackRest and their supervisor use about 100 MB.
const MIN_MEMORY: u64 = 384 << 20;
const DEFAULT_KEEP_DAYS: u32 = 14;
const MAX_KEEP_DAYS: u32 = 3_650;

impl ApplyContext<'_> {
    pub(super) fn create_database(&mut self, name: &str, new: &NewDatabase) -> ApplyResult {
        validate::name("database", name)?;
        if name == "localhost" || !name.starts_with(|c: char| c.is_ascii_lowercase()) {
            return Err(invalid(
                "a database's name is its host name, so it must begin with a letter and must not be localhost",
            ));
        }
        // A database takes over an empty project, which lets a role be granted before the database exists.
        let is_taken = self.state.project(name).is_some_and(|project| {
            !self.format.requires_existing_names()
                || self.state.environments_of(project.id).next().is_some()
                || self.state.repositories.contains_key(&project.id)
                || databases::find(self.state, name).is_some()
        });
        if is_taken || new.link.as_ref().is_some_and(|link| link.project == name) {
            return Err(conflict(format!(
                "{name} is already the name of a project or database; choose another name"
            )));
        }
        let find_source = |name: &str| match removed::find(self.state, name) {
            Some(removed) => Ok(removed.view(self.state)),
            None => self.require_database(name),
        };
        let source = new.origin.as_ref().map(|(name, _)| find_source(name)).transpose()?;
        let origin = source
            .zip(new.origin.as_ref())
            .map(|(view, (_, target))| self.resolve_origin(view, *target))
            .transpose()?;
        let defaults = self.default_settings(new, source);
        if (defaults.engine, defaults.is_cache) != (new.engine, new.is_cache) {
            return Err(invalid("a restored database has the engine of its origin, and is no cache"));
        }
        if new.is_cache && new.engine != DatabaseEngine::Valkey {
            return Err(invalid("only Valkey can be a cache; add --engine valkey"));
        }
        let settings = self.changed_settings(&defaults, &new.changes)?;
        self.check_nodes_for(&settings)?;
        // For a restore, reuse the original database's image, so that no build and no package mirror is
        // needed. The image must have the same extensions, and must support any configured parameters.
        let image = source
            .and_then(DatabaseView::image)
            .filter(|image| image.spec.variables.keys().eq(&settings.extensions))
            .filter(|image| spec::is_tunable(image) || settings.parameters.is_empty());
        if let Some(origin) = source.filter(|_| image.is_some())
            && new.link.as_ref().is_some_and(|new| new.link.role != DatabaseRole::Owner)
        {
            super::logins::require_logins(origin)?;
        }
        let source = self.image_source(&settings, &new.context, image);
        // Only a new database may share another database's image. A restored database must not, because the
        // shared image could have older packages than the image that wrote the data.
        let artifact = if origin.is_none() && self.format.shares_database_images() {
            shared_image::find(self.state, &settings, &source, self.wall_time).cloned()
        } else {
            image.and_then(|release| release.artifact.clone())
        };
        self.check_nodes(None, &source, &spec::image_spec(&settings))?;
        let mut database = Database {
            name: name.to_owned(),
            secret: new.secret.clone(),
            is_strict: settings.copies > 1,
            settings,
            origin,
            promotable: [CopyId::FIRST].into(),
            ..Database::default()
        };
        if let Some(link) = &new.link {
            self.add_link(&mut database, link)?;
        }
        database.image = self.ensure_environment(name, IMAGE_ENVIRONMENT);
        let image = self.state.environments.get(&database.image);
        let id = image.ok_or_else(|| not_found(format!("image of {name}")))?.project;
        self.state.databases.insert(id, Database { id, ..database });
        self.state.database_stores.insert(id, DatabaseStore::default());
        self.deploy_image(id, source, artifact)
    }

    pub(super) fn update_database(
        &mut self,
        id: ProjectId,
        changes: &DatabaseChanges,
        context: Option<&Artifact>,
    ) -> ApplyResult {
        let old = self.database(id).settings.clone();
        let settings = self.changed_settings(&old, changes)?;
        if settings.parameters != old.parameters && self.view(id).has_old_image() {
            let name = &self.database(id).name;
            return Err(conflict(format!(
                "the image of {name} is too old for settings; run `temps databases update {name}` first"
            )));
        }
        check_data_fits(self.view(id), settings.memory)?;
        let is_tuned = self.format.has_database_protocol()
            && old.engine == DatabaseEngine::Postgres
            && !self.view(id).has_old_image();
        let peak = self.database(id).peak_connections.max(if is_tuned { old.max_connections() } else { 0 });
        if settings.memory < old.memory.min(peak << 20) {
            return Err(conflict(format!(
                "the copies keep the shared memory of the {peak} connections that they once allowed; use --memory {peak}M or more, or import the data into a new database"
            )));
        }
        if settings.copies > old.copies || settings.memory > old.memory {
            self.check_nodes_for(&settings)?;
        }
        let source = context.map(|context| self.image_source(&settings, context, None));
        match &source {
            Some(source) => self.check_nodes(None, source, &spec::image_spec(&settings))?,
            None if settings == old => return unchanged(),
            None => {}
        }
        if settings.destination != old.destination {
            // Only a primary can fill the new repository.
            self.require_primary(id)?;
            self.check_no_restore_from(id)?;
            self.leave_backup_place(id);
            self.store_mut(id).backup_move = None;
            self.store_mut(id).backups_moved_at =
                self.format.tracks_backup_progress().then_some(self.state.clock);
        }
        if settings.memory > old.memory {
            self.store_mut(id).oom_kill = None;
        }
        let database = self.database_mut(id);
        database.is_strict = settings.copies > 1 && (database.is_strict || database.promotable.len() > 1);
        (database.settings, database.peak_connections) = (settings, peak);
        self.complete_links(id);
        source.map_or_else(done, |source| self.deploy_image(id, source, None))
    }

    /// Makes `destination` the backup destination of every database that has none, except caches and
    /// databases for previews. Returns whether any database changed. Since log format 23, the planner does this.
    pub(in crate::apply) fn move_database_backups(&mut self, destination: &str) -> bool {
        let changes =
            DatabaseChanges { destination: Some(destination.to_owned()), ..DatabaseChanges::default() };
        let is_exposed = |d: &&Database| d.settings.destination.is_none() && backups::is_permanent(d);
        let ids: Vec<_> = self.state.databases.values().filter(is_exposed).map(|d| d.id).collect();
        // Skip databases that cannot be updated now. Temps continues to report their data as at risk.
        ids.into_iter().filter(|id| self.update_database(*id, &changes, None).is_ok()).count() > 0
    }

    /// Returns the build source of a database's image. `reused` is the release whose image will be used
    /// instead of a new build, if any. The source is marked as tunable only if that image is tunable too.
    fn image_source(
        &self,
        settings: &DatabaseSettings,
        context: &Artifact,
        reused: Option<&Release>,
    ) -> Source {
        let mut source = spec::image_source(settings, context, self.index);
        if self.format.has_database_protocol() && reused.is_none_or(spec::is_tunable) {
            spec::mark_tunable(&mut source);
        }
        source
    }

    fn deploy_image(&mut self, id: ProjectId, source: Source, artifact: Option<Artifact>) -> ApplyResult {
        let database = self.database(id);
        let environment = database.image;
        let spec = spec::image_spec(&database.settings);
        if let Some(environment) = self.state.environments.get_mut(&environment) {
            environment.scale = spec.processes.keys().map(|name| (name.clone(), 0)).collect();
        }
        let release = self.new_release(Release::new(environment, source, artifact, spec));
        let deployment = self.queue_deployment(environment, release, DeploymentKind::Deploy, false);
        Ok(Outcome::Done(Resource::Deployment(deployment)))
    }

    /// Resets a database's list of extensions to match its last successfully built image. Runs after a
    /// deployment of `environment` has ended, so that an extension that cannot be built does not fail every
    /// later update.
    pub(in crate::apply) fn drop_unbuilt_extensions(&mut self, environment: EnvironmentId) {
        let is_building = self.state.open_deployments_of(environment).next().is_some();
        let Some(view) = crate::databases::owner(self.state, environment).filter(|_| !is_building) else {
            return;
        };
        if let Some(image) = view.image() {
            let id = view.database.id;
            let built = spec::built_extensions(image);
            self.database_mut(id).settings.extensions = built;
        }
    }

    fn default_settings(&self, new: &NewDatabase, origin: Option<DatabaseView<'_>>) -> DatabaseSettings {
        // A node that is down counts, so that an outage does not silently yield a single copy.
        let node_count = self.state.nodes.values().filter(|node| node.can_run(RuntimeKind::Docker)).count();
        let copies = if node_count >= 3 { 3 } else { 1 };
        if let Some(settings) = origin.map(|view| &view.database.settings) {
            return DatabaseSettings { copies: copies.min(settings.copies), ..settings.clone() };
        }
        let destination = backups::destination_for_databases(self.state).filter(|_| !new.is_cache);
        DatabaseSettings {
            copies,
            destination: destination.cloned(),
            engine: new.engine,
            is_cache: new.is_cache,
            recorded_platform: self
                .format
                .records_database_versions()
                .then(|| new.engine.original_platform()),
            memory: match new.engine {
                DatabaseEngine::Postgres => DEFAULT_MEMORY,
                DatabaseEngine::Valkey => DEFAULT_VALKEY_MEMORY,
            },
            keep_days: DEFAULT_KEEP_DAYS,
            ..DatabaseSettings::default()
        }
    }

    fn changed_settings(
        &self,
        old: &DatabaseSettings,
        changes: &DatabaseChanges,
    ) -> Result<DatabaseSettings, Rejection> {
        if !changes.extensions.is_empty() || !changes.parameters.is_empty() {
            old.engine.require_postgres("an extension or a setting").map_err(invalid)?;
        }
        if changes.destination.is_some() || changes.keep_days.is_some() {
            require_backups(old)?;
        }
        let destination = match changes.destination.as_deref() {
            None => old.destination.clone(),
            Some(name) => match self.state.backup_destinations.get(name) {
                Some(destination) => {
                    recovery::check_may_back_up(self.state).map_err(conflict)?;
                    check_bucket(name, &destination.target)?;
                    let is_new = old.destination.as_deref() != Some(name);
                    if is_new && self.format.protects_by_default() && !destination.is_working() {
                        return Err(conflict(format!(
                            "{name} cannot take the backups of a database, because it fails or is write-only; see `temps backups`"
                        )));
                    }
                    Some(name.to_owned())
                }
                None if name == IN_CLUSTER => None,
                None => {
                    return Err(invalid(format!(
                        "there is no backup destination {name:?}; add it with `temps backups add`, or use `{IN_CLUSTER}`"
                    )));
                }
            },
        };
        let memory = changes.memory.unwrap_or(old.memory);
        let settings = DatabaseSettings {
            copies: changes.copies.unwrap_or(old.copies),
            memory,
            parameters: parameters::change(&old.parameters, &changes.parameters, memory).map_err(invalid)?,
            extensions: &old.extensions | &changes.extensions,
            keeps_backups_in_cluster: match changes.destination {
                Some(_) => destination.is_none() && self.format.protects_by_default(),
                None => old.keeps_backups_in_cluster,
            },
            destination,
            keep_days: changes.keep_days.unwrap_or(old.keep_days),
            ..*old
        };
        if ![1, 3].contains(&settings.copies) {
            return Err(invalid(
                "a database has 1 or 3 copies; with 2, the loss of either would stop all writes",
            ));
        }
        if settings.memory < MIN_MEMORY {
            return Err(invalid(format!("a database needs at least {}M of memory", MIN_MEMORY >> 20)));
        }
        if !(1..=MAX_KEEP_DAYS).contains(&settings.keep_days) {
            return Err(invalid(format!("backups are kept for 1 to {MAX_KEEP_DAYS} days")));
        }
        let known = spec::EXTENSIONS.map(|(name, _)| name);
        match settings.extensions.iter().find(|name| !known.contains(&name.as_str())) {
            Some(name) => Err(invalid(format!(
                "the extension {name:?} cannot be added; choose from {}. An application can create PostgreSQL's trusted extensions itself, such as pg_trgm, pgcrypto and citext",
                known.join(", ")
            ))),
            None => Ok(settings),
        }
    }

    fn check_nodes_for(&self, settings: &DatabaseSettings) -> Result<(), Rejection> {
        if !self.state.nodes.values().any(|node| node.can_run(RuntimeKind::Docker)) {
            return Err(invalid(
                "databases run in containers, and no node of this cluster does; install Docker on the nodes and set `runtime = \"docker\"`",
            ));
        }
        let count = available_nodes(self.state)
            .filter(|n| n.facts.memory.is_none_or(|memory| memory.total >= settings.memory))
            .count();
        if count >= settings.copies {
            return Ok(());
        }
        Err(conflict(format!(
            "each copy needs its own node that is in service and has {} of memory, and there are {count} for {}; see `temps nodes list`, or lower --copies or --memory",
            text::bytes(settings.memory),
            settings.copies
        )))
    }

    fn resolve_origin(
        &self,
        view: DatabaseView<'_>,
        target: Option<Millis>,
    ) -> Result<DatabaseOrigin, Rejection> {
        let database = view.database;
        let store = view.store;
        let name = &view.database.name;
        require_backups(&database.settings)?;
        if view.is_moving_backups() {
            return Err(conflict(format!(
                "the backups of {name} are moving to a destination; try again when `temps databases show {name}` has a restorable span"
            )));
        }
        let origin = DatabaseOrigin {
            id: database.id,
            name: name.clone(),
            target,
            former_repository: None,
            borrowed_volumes: None,
        };
        let is_live = database.primary().is_some();
        let former = match target {
            Some(target) if target >= database.repository => None,
            Some(target) => database.former_repositories.iter().rfind(|former| former.id <= target),
            None => view.unreplaced_repository().filter(|_| !is_live),
        };
        if let Some(FormerRepository { id, destination, .. }) = former {
            let found = self.state.backup_destinations.get(destination).ok_or_else(|| {
                conflict(format!(
                    "the backups of {name} from before its recovery are in {destination}; add that destination again with `temps backups add`"
                ))
            })?;
            check_bucket(destination, &found.target)?;
            return Ok(DatabaseOrigin { former_repository: Some(*id), ..origin });
        }
        let removed = self.state.removed_databases.get(&database.id);
        if removed.is_none() && !is_live && store.previous_backups().is_some() {
            return Err(conflict(format!(
                "{name} has no primary, and the new place of its backups has none yet; `temps databases rm {name}` keeps the backups in their previous place, from which you can then restore it"
            )));
        }
        if let Some(removed) = removed {
            check_removed_origin(view, removed, target)?;
        } else if database.settings.destination.is_none() && view.instance(DatabasePart::Backups).is_none() {
            return Err(conflict(format!(
                "the backups of {name} are in the cluster, and their repository is not running; see `temps databases show {name}`"
            )));
        }
        // Require a recorded backup only if the original database is live. A database that was lost with its
        // cluster may have backups in its repository that the recovered state does not list.
        if is_live && store.backups.oldest.is_none() {
            return Err(conflict(format!(
                "the first backup of {name} is not finished; see `temps databases show {name}`"
            )));
        }
        if target.is_some_and(|target| target > self.wall_time.saturating_add(5_000)) {
            return Err(invalid("that time is in the future; check its time zone"));
        }
        if target.is_some() && target < store.backups.oldest {
            let command = if removed.is_some() { "list".to_owned() } else { format!("show {name}") };
            return Err(invalid(format!(
                "that time is before the oldest backup; `temps databases {command}` has the restorable span"
            )));
        }
        let now = view.is_archiving().then_some(self.wall_time.max(store.backups.oldest.unwrap_or_default()));
        let borrowed_volumes = removed.and_then(|removed| removed.removal.volumes);
        Ok(DatabaseOrigin { target: target.or(now), borrowed_volumes, ..origin })
    }
}

fn check_removed_origin(
    view: DatabaseView<'_>,
    removed: &RemovedDatabase,
    target: Option<Millis>,
) -> Result<(), Rejection> {
    let (state, reference) = (view.state, removed.reference());
    let is_readable =
        |volume: &Volume| !volume.is_missing && available_nodes(state).any(|node| node.id == volume.node);
    if view.database.settings.destination.is_none() && !removed.volume(state).is_some_and(is_readable) {
        return Err(conflict(format!(
            "the volume with the backups of {reference} is missing, or its node is not in service; see `temps volumes list --all` and `temps nodes list`"
        )));
    }
    if let Some(name) = &view.database.settings.destination
        && !state.backup_destinations.contains_key(name)
    {
        return Err(conflict(format!(
            "the backups of {reference} are in {name}; add that destination again with `temps backups add`"
        )));
    }
    // Valkey restores the last snapshot before the time, but PostgreSQL must reach that very moment.
    if view.database.is_postgres() && target > Some(view.store.archive.until) {
        return Err(invalid(format!(
            "the backups of {reference} end before that time; leave out --to to restore their last moment"
        )));
    }
    Ok(())
}

/// Refuses to lower the memory limit of a Valkey database if its data would no longer fit. Valkey keeps all
/// data in memory, so its primary and standbys would fail to start.
fn check_data_fits(view: DatabaseView<'_>, memory: u64) -> Result<(), Rejection> {
    let database = view.database;
    let bytes = database.last_primary.and_then(|id| view.report(DatabasePart::Copy(id))?.bytes).unwrap_or(0);
    if database.is_postgres() || memory >= database.settings.memory || bytes <= valkey::max_data_bytes(memory)
    {
        return Ok(());
    }
    Err(conflict(format!(
        "{} has {} of data, and needs twice as much memory; delete keys first",
        database.name,
        text::bytes(bytes)
    )))
}

fn check_bucket(name: &str, target: &BackupTarget) -> Result<(), Rejection> {
    if target.holds_databases() {
        return Ok(());
    }
    Err(invalid(format!(
        "{name} cannot hold the backups of a database, which need a bucket with an https:// endpoint"
    )))
}

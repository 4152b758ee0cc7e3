//! The image of a database, and the releases of its parts.

use std::collections::{BTreeMap, BTreeSet};

use super::routing::{BACKUP_PORT, POOL_PORT, peer_ports};
use super::{DatabaseView, PROGRAM, parameters};
use crate::model::{
    Artifact, BackupRules, BuildOptions, Database, DatabaseEngine, DatabasePart, DatabaseSettings, Index,
    Order, ProcessSpec, Redacted, Release, Source, Spec,
};

/// The supported PostgreSQL extensions that only a superuser can create. Each is paired with the suffix of
/// its Debian package name, or with `None` if it ships with PostgreSQL. None of them gives access to the
/// container's files or network.
pub const EXTENSIONS: [(&str, Option<&str>); 8] = [
    ("bloom", None),
    ("earthdistance", None),
    ("hll", Some("hll")),
    ("hypopg", Some("hypopg")),
    ("pg_stat_statements", None),
    ("postgis", Some("postgis-3")),
    ("rum", Some("rum")),
    ("vector", Some("pgvector")),
];

/// Build argument that marks an image as supporting the limits and parameters of Temps 0.16. With this mark,
/// an update applies the new image and the limits in a single restart. Without it, Temps would have to wait
/// for the updated copy to report its support, and then restart the copy again.
const TUNABLE: &str = "TUNABLE";

/// Name of the build argument whose value is unique to each build, so that Docker does not reuse cached
/// packages.
pub(super) const BUILD: &str = "BUILD";

pub(crate) fn mark_tunable(source: &mut Source) {
    if let Source::Build { options, .. } = source {
        options.args.insert(TUNABLE.to_owned(), "1".to_owned());
    }
}

/// Whether a release of a database was built with the `TUNABLE` argument.
#[must_use]
pub fn is_tunable(release: &Release) -> bool {
    matches!(&release.source, Source::Build { options, .. } if options.args.contains_key(TUNABLE))
}

/// Returns the build source of a database's image. `index` becomes the `BUILD` argument, so that Docker does
/// not reuse cached packages.
pub(crate) fn image_source(settings: &DatabaseSettings, context: &Artifact, index: Index) -> Source {
    let extensions = EXTENSIONS.iter().filter(|(name, _)| settings.extensions.contains(*name));
    let major = settings.platform().major;
    let packages: Vec<_> = extensions
        .filter_map(|(_, suffix)| *suffix)
        .map(|suffix| format!("postgresql-{major}-{suffix}"))
        .collect();
    let mut args =
        BTreeMap::from([("PACKAGES".to_owned(), packages.join(" ")), (BUILD.to_owned(), index.to_string())]);
    // If no platform is recorded, use the Dockerfile's defaults, which name the platform of older databases.
    if let Some(platform) = settings.recorded_platform {
        args.insert("BASE".to_owned(), platform.base_image());
        args.insert("MAJOR".to_owned(), major.to_string());
    }
    Source::Build {
        context: context.clone(),
        dockerfile: "Dockerfile".to_owned(),
        timeout: 30 * 60_000,
        options: BuildOptions { args, ..BuildOptions::default() },
    }
}

/// Returns the spec of the environment that builds the image. That environment is scaled to zero instances.
pub(crate) fn image_spec(settings: &DatabaseSettings) -> Spec {
    let process = ProcessSpec { instances: 1, ..ProcessSpec::default() };
    let mut spec =
        Spec { processes: [(settings.engine.name().to_owned(), process)].into(), ..Spec::default() };
    (spec.rollback.watch, spec.rollback.keep) = (0, 1);
    spec.variables = settings.extensions.iter().map(|name| (name.clone(), Redacted::default())).collect();
    spec
}

/// Returns the extensions that an image was built with. [`image_spec`] stores them as the names of variables.
pub(crate) fn built_extensions(image: &Release) -> BTreeSet<String> {
    image.spec.variables.keys().cloned().collect()
}

pub(crate) fn part_spec(database: &Database, part: DatabasePart, image: &Release) -> Spec {
    let settings = &database.settings;
    let (name, port, volume) = match part {
        DatabasePart::Copy(_) => (settings.engine.name(), peer_ports(settings.engine)[0], Some("data")),
        DatabasePart::Pool(_) | DatabasePart::AlternatePool(_) => ("pool", POOL_PORT, None),
        DatabasePart::Backups => {
            let has_volume = settings.destination.is_none() || database.borrowed_volumes().is_some();
            ("backups", BACKUP_PORT, has_volume.then_some("backups"))
        }
    };
    let is_copy = matches!(part, DatabasePart::Copy(_));
    let is_tuned = is_copy && settings.engine == DatabaseEngine::Postgres && is_tunable(image);
    let mut process = ProcessSpec {
        command: format!("{PROGRAM} {name}"),
        instances: 1,
        port: Some(port),
        memory: is_copy.then_some(settings.memory),
        drain_timeout: Some(0),
        order: Order::StopFirst,
        exclusive: part.pool_node().is_none(),
        ..ProcessSpec::default()
    };
    // Size `/dev/shm` for PostgreSQL's parallel queries, at 3/8 of the memory limit. A query that needs more
    // shared memory fails, instead of making the container exceed its memory limit.
    process.container.shm = is_tuned.then_some(settings.memory / 8 * 3);
    let mut spec = Spec {
        processes: [(name.to_owned(), process)].into(),
        volumes: volume.map(|name| (name.to_owned(), "/data".to_owned())).into_iter().collect(),
        backup: volume.map(|_| BackupRules { enabled: false, ..BackupRules::default() }),
        ..Spec::default()
    };
    // A container exits when its programs fail, so it is ready while it runs.
    (spec.health.interval, spec.health.healthy_threshold) = (500, 1);
    if is_copy {
        spec.deploy.stop_grace = 30_000;
    }
    if is_tuned {
        // Store the PostgreSQL parameters that need a restart as variables, although nothing reads them.
        // Changing such a parameter then changes the spec, which makes the copy outdated and restarts it.
        let fixed =
            settings.parameters.iter().filter(|(name, _)| parameters::NEED_RESTART.contains(&name.as_str()));
        spec.variables = fixed.map(|(name, value)| (name.clone(), Redacted(value.clone()))).collect();
    }
    spec
}

impl<'a> DatabaseView<'a> {
    /// Returns the release with the last image that was built, if a node still has that image.
    pub(crate) fn image(self) -> Option<&'a Release> {
        let current = self.state.environments.get(&self.database.image)?.current;
        self.state.release(current.filter(|id| self.state.can_start(*id)))
    }

    /// Whether the last image that was built is from before Temps 0.16, so that the database needs an update.
    #[must_use]
    pub fn has_old_image(self) -> bool {
        let current = self.state.environments.get(&self.database.image).and_then(|e| e.current);
        self.state.release(current).is_some_and(|image| !is_tunable(image))
    }

    /// Describes why the `temps-database` program in the image is outdated, or returns `None` if it is not.
    /// `temps databases update` replaces the program. The text continues a sentence that begins with "the
    /// database NAME".
    #[must_use]
    pub fn outdated_program(self) -> Option<String> {
        if self.has_old_image() {
            return Some(
                "has an image from before Temps 0.16, without its limits, settings, roles and protection of migrations".to_owned(),
            );
        }
        let newest = self.database.settings.engine.program_revision();
        let oldest = self.oldest_revision()?;
        (oldest < newest).then(|| {
            let lack = if oldest == 0 && self.database.is_strict {
                "so it stops accepting writes or fails over when a server of Temps hangs"
            } else {
                "without the latest fixes to the program that manages it"
            };
            format!("has an image from an earlier version of Temps, {lack}")
        })
    }

    /// Whether an environment named `production`, `prod`, `prod-eu` or similar is linked to the database.
    #[must_use]
    pub fn serves_production(self) -> bool {
        let mut environments = self.database.links.keys().filter_map(|id| self.state.environments.get(id));
        environments.any(|environment| {
            let name = environment.name.replace("preprod", "").replace("pre-prod", "");
            name.contains("prod") || name.contains("live")
        })
    }

    /// Whether the primary has reported a program that knows the import option `replace`, which revision 2 added.
    #[must_use]
    pub fn supports_replace(self) -> bool {
        let report = self.database.primary().and_then(|id| self.report(DatabasePart::Copy(id)));
        report.is_some_and(|report| report.revision >= 2)
    }

    /// Returns the oldest revision of the `temps-database` program among the healthy copies. Unhealthy copies
    /// are ignored, because their reports may predate the last update.
    pub(super) fn oldest_revision(self) -> Option<u32> {
        let healthy = self.copy_ids().filter(|id| self.database.is_healthy(*id));
        healthy.filter_map(|id| Some(self.report(DatabasePart::Copy(id))?.revision)).min()
    }

    /// Whether a part must be restarted to get the current image and settings.
    #[must_use]
    pub fn is_outdated(self, part: DatabasePart) -> bool {
        let release = self.environment(part).and_then(|e| self.state.release(e.current));
        release.zip(self.image()).is_some_and(|(release, image)| {
            release.artifact != image.artifact || *release.spec != part_spec(self.database, part, image)
        })
    }
}

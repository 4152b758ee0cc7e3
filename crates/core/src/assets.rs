//! Assets: the content-hashed scripts, styles, fonts and images that pages load. See `docs/design/assets.md`.

pub mod file;
pub mod name;

use std::collections::BTreeMap;

use crate::model::{ArchiveContent, AssetRules, ClusterState, Instance, Millis, ObservedState};

pub const MAX_FILE_BYTES: u64 = 16 << 20;
pub const MAX_RELEASE_FILES: usize = 20_000;
/// Maximum total size of the assets in one release's archive, in bytes.
pub const MAX_RELEASE_BYTES: u64 = 128 << 20;
/// Maximum total size of one environment's archives, in bytes. Identical archives count once.
pub const MAX_ENVIRONMENT_BYTES: u64 = 512 << 20;
pub const MAX_ARCHIVES: usize = 50;
/// Upper limit for `assets.keep`.
pub const MAX_RETENTION: Millis = 90 * 24 * 60 * 60 * 1_000;

const MIN_WARM_UP: Millis = 10_000;
const MAX_WARM_UP: Millis = 60_000;
const MAX_DIRECTORIES: usize = 20;
const MAX_PATH_BYTES: usize = 500;

/// Parameters for collecting a release's assets from a running instance.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ArchiveTask {
    /// Extra directories to archive, mapped to their URL paths. See [`AssetRules::directories`].
    pub directories: BTreeMap<String, String>,
    /// The route's path prefix, without a trailing slash.
    pub path_prefix: String,
    /// Whether the edge strips the path prefix before forwarding requests.
    pub strip_prefix: bool,
    /// How long the node retries a home page that responds with server errors, before it reports the error.
    pub warm_up: Millis,
}

/// Returns an archive task if the release's archive is pending and `instance` is the release's oldest
/// eligible healthy instance. If that instance or its node fails, the next oldest instance takes over.
pub(crate) fn archive_task(state: &ClusterState, instance: &Instance) -> Option<ArchiveTask> {
    let archive = state.environments.get(&instance.environment)?.archives.get(&instance.release);
    let source = archive.filter(|archive| archive.content == ArchiveContent::Pending)?.source;
    let spec = &state.releases.get(&instance.release)?.spec;
    spec.processes.get(&instance.process).filter(|process| process.http)?;
    let healthy_instances = state.instances_of(instance.environment, &instance.process).filter(|i| {
        i.release == instance.release
            && i.id >= source
            && i.observed == ObservedState::Ready
            && i.occupies_node()
    });
    (healthy_instances.map(|i| i.id).next() == Some(instance.id)).then(|| ArchiveTask {
        directories: spec.assets.directories.clone(),
        path_prefix: spec.routes.path_prefix.trim_end_matches('/').to_owned(),
        strip_prefix: spec.routes.options.strip_prefix,
        warm_up: (spec.rollback.watch / 2).clamp(MIN_WARM_UP, MAX_WARM_UP),
    })
}

/// Validates `[assets]`.
///
/// # Errors
/// A user-facing description of the problem.
pub fn check(rules: &AssetRules) -> Result<(), String> {
    if !(1..=MAX_RETENTION).contains(&rules.keep) {
        return Err(
            "`keep` must be longer than 0 and at most 90 days; to disable archiving, set `archive = false`"
                .to_owned(),
        );
    }
    if rules.directories.len() > MAX_DIRECTORIES {
        return Err(format!(
            "`directories` has more than {MAX_DIRECTORIES} entries; list a common parent directory instead"
        ));
    }
    rules.directories.iter().try_for_each(|(directory, url)| check_directory(directory, url))
}

/// Validates one entry of `assets.directories`.
///
/// # Errors
/// A user-facing description of the problem.
pub fn check_directory(directory: &str, url: &str) -> Result<(), String> {
    let is_valid_path = |path: &str| {
        (1..=MAX_PATH_BYTES).contains(&path.len())
            && !path.contains(char::is_control)
            && path.split('/').all(|part| part != "..")
    };
    if !is_valid_path(directory) {
        return Err(format!(
            "a directory must be a path of 1 to {MAX_PATH_BYTES} bytes without \"..\", such as \"public/build\""
        ));
    }
    if !is_valid_path(url) || !url.starts_with('/') || url.contains(['?', '#']) {
        return Err(format!("{directory:?} needs the URL path at which it is served, such as \"/build\""));
    }
    Ok(())
}

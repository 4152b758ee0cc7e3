//! Assets: the content-hashed scripts, styles, fonts and images that pages load. See `docs/design/assets.md`.

pub mod file;
pub mod name;

use std::collections::BTreeMap;

use crate::model::{ArchiveContent, AssetRules, ClusterState, Instance, Millis, Seen};

/// The largest asset that is archived, in bytes.
pub const FILE_BYTES_MAX: u64 = 16 << 20;
/// The most assets in the archive of one release.
pub const RELEASE_FILES_MAX: usize = 20_000;
/// The most bytes of assets in the archive of one release.
pub const RELEASE_BYTES_MAX: u64 = 128 << 20;
/// The most bytes in the archives of one environment. Identical archives count once.
pub const ENVIRONMENT_BYTES_MAX: u64 = 512 << 20;
/// The most archives of one environment.
pub const ARCHIVES_MAX: usize = 50;
/// The longest `assets.keep`.
pub const KEEP_MAX: Millis = 90 * 24 * 60 * 60 * 1_000;

const DIRECTORIES_MAX: usize = 20;
const PATH_MAX: usize = 500;

/// What a node needs to collect the assets of a release from one of its instances.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ArchiveWork {
    /// See [`AssetRules::directories`].
    pub directories: BTreeMap<String, String>,
    /// The route's path prefix, without a slash at the end.
    pub path_prefix: String,
    /// Whether the application gets requests without the prefix.
    pub strip_prefix: bool,
}

/// `Some` for the one instance from which a pending archive is collected: the oldest healthy one that is allowed. If it or its node fails,
/// the next one takes over.
pub(crate) fn work(state: &ClusterState, instance: &Instance) -> Option<ArchiveWork> {
    let archive = state.environments.get(&instance.environment)?.archives.get(&instance.release);
    let source = archive.filter(|archive| archive.content == ArchiveContent::Pending)?.source;
    let spec = &state.releases.get(&instance.release)?.spec;
    spec.processes.get(&instance.process).filter(|process| process.http)?;
    let healthy = state
        .instances_of(instance.environment, &instance.process)
        .filter(|i| i.release == instance.release && i.id >= source && i.seen == Seen::Ready && i.occupies());
    (healthy.map(|i| i.id).min() == Some(instance.id)).then(|| ArchiveWork {
        directories: spec.assets.directories.clone(),
        path_prefix: spec.routes.path_prefix.trim_end_matches('/').to_owned(),
        strip_prefix: spec.routes.options.strip_prefix,
    })
}

/// Checks `[assets]`.
///
/// # Errors
/// What is wrong, for a person.
pub fn check(rules: &AssetRules) -> Result<(), String> {
    if !(1..=KEEP_MAX).contains(&rules.keep) {
        return Err("keep must be longer than 0 and at most 90 days; archive = false turns it off".to_owned());
    }
    if rules.directories.len() > DIRECTORIES_MAX {
        return Err(format!("directories has more than {DIRECTORIES_MAX} entries; name a common parent"));
    }
    rules.directories.iter().try_for_each(|(directory, url)| check_directory(directory, url))
}

/// Checks one entry of `assets.directories`.
///
/// # Errors
/// What is wrong, for a person.
pub fn check_directory(directory: &str, url: &str) -> Result<(), String> {
    let is_plain = |path: &str| {
        (1..=PATH_MAX).contains(&path.len())
            && !path.contains(char::is_control)
            && path.split('/').all(|part| part != "..")
    };
    if !is_plain(directory) {
        return Err(format!(
            "a directory is a path of 1 to {PATH_MAX} bytes without \"..\", such as \"public/build\""
        ));
    }
    if !is_plain(url) || !url.starts_with('/') || url.contains(['?', '#']) {
        return Err(format!("{directory:?} needs the URL path at which it is served, such as \"/build\""));
    }
    Ok(())
}

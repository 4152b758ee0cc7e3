//! Data that applications write outside `[volumes]`: in a `VOLUME` of the image, or in the container's own layer.

pub mod budget;
pub mod layer;
pub mod warnings;

use std::collections::BTreeSet;

use crate::model::{
    ClusterState, Environment, EnvironmentId, KeptGroup, KeptVolume, NodeId, Spec, UnsavedData,
};

/// Maximum number of paths that are recorded for one container as holding unsaved data (data outside its
/// volumes).
pub const MAX_UNSAVED_PATHS: usize = 16;
pub const MAX_PATH_LEN: usize = 255;
const MAX_SUGGESTED_NAME_LEN: usize = 24;

/// Sanitizes a path reported from a container, so that it is safe to store and to print in advice.
#[must_use]
pub fn printable_path(path: &str) -> String {
    let printable = |c: char| if c.is_ascii_alphanumeric() || "/._-+@=~".contains(c) { c } else { '?' };
    path.chars().take(MAX_PATH_LEN).map(printable).collect()
}

/// Whether `path` is `directory`, or lies below it.
#[must_use]
pub fn is_within(path: &str, directory: &str) -> bool {
    path.strip_prefix(directory.trim_end_matches('/'))
        .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Whether `path` lies within an entry of the `disposable` setting under `[storage]`. An entry may be the
/// real path, or the sanitized form that warnings print (see [`printable_path`]).
#[must_use]
pub fn is_disposable(disposable: &BTreeSet<String>, path: &str) -> bool {
    disposable.iter().any(|entry| is_within(path, entry) || is_within(&printable_path(path), entry))
}

/// Checks that `path` is a valid entry of `disposable`.
///
/// # Errors
/// Returns a message that says what is wrong with it.
pub fn check_disposable(path: &str) -> Result<(), String> {
    let has_normal_segments =
        path.trim_end_matches('/').split('/').skip(1).all(|segment| !matches!(segment, "" | "." | ".."));
    if !path.starts_with('/') || !has_normal_segments {
        Err("a disposable path must be an absolute path inside the container, without `.` or `..`".to_owned())
    } else if path.contains('*') {
        Err("a disposable path cannot be a pattern; a directory covers everything in it".to_owned())
    } else if path.len() > MAX_PATH_LEN || path.contains(char::is_control) || path.trim() != path {
        Err(format!(
            "a disposable path must be at most {MAX_PATH_LEN} printable characters, and not end with a space"
        ))
    } else {
        Ok(())
    }
}

/// Suggests a key of `[volumes]` for a path. It uses the last two words of the path, so that suggestions rarely
/// collide.
#[must_use]
pub fn suggest_name(path: &str) -> String {
    let mut name = String::new();
    for word in path.rsplit(|c: char| !c.is_ascii_alphabetic()).filter(|word| !word.is_empty()).take(2) {
        if name.len() + word.len() < MAX_SUGGESTED_NAME_LEN {
            name = format!("{}-{name}", word.to_ascii_lowercase());
        }
    }
    name.strip_suffix('-').unwrap_or("data").to_owned()
}

/// Returns the name of the volume that a release mounts at `path`.
#[must_use]
pub fn volume_at<'a>(spec: &'a Spec, path: &str) -> Option<&'a String> {
    spec.volumes.iter().find(|(_, mount)| *mount == path).map(|(name, _)| name)
}

pub fn kept_on(state: &ClusterState, node: NodeId) -> impl Iterator<Item = &KeptVolume> {
    state.kept_volumes.in_group(KeptGroup::ByNode(node))
}

/// Returns the unsaved data in an environment's containers, except for paths that `spec` marks as disposable.
pub(crate) fn unsaved<'a>(
    state: &'a ClusterState,
    environment: EnvironmentId,
    spec: &Spec,
) -> Vec<&'a UnsavedData> {
    unsaved_in(state.instances_in(environment), spec)
}

/// Like [`unsaved`], but for some of an environment's instances.
pub(crate) fn unsaved_in<'a>(
    instances: impl Iterator<Item = &'a crate::model::Instance>,
    spec: &Spec,
) -> Vec<&'a UnsavedData> {
    let places: BTreeSet<_> = instances.flat_map(|i| &i.unsaved).collect();
    places
        .into_iter()
        .filter(|data| !is_disposable(&spec.disposable, &data.path))
        .take(MAX_UNSAVED_PATHS)
        .collect()
}

/// Data that has no backup, because it is stored inside an environment's containers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DataAtRisk {
    pub subject: String,
    pub advice: String,
}

/// Lists the data inside containers, which the failure of a single machine would destroy. Skips previews.
#[must_use]
pub fn at_risk(state: &ClusterState) -> Vec<DataAtRisk> {
    let of_environment = |environment: &Environment| {
        let places = unsaved(state, environment.id, &state.live_release(environment)?.spec);
        let (first, others) = places.split_first()?;
        let others = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
        let (project, name) = (state.project_of_environment(environment.id)?, &environment.name);
        Some(DataAtRisk {
            subject: format!("{}{others} in the containers of {project} ({name})", first.path),
            advice: format!(
                "put it into a volume, or mark it as disposable; `temps status -p {project} -e {name}` has the lines for temps.toml"
            ),
        })
    };
    state.environments.values().filter(|e| e.preview.is_none()).filter_map(of_environment).collect()
}

#[cfg(test)]
pub(crate) mod tests;

//! Builds the warnings about data outside `[volumes]`, with advice on how to preserve it.

use std::collections::BTreeMap;

use super::budget::KEEP_DAYS;
use super::{MAX_UNSAVED_PATHS, is_disposable, suggest_name, unsaved, volume_at};
use crate::model::{ClusterState, Environment, KeptGroup, KeptStatus, KeptVolume, UnsavedData, UnsavedKind};

/// Returns a warning for each path with unsaved data in the running containers. Also warns about data that
/// was kept from removed containers, until the user runs `temps volumes adopt`.
#[must_use]
pub fn of_environment(state: &ClusterState, environment: &Environment) -> Vec<String> {
    let Some(spec) = state.live_release(environment).map(|release| &release.spec) else { return Vec::new() };
    let mut kept_by_path = BTreeMap::<_, Vec<_>>::new();
    for kept in state.kept_volumes.in_group(KeptGroup::ByEnvironment(environment.id)) {
        let path = &kept.data.source.path;
        if kept.status != KeptStatus::Removed
            && kept.data.process.is_some()
            && !is_disposable(&spec.disposable, path)
        {
            kept_by_path.entry(path).or_default().push(kept);
        }
    }
    unsaved(state, environment.id, spec)
        .into_iter()
        .map(|data| describe_unsaved(data, volume_at(spec, &data.path).map(String::as_str)))
        .chain(
            kept_by_path.values().filter_map(|copies| describe_kept(state, copies)).take(MAX_UNSAVED_PATHS),
        )
        .collect()
}

/// Describes unsaved data and how to keep it. `new_volume` is the volume that a newer release mounts at the same
/// path.
pub(crate) fn describe_unsaved(data: &UnsavedData, new_volume: Option<&str>) -> String {
    let path = &data.path;
    if let Some(name) = new_volume {
        return format!(
            "the volume {name} starts without the data that the old containers have in {path}. When they are gone, find it with `temps volumes list`, and bring it back with `temps volumes adopt`"
        );
    }
    let subject = match data.kind {
        UnsavedKind::ImageVolume => format!("the image's VOLUME {path} is"),
        UnsavedKind::DatabaseDirectory => format!("the database in {path} is"),
        UnsavedKind::DatabaseFile => format!("the database file {path} is"),
        UnsavedKind::File => format!("the file {path} is"),
        UnsavedKind::Uploads => format!("the uploads in {path} are"),
    };
    format!(
        "{subject} not in [volumes], so each instance has its own data, and starts without it after a deployment or restart. To keep the data, {}. If it is not needed, add `disposable = [\"{path}\"]` under [storage]",
        advice(data)
    )
}

/// Returns advice on moving the data into a volume.
pub(crate) fn advice(UnsavedData { path, kind }: &UnsavedData) -> String {
    if kind.is_file() || path.contains('?') {
        "make the application store it in /data, and add `data = \"/data\"` under [volumes] in temps.toml"
            .to_owned()
    } else {
        format!("add `{} = \"{path}\"` under [volumes] in temps.toml", suggest_name(path))
    }
}

pub(crate) fn describe_lost(path: &str, node: &str) -> String {
    if path == "/" {
        return format!("{node} could not scan a removed container, so data outside its volumes may be lost");
    }
    format!(
        "{path} of a removed container is lost: {node} could not copy it or had no space for it, or the copy was deleted outside Temps"
    )
}

/// Returns the warning about the kept volumes of one path. Once the user has adopted one of those volumes, it
/// warns only if data from a later release was lost.
fn describe_kept(state: &ClusterState, copies: &[&KeptVolume]) -> Option<String> {
    let chosen =
        copies.iter().filter(|kept| kept.status == KeptStatus::Adopted).map(|kept| kept.data.release).max();
    let newest = copies
        .iter()
        .filter(|kept| chosen.is_none() || kept.data.is_missing && Some(kept.data.release) > chosen);
    let newest = newest.max_by_key(|kept| kept.data.removed_at)?;
    let path = &newest.data.source.path;
    let intact: Vec<_> = copies.iter().filter(|kept| chosen.is_none() && !kept.data.is_missing).collect();
    let loss = newest.data.is_missing.then(|| describe_lost(path, &state.node_name(newest.node)));
    let next_step = match intact[..] {
        [] => return loss,
        [only] => format!("run `temps volumes adopt {}`", only.id),
        _ => format!(
            "choose one of the {} copies in `temps volumes list -p {}`, and run `temps volumes adopt ID`",
            intact.len(),
            newest.data.project
        ),
    };
    let loss = loss.map(|text| format!("{text}; ")).unwrap_or_default();
    Some(format!(
        "{loss}earlier data from {path} is kept for up to {KEEP_DAYS} days after its container was removed. To use it, {next_step}"
    ))
}

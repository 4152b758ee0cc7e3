//! Decides which images each backup destination must store, so that a recovery needs no source code, registry
//! or build. "Image" here includes the code bundles of applications that run without containers.

use std::collections::{BTreeMap, BTreeSet};

use super::{default_destination, restore_source, saved_contents};
use crate::model::{
    Artifact, ClusterState, DAY, Environment, EnvironmentStatus, Millis, Phase, Release, SavedImage,
};
use crate::rollout::rollback_target::{has_only_rollbacks_open, older_deployments};
use crate::workload::Workload;
use crate::{recovery, sort};

/// How long a destination keeps an image after its last use, so that older cluster backups can still be
/// recovered.
pub const RETENTION: Millis = 7 * DAY;

/// Returns the backup destinations for an environment's images: the default destination, and those that store
/// the environment's volumes or databases.
pub(crate) fn destinations_of(state: &ClusterState, environment: &Environment) -> BTreeSet<String> {
    if !is_recoverable(state, environment) || !state.format().records_backup_contents() {
        return BTreeSet::new();
    }
    let databases = state
        .databases
        .values()
        .filter(|d| d.image == environment.id || d.links.contains_key(&environment.id));
    let of_databases = databases.filter_map(|database| database.settings.destination.clone());
    let of_volumes = state.volumes.get(&environment.id).and_then(|set| restore_source(state, set));
    // Use the volumes' destination only if the last cluster backup there could be read back. Any deployer can
    // name a write-only destination in temps.toml, and image uploads would fail there.
    let last_backup = |name: &String| state.backup_destinations.get(name)?.last.as_ref();
    let of_volumes = of_volumes.filter(|name| last_backup(name).is_some_and(|backup| !backup.is_write_only));
    of_databases.chain(of_volumes).chain(default_destination(state).cloned()).collect()
}

/// Whether a recovery needs an environment's images. False for previews and for environments that are being
/// removed. Also false for a database's parts (such as its copies), because their shared image is saved with
/// the database's `image` environment.
pub(crate) fn is_recoverable(state: &ClusterState, environment: &Environment) -> bool {
    environment.preview.is_none()
        && !matches!(environment.status, EnvironmentStatus::Removing { .. })
        && !matches!(Workload::of(state, environment), Workload::DatabasePart(..))
}

/// Returns the live release, followed by the one that it is replacing, or else by the next older one.
pub(crate) fn releases_of<'a>(
    state: &'a ClusterState,
    environment: &'a Environment,
) -> impl Iterator<Item = &'a Release> {
    let live = state.live_release(environment);
    let replaced = environment.current.filter(|id| {
        Some(*id) != live.map(|release| release.id) && !has_only_rollbacks_open(state, environment)
    });
    let older = || {
        older_deployments(state, environment, state.rotated_secrets(environment))
            .find(|d| d.took_effect())
            .map(|d| state.retained_release(d))
    };
    let previous =
        replaced.or_else(|| older().filter(|id| state.retained_releases_of(environment.id).contains(id)));
    live.into_iter().chain(state.release(previous))
}

/// Returns the images that a cluster recovery tries to restore. The images of live releases come first.
#[must_use]
pub fn for_recovery(state: &ClusterState) -> Vec<&Artifact> {
    in_order(state, state.environments.values().filter(|e| is_recoverable(state, e)))
}

/// Returns the images that a destination must store, the most important first. Includes releases that are
/// still being rolled out, so that their images are usually saved before they go live.
#[must_use]
pub fn needed<'a>(state: &'a ClusterState, destination: &str) -> Vec<&'a Artifact> {
    if recovery::is_rehearsal(state) {
        return Vec::new();
    }
    let is_included = |environment: &&Environment| destinations_of(state, environment).contains(destination);
    let mut artifacts = in_order(state, state.environments.values().filter(is_included));
    for deployment in
        state.active_deployments().filter(|d| matches!(d.phase, Phase::Releasing | Phase::Stepping))
    {
        let environment = state.environments.get(&deployment.environment).filter(is_included);
        let artifact = environment.and_then(|_| state.releases.get(&deployment.to)?.artifact.as_ref());
        artifacts.extend(artifact.filter(|artifact| !artifacts.contains(artifact)));
    }
    artifacts
}

fn in_order<'a>(
    state: &'a ClusterState,
    environments: impl Iterator<Item = &'a Environment>,
) -> Vec<&'a Artifact> {
    let mut releases: Vec<_> = environments.flat_map(|e| releases_of(state, e).enumerate()).collect();
    sort::by_key(&mut releases, |(position, _)| *position);
    let mut digests = BTreeSet::new();
    let artifacts = releases.into_iter().filter_map(|(_, release)| release.artifact.as_ref());
    artifacts.filter(|artifact| digests.insert(&artifact.digest)).collect()
}

/// Whether an environment's live release and its rollback target can be restored with only the recovery key
/// and access to `destination`.
pub(crate) fn are_saved_in(state: &ClusterState, environment: &Environment, destination: &str) -> bool {
    let Some(contents) = saved_contents(state, destination) else { return false };
    let Some(saved) = state.backup_destinations.get(destination).map(|d| &d.images.saved) else {
        return false;
    };
    let live = state.live_release(environment);
    // Skip the rollback target if no node has its image, because that image can no longer be saved.
    let mut releases =
        releases_of(state, environment).enumerate().filter(|(n, r)| *n == 0 || state.can_start(r.id));
    contents.releases.get(&environment.id) == live.map(|release| &release.id)
        && releases
            .all(|(_, release)| release.artifact.as_ref().is_some_and(|a| saved.contains_key(&a.digest)))
}

/// Returns the destinations that protect an environment's images. A former destination does not count, because
/// its images expire. Nor does one that fails, because it may have lost what it is recorded to have.
pub(crate) fn protectors<'a>(
    state: &'a ClusterState,
    environment: &'a Environment,
) -> impl Iterator<Item = String> {
    destinations_of(state, environment).into_iter().filter(move |name| {
        state.backup_destinations.get(name).is_some_and(|destination| destination.images.failure.is_none())
            && are_saved_in(state, environment, name)
    })
}

/// Whether a destination has images of an environment that no other destination protects.
pub(crate) fn depend_on(state: &ClusterState, destination: &str) -> bool {
    let Some(record) = state.backup_destinations.get(destination) else { return false };
    let is_saved = |release: &Release| {
        release.artifact.as_ref().is_some_and(|a| record.images.saved.contains_key(&a.digest))
    };
    state.environments.values().any(|environment| {
        is_recoverable(state, environment)
            && releases_of(state, environment).any(is_saved)
            && protectors(state, environment).all(|name| name == destination)
    })
}

/// Whether a destination lacks a needed image that is available on a running node.
pub(crate) fn is_any_missing(state: &ClusterState, destination: &str) -> bool {
    let Some(record) = state.backup_destinations.get(destination) else { return false };
    needed(state, destination).into_iter().any(|artifact| {
        !record.images.saved.contains_key(&artifact.digest)
            && state.up_nodes().any(|node| node.artifacts.contains(&artifact.digest))
    })
}

/// Removes the images that have not been needed for [`RETENTION`] from `saved`. `last_backup_at` is the time
/// of the newest cluster backup in the destination, on the cluster clock.
pub(crate) fn expire(
    state: &ClusterState,
    destination: &str,
    saved: &mut BTreeMap<String, SavedImage>,
    last_backup_at: Option<Millis>,
) {
    let digests: BTreeSet<_> =
        needed(state, destination).into_iter().map(|artifact| &artifact.digest).collect();
    // While cluster backups are failing, keep the images that the last successful backup needs, because a
    // recovery would use that backup.
    let is_failing = state.backup_destinations.get(destination).is_some_and(|d| d.failure.is_some());
    saved.retain(|digest, image| {
        let predates_backup = image.unneeded_since.is_some_and(|since| Some(since) < last_backup_at);
        let is_needed = is_failing && !predates_backup || digests.contains(digest);
        image.unneeded_since = (!is_needed).then(|| image.unneeded_since.unwrap_or(state.clock));
        image.unneeded_since.is_none_or(|since| state.clock < since.saturating_add(RETENTION))
    });
}

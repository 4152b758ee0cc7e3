//! Chooses which source archives and artifacts a node keeps although no instance uses them.
//!
//! An old source archive serves as a delta base: the next version can be uploaded as a diff against it. The
//! source of a live release is kept so that the release can be rebuilt. The artifact of a failed release is
//! kept so that its owner can inspect it.

use std::collections::{BTreeMap, BTreeSet};

use temps_core::limits::MIN_BUNDLE_BYTES;
use temps_core::model::{ClusterState, Source};

/// With less free disk space than this, a node deletes delta bases and the artifacts of failed releases. No
/// running instance needs them.
const MIN_FREE_BYTES: u64 = 5 << 30;
/// With less free space than this, a node also deletes the sources of live releases. Their owners can upload
/// them again.
const MIN_FREE_BYTES_FOR_LIVE: u64 = 1 << 30;

/// Returns the digests of the sources that the live releases were built from.
pub(super) fn live_sources(state: &ClusterState, free_bytes: Option<u64>) -> Vec<&String> {
    if free_bytes.is_some_and(|bytes| bytes < MIN_FREE_BYTES_FOR_LIVE) {
        return Vec::new();
    }
    let permanent = state.environments.values().filter(|environment| environment.preview.is_none());
    // Keep the sources of both the old and the new release of a running deployment. Either release may end up
    // live, and the deployment can last longer than unused sources are normally kept.
    let deploying = state.active_deployments().flat_map(|deployment| [deployment.from, Some(deployment.to)]);
    let releases = permanent.map(|environment| environment.current).chain(deploying);
    let digest_of = |id| match &state.release(id)?.source {
        Source::Build { context, .. } => Some(&context.digest),
        Source::Bundle { .. } | Source::Image { .. } => None,
    };
    releases.filter_map(digest_of).collect()
}

/// Returns the digests to keep: each project's newest source among `stored_digests`, and the artifact of each
/// environment's failed deployment. Returns nothing if the disk is low on space.
///
/// The newest source is chosen separately for a project's previews and for its other environments. Deleting a
/// preview deletes its releases, which could otherwise leave the project without a delta base.
pub(super) fn select<'a>(
    state: &'a ClusterState,
    stored_digests: &BTreeSet<String>,
    free_bytes: Option<u64>,
) -> Vec<&'a String> {
    if free_bytes.is_some_and(|bytes| bytes < MIN_FREE_BYTES) {
        return Vec::new();
    }
    let mut newest = BTreeMap::new();
    for release in state.releases.values() {
        if let Source::Build { context, .. } = &release.source
            && context.bytes >= MIN_BUNDLE_BYTES
            && stored_digests.contains(&context.digest)
            && let Some(environment) = state.environments.get(&release.environment)
        {
            newest.insert((environment.project, environment.preview.is_some()), &context.digest);
        }
    }
    let failed = state.environments.keys().filter_map(|id| state.failed_deployment(*id));
    let failed_digests = failed.filter_map(|d| Some(&state.releases.get(&d.to)?.artifact.as_ref()?.digest));
    newest.into_values().chain(failed_digests).collect()
}

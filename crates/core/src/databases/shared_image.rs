//! Finds an image that a new database can use instead of building its own.
//!
//! Projects can safely share an image. Users choose only the engine and the extensions, Temps supplies the
//! build context, and the image contains no data or keys.

use super::copies::available_nodes;
use super::spec;
use crate::model::{
    Artifact, ClusterState, DAY, DatabaseSettings, EventGroup, EventKind, Millis, Release, Source,
};

/// Maximum age of a shared image, which limits how many security updates a new database can lack. It is measured on
/// the wall clock, because the cluster clock stops while the machines are off.
const MAX_AGE: Millis = DAY;

/// Returns the newest image that another database has recently built from the same inputs as `source`.
pub(crate) fn find<'a>(
    state: &'a ClusterState,
    settings: &DatabaseSettings,
    source: &Source,
    wall_time: Millis,
) -> Option<&'a Artifact> {
    let (wanted_spec, wanted_inputs) = (spec::image_spec(settings), inputs(source));
    super::all(state)
        .filter(|view| !view.database.is_removed)
        .filter_map(|view| view.image())
        .filter(|image| *image.spec == wanted_spec && inputs(&image.source) == wanted_inputs)
        .filter_map(|image| Some((built_at(state, image)?, image.artifact.as_ref()?)))
        .filter(|(time, _)| time.abs_diff(wall_time) < MAX_AGE)
        .filter(|(_, artifact)| is_usable(state, artifact))
        .max_by_key(|(time, _)| *time)
        .map(|(_, artifact)| artifact)
}

/// Whether an image can be shared: it must match every available node's architecture, and be stored on at
/// least two nodes (one if only one is available). A build would guarantee both, but a database that shares
/// an image runs no build.
fn is_usable(state: &ClusterState, artifact: &Artifact) -> bool {
    let holders = available_nodes(state).filter(|node| node.artifacts.contains(&artifact.digest));
    holders.count() >= available_nodes(state).count().clamp(1, 2)
        && available_nodes(state).all(|node| node.matches_arch(artifact))
}

/// Returns the build inputs to compare: the source without the `BUILD` argument, which is unique to each
/// build. The source includes the digest of the build context, which covers the Dockerfile, the name of the
/// base image, and the `temps-database` program.
fn inputs(source: &Source) -> Source {
    let mut source = source.clone();
    if let Source::Build { options, .. } = &mut source {
        options.args.remove(spec::BUILD);
    }
    source
}

/// Returns when this release built its image. Returns `None` if the release reused another database's image,
/// so that such a release is never chosen for sharing. Its image is older than the release itself, and after
/// a restore it may come from a different build context.
fn built_at(state: &ClusterState, image: &Release) -> Option<Millis> {
    let deployment = state.deployments_of(image.environment).find(|d| d.to == image.id)?;
    let mut events = state.events.in_group(EventGroup::ByDeployment(deployment.id));
    events.find(|event| matches!(event.kind, EventKind::Built { .. })).map(|event| event.wall_time)
}

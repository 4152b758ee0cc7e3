//! Ranks nodes by the operator's preference for builds, and finds the builds that compete for a node.

use super::drain::running_builds;
use super::outage::PRODUCTION;
use crate::model::{Cause, ClusterState, Deployment, Node, NodeId, Source};
use crate::text::frozen;

/// The label by which an operator chooses the nodes that build. Its value is `true` or `false`.
pub const BUILDER_LABEL: &str = "temps-builder";

/// A node's priority for builds, as set by [`BUILDER_LABEL`], highest first. A node builds only if no node
/// with a higher priority is able to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Preference {
    First,
    Usual,
    Last,
}

pub(crate) fn preference(node: &Node) -> Preference {
    match node.facts.labels.get(BUILDER_LABEL).map(String::as_str) {
        Some("true") => Preference::First,
        Some("false") => Preference::Last,
        Some(_) | None => Preference::Usual,
    }
}

/// Whether a deployment builds its image, instead of storing a prebuilt one.
pub(crate) fn is_from_source(state: &ClusterState, deployment: &Deployment) -> bool {
    state.releases.get(&deployment.to).is_some_and(|release| matches!(release.source, Source::Build { .. }))
}

pub(crate) fn ran_out_of_memory(deployment: &Deployment, node: NodeId) -> bool {
    let Some(Cause::Build { out_of_memory, reason, .. }) = deployment.cause.as_deref() else { return false };
    deployment.builder == Some(node) && (*out_of_memory || reason.starts_with(frozen::BUILD_OUT_OF_MEMORY))
}

/// Returns the builds on `node` that occupy the slot which `deployment` needs. A node has one slot for
/// building from source, and one for storing a prebuilt image.
pub(crate) fn competing_builds<'a>(
    state: &'a ClusterState,
    node: NodeId,
    deployment: &'a Deployment,
) -> impl Iterator<Item = &'a Deployment> {
    let others = running_builds(state, node)
        .filter(|id| *id != deployment.id)
        .filter_map(|id| state.deployments.get(&id));
    others.filter(|other| is_from_source(state, other) == is_from_source(state, deployment))
}

/// Whether the `running` build must be interrupted so that `other` can build. A preview yields to a permanent
/// environment. A project with several running builds yields to a project with none. Production never yields,
/// nor does a build that is already storing its image.
pub(crate) fn must_yield_to(state: &ClusterState, running: &Deployment, other: &Deployment) -> bool {
    let [Some(own), Some(waiting)] = [running, other].map(|d| state.environments.get(&d.environment)) else {
        return false;
    };
    let build_count = |project| {
        let builds = state.up_nodes().flat_map(|node| competing_builds(state, node.id, other));
        builds
            .filter(|d| state.environments.get(&d.environment).is_some_and(|e| e.project == project))
            .count()
    };
    let is_unfair =
        || own.name != PRODUCTION && build_count(own.project) > 1 && build_count(waiting.project) == 0;
    running.unstored_image.is_none()
        && if own.preview.is_some() == waiting.preview.is_some() {
            is_unfair()
        } else {
            own.preview.is_some()
        }
}

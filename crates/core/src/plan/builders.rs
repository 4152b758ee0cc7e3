//! Chooses the node for a build. A node runs one build at a time, so a build goes only to a node that has none.

use super::placement::{candidate_nodes, task_rank};
use crate::model::{ClusterState, Deployment, DeploymentId, Millis, Node, NodeId, NodeStatus, Phase, Source};
use crate::nodes::drain::running_builds;
use crate::nodes::outage::PRODUCTION;

/// How long a build waits for the node that has its cache, although another node is idle.
const CACHE_WAIT: Millis = 15_000;

/// Returns the node that should build a deployment's image now. Production goes first, and previews go last.
pub(super) fn pick_builder(state: &ClusterState, deployment: &Deployment, now: Millis) -> Option<NodeId> {
    let node = idle_node(state, deployment, now)?;
    let rank = |d: &Deployment| {
        (state.environments.get(&d.environment).map(|e| (e.preview.is_some(), e.name != PRODUCTION)), d.id)
    };
    let mut waiting =
        state.active_deployments().filter(|d| d.phase == Phase::Building && d.builder.is_none());
    let must_yield =
        waiting.any(|other| rank(other) < rank(deployment) && idle_node(state, other, now) == Some(node));
    (!must_yield).then_some(node)
}

pub(super) fn cache_wait_end(deployment: &Deployment) -> Millis {
    deployment.started_at.unwrap_or_default().saturating_add(CACHE_WAIT)
}

/// Returns the oldest build that occupies a node which the deployment could use.
pub(super) fn blocking_build(
    state: &ClusterState,
    deployment: &Deployment,
) -> Option<(DeploymentId, NodeId)> {
    let nodes = usable_nodes(state, deployment)?.into_iter();
    nodes.filter_map(|node| Some((other_build(state, node, deployment)?, node.id))).min()
}

fn idle_node(state: &ClusterState, deployment: &Deployment, now: Millis) -> Option<NodeId> {
    let nodes = usable_nodes(state, deployment)?;
    let is_idle = |node: &&Node| other_build(state, node, deployment).is_none();
    let is_build =
        |d: &&Deployment| state.releases.get(&d.to).is_some_and(|r| matches!(r.source, Source::Build { .. }));
    let last_builder = state.deployments_of(deployment.environment).filter(is_build).find_map(|d| d.builder);
    match nodes.iter().find(|node| Some(node.id) == last_builder && !node.unreachable) {
        Some(node) if is_idle(node) => return Some(node.id),
        Some(_) if now < cache_wait_end(deployment) => return None,
        Some(_) | None => {}
    }
    let context = state.releases.get(&deployment.to)?.source.uploaded_artifact().map(|a| a.digest.as_str());
    nodes
        .into_iter()
        .filter(is_idle)
        .min_by_key(|n| (n.unreachable, task_rank(state, n, context)))
        .map(|n| n.id)
}

fn other_build(state: &ClusterState, node: &Node, deployment: &Deployment) -> Option<DeploymentId> {
    running_builds(state, node.id).find(|id| *id != deployment.id)
}

fn usable_nodes<'a>(state: &'a ClusterState, deployment: &Deployment) -> Option<Vec<&'a Node>> {
    let release = state.releases.get(&deployment.to)?;
    Some(match &release.source {
        // An existing image can be exported only by the node that has it.
        Source::Image { node, .. } => vec![state.nodes.get(node).filter(|n| n.status == NodeStatus::Up)?],
        Source::Build { .. } | Source::Bundle { .. } => {
            candidate_nodes(state, state.environments.get(&deployment.environment)?, release).collect()
        }
    })
}

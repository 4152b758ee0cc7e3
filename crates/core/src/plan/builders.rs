//! Chooses the node for a build. A node runs one build at a time, and can store one prebuilt image at the
//! same time.

use super::Plan;
use super::placement::{candidate_nodes, task_rank};
use crate::model::{ClusterState, Deployment, DeploymentId, Millis, Node, NodeId, NodeStatus, Phase, Source};
use crate::nodes::builds::{self, competing_builds, must_yield_to};
use crate::nodes::eligibility::{Purpose, Requirements};
use crate::nodes::outage::PRODUCTION;
use crate::workload::Workload;

/// How long a build waits for a busy node that has the environment's build cache. After this time, the build
/// may use another node.
const CACHE_WAIT: Millis = 15_000;
/// How long a queued build waits before it interrupts a running build that [must yield](must_yield_to).
const INTERRUPT_WAIT: Millis = 30_000;

/// Returns the node that should build a deployment's image now, or `None` if the build must wait. Builds for
/// production and databases have the highest priority, and builds for previews the lowest.
pub(super) fn pick_builder(state: &ClusterState, deployment: &Deployment, now: Millis) -> Option<NodeId> {
    let node = available_node(state, deployment, now)?;
    let rank = |d: &Deployment| {
        let priority = state.environments.get(&d.environment).map(|e| match Workload::of(state, e) {
            Workload::DatabaseImage(_) | Workload::DatabasePart(..) => 0,
            Workload::Application if e.name == PRODUCTION => 0,
            Workload::Application => 1,
            Workload::Preview => 2,
        });
        (priority, d.id)
    };
    let mut waiting = state.active_deployments().filter(|d| needs_builder(state, d));
    let must_yield = waiting
        .any(|other| rank(other) < rank(deployment) && available_node(state, other, now) == Some(node));
    (!must_yield).then_some(node)
}

/// Schedules wakeups for the ends of `CACHE_WAIT` and `INTERRUPT_WAIT`, when more nodes become eligible for
/// the build.
pub(super) fn schedule_wakeups(deployment: &Deployment, now: Millis, plan: &mut Plan) {
    for wait in [CACHE_WAIT, INTERRUPT_WAIT] {
        plan.check_due(now, end_of(wait, deployment));
    }
}

/// Returns the deadline of a deployment that is building. A queued build has no deadline, because the
/// deadlines of the builds ahead of it already bound its wait. Neither has a finished build that waits for other services.
pub(super) fn deadline(state: &ClusterState, deployment: &Deployment) -> Option<Millis> {
    // Stay in the queue while an earlier build is still assigned to a node, even if no node is usable now.
    // That node's container engine may only be restarting.
    let expects_node = || {
        usable_nodes(state, deployment).is_some_and(|nodes| !nodes.is_empty())
            || state
                .nodes
                .keys()
                .any(|node| competing_builds(state, *node, deployment).any(|other| other.id < deployment.id))
    };
    let is_in_queue = needs_builder(state, deployment) && expects_node();
    let awaits_turn = deployment.order.is_some() && state.can_start(deployment.to);
    deployment.deadline.filter(|_| !is_in_queue && !awaits_turn)
}

/// Returns the oldest build that occupies a node which the deployment could use.
pub(super) fn blocking_build(
    state: &ClusterState,
    deployment: &Deployment,
) -> Option<(DeploymentId, NodeId)> {
    let nodes = usable_nodes(state, deployment)?.into_iter();
    nodes.filter_map(|node| Some((competing_builds(state, node.id, deployment).next()?.id, node.id))).min()
}

fn needs_builder(state: &ClusterState, deployment: &Deployment) -> bool {
    deployment.phase == Phase::Building
        && state.up_nodes().all(|node| Some(node.id) != deployment.builder)
        && state.releases.get(&deployment.to).is_some_and(|release| release.artifact.is_none())
}

fn end_of(wait: Millis, deployment: &Deployment) -> Millis {
    deployment.started_at.unwrap_or_default().saturating_add(wait)
}

fn available_node(state: &ClusterState, deployment: &Deployment, now: Millis) -> Option<NodeId> {
    let nodes = usable_nodes(state, deployment)?;
    let environment = state.environments.get(&deployment.environment)?;
    let release = state.releases.get(&deployment.to)?;
    let is_idle = |node: &Node| competing_builds(state, node.id, deployment).next().is_none();
    let mut earlier_builds =
        state.deployments_of(environment.id).filter(|d| builds::is_from_source(state, d));
    let runners: Vec<_> = candidate_nodes(state, environment, release).map(|node| node.id).collect();
    // Prefer the node that built last time only if it can also run the release, or if no usable builder can
    // run it. As a result, an application with volumes is built on the node that has the volumes, where the
    // image is needed anyway.
    let suits_release =
        |id: &NodeId| runners.contains(id) || !nodes.iter().any(|node| runners.contains(&node.id));
    let last_build = earlier_builds.find(|d| d.builder.is_some());
    let last_builder = last_build.and_then(|d| d.builder).filter(suits_release);
    let lacks_memory = |node: &Node| {
        node.facts.memory.is_some_and(|memory| memory.low)
            || last_build.is_some_and(|d| builds::ran_out_of_memory(d, node.id))
    };
    match nodes.iter().find(|node| Some(node.id) == last_builder && !node.unreachable && !lacks_memory(node))
    {
        Some(node) if is_idle(node) => return Some(node.id),
        Some(_) if now < end_of(CACHE_WAIT, deployment) => return None,
        Some(_) | None => {}
    }
    let may_displace = now >= end_of(INTERRUPT_WAIT, deployment);
    let is_available = |node: &&Node| {
        competing_builds(state, node.id, deployment)
            .all(|other| may_displace && must_yield_to(state, other, deployment))
    };
    let context = release.source.uploaded_artifact().map(|a| a.digest.as_str());
    let rank = |n: &&Node| {
        let locality = (Some(n.id) != last_builder, !runners.contains(&n.id));
        (!is_idle(n), n.unreachable, lacks_memory(n), locality, task_rank(state, n, context))
    };
    nodes.into_iter().filter(is_available).min_by_key(rank).map(|n| n.id)
}

/// Returns the nodes that may run a deployment's build. Of all capable nodes, only those with the operator's
/// highest preference qualify.
fn usable_nodes<'a>(state: &'a ClusterState, deployment: &Deployment) -> Option<Vec<&'a Node>> {
    let release = state.releases.get(&deployment.to)?;
    // An existing image can be exported only by the node that has it.
    if let Source::Image { node, .. } = &release.source {
        return Some(vec![state.nodes.get(node).filter(|n| n.status == NodeStatus::Up)?]);
    }
    let runners: Vec<_> =
        candidate_nodes(state, state.environments.get(&deployment.environment)?, release).collect();
    let requirements = Requirements::of_release(state, release);
    let can_build = |node: &&Node| {
        let is_chosen = builds::preference(node) == builds::Preference::First && !node.draining;
        let fits = requirements.fits(node, Purpose::Start)
            || is_chosen && Requirements::CONTAINER.fits(node, Purpose::Pinned);
        runners.iter().any(|runner| runner.id == node.id || fits && runner.facts.arch == node.facts.arch)
    };
    let mut nodes: Vec<_> = state.nodes.values().filter(can_build).collect();
    let best = nodes.iter().map(|node| builds::preference(node)).min();
    nodes.retain(|node| Some(builds::preference(node)) == best);
    Some(nodes)
}

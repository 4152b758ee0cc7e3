//! Handlers that list, inspect, cordon, drain, reboot and remove nodes.

pub(crate) mod addresses;
pub(crate) mod cluster;
pub(crate) mod providers;

use std::time::Duration;

use temps_core::command::{Command, Reboot};
use temps_core::model::{ClusterState, EnvironmentId, EventGroup, Node, NodeId, NodeStatus};
use temps_core::nodes::drain::{self, RemainingItem, WaitReason};
use temps_core::nodes::{reach, removal};
use temps_wire::proto::{
    self, CordonNodeRequest, DrainNodeRequest, GetNodeRequest, LeftOnNode, ListNodesRequest,
    ListNodesResponse, NodeChanged, NodeDetail, RebootNodeRequest, RemoveNodeRequest, UncordonNodeRequest,
};
use temps_wire::states::DrainWork;
use tonic::Status;
use tracing::warn;

use crate::auth::caller::Caller;
use crate::context::ApiContext;
use crate::refusal::{rejection_status, truncate_message};
use crate::result::ApiResult;
use crate::views;

/// Maximum number of recent events returned for a node.
const MAX_EVENTS: usize = 20;
/// How long a request waits for a Raft membership change. After a timeout, the leader completes the change in
/// the background.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn get_node(
    context: &ApiContext,
    _: Caller,
    request: GetNodeRequest,
) -> ApiResult<NodeDetail> {
    let state = context.read_best_effort().await.state;
    let node = find(&state, NodeId(request.node))?;
    let leader = context.ledger.leadership().borrow().leader;
    // Read only the events that belong to no deployment (`Standalone`). Deployment timelines repeat node
    // events, so including them would list duplicates.
    let events =
        state.events.in_group(EventGroup::Standalone).rev().filter(|e| e.kind.involves_node(node.id));
    let newest_events: Vec<_> = events.take(MAX_EVENTS).collect();
    let remaining_work = if node.draining { drain::remaining_items(&state, node.id) } else { Vec::new() };
    Ok(NodeDetail {
        node: Some(proto::Node {
            waiting: crate::waits::of_node(&state, node.id, context.ledger.now()),
            ..views::node_to_proto(&state, node, leader)
        }),
        left: remaining_work.iter().map(|item| remaining_item_view(&state, node, item)).collect(),
        events: newest_events.into_iter().rev().map(|e| views::event_to_proto(&state, e)).collect(),
    })
}

pub(crate) async fn cordon(
    context: &ApiContext,
    caller: Caller,
    request: CordonNodeRequest,
) -> ApiResult<NodeChanged> {
    propose_change(context, &caller, Command::CordonNode { node: NodeId(request.node) }).await
}

pub(crate) async fn uncordon(
    context: &ApiContext,
    caller: Caller,
    request: UncordonNodeRequest,
) -> ApiResult<NodeChanged> {
    propose_change(context, &caller, Command::UncordonNode { node: NodeId(request.node) }).await
}

pub(crate) async fn drain(
    context: &ApiContext,
    caller: Caller,
    request: DrainNodeRequest,
) -> ApiResult<NodeChanged> {
    propose_change(context, &caller, Command::DrainNode { node: NodeId(request.node) }).await
}

pub(crate) async fn reboot(
    context: &ApiContext,
    caller: Caller,
    request: RebootNodeRequest,
) -> ApiResult<NodeChanged> {
    let reboot = Reboot::Begin { node: NodeId(request.node), force: request.force };
    propose_change(context, &caller, Command::Reboot(reboot)).await
}

/// Removes a node: moves leadership away from it, removes it from the cluster state, then removes it from the
/// Raft membership. If the node handling the request stops partway, the leader finishes the remaining steps.
pub(crate) async fn remove(
    context: &ApiContext,
    caller: Caller,
    request: RemoveNodeRequest,
) -> ApiResult<NodeChanged> {
    let RemoveNodeRequest { node, force } = request;
    let node = NodeId(node);
    let state = context.read_best_effort().await.state;
    let node_exists = state.nodes.contains_key(&node);
    if !node_exists && !state.removed_nodes.contains_key(&node) {
        return Err(Status::not_found(format!("there is no node {node}")));
    }
    if node_exists {
        removal::check(&state, node, force).map_err(|rejection| rejection_status(&rejection))?;
        let transfer_result = context.membership.yield_leadership(node).await;
        transfer_result.map_err(|reason| {
            Status::unavailable(truncate_message(format!(
                "{node} is the leader, and leadership could not be transferred: {reason}"
            )))
        })?;
        context.propose(&caller, Command::RemoveNode { node, force }).await?;
    }
    // A node cannot remove itself from the Raft membership, because the other nodes now ignore it.
    if node != context.ledger.node() {
        match tokio::time::timeout(MEMBERSHIP_TIMEOUT, context.membership.remove_member(node)).await {
            Ok(Ok(())) => {}
            Ok(Err(reason)) => {
                warn!(%node, reason, "node is still a Raft member; the leader will retry the removal")
            }
            Err(_) => warn!(%node, "node is still a Raft member; the leader will retry the removal"),
        }
    }
    Ok(NodeChanged { no_change: !node_exists })
}

async fn propose_change(context: &ApiContext, caller: &Caller, command: Command) -> ApiResult<NodeChanged> {
    Ok(NodeChanged { no_change: context.propose_change(caller, command).await? })
}

/// Returns the nodes that are down, cordoned or have a problem.
pub(crate) fn nodes_needing_attention(state: &ClusterState, leader: Option<NodeId>) -> Vec<proto::Node> {
    let is_healthy =
        |n: &&Node| n.status == NodeStatus::Up && !n.cordoned && reach::node_problem(state, n).is_none();
    let flagged_nodes = state.nodes.values().filter(|n| !is_healthy(n));
    flagged_nodes.map(|n| views::node_to_proto(state, n, leader)).collect()
}

fn find(state: &ClusterState, id: NodeId) -> ApiResult<&Node> {
    state.nodes.get(&id).ok_or_else(|| match state.removed_nodes.get(&id) {
        Some(name) => Status::not_found(format!("node {name} was removed from the cluster")),
        None => Status::not_found(format!("there is no node {id}")),
    })
}

fn remaining_item_view(state: &ClusterState, node: &Node, item: &RemainingItem) -> LeftOnNode {
    let view = |environment: Option<EnvironmentId>, work: String| {
        let (project, environment) =
            views::project_and_environment(state, environment.and_then(|id| state.environments.get(&id)));
        let why = item.describe(state, &node.name);
        LeftOnNode { project, environment, state: work, why, ..LeftOnNode::default() }
    };
    match item {
        RemainingItem::Instance(id, wait_reason) => {
            let Some(instance) = state.instances.get(id) else { return LeftOnNode::default() };
            LeftOnNode {
                instance: id.to_string(),
                process: instance.process.clone(),
                stuck: matches!(wait_reason, WaitReason::Stuck(_)),
                ..view(Some(instance.environment), views::instance_state(instance).into())
            }
        }
        RemainingItem::Build(id) => {
            view(state.deployments.get(id).map(|d| d.environment), DrainWork::Building.into())
        }
        RemainingItem::Volumes(id) => {
            let stuck =
                state.volumes.get(id).is_some_and(|set| set.task.is_none() && set.move_failures.is_some());
            LeftOnNode { stuck, ..view(Some(*id), DrainWork::Volumes.into()) }
        }
        RemainingItem::Address(_) => view(None, DrainWork::Moving.into()),
        RemainingItem::OnlyCopy(id) => {
            view(state.releases.get(id).map(|r| r.environment), DrainWork::Copying.into())
        }
    }
}

pub(crate) async fn list_nodes(
    context: &ApiContext,
    caller: Caller,
    _: ListNodesRequest,
) -> ApiResult<ListNodesResponse> {
    let state = context.read_best_effort().await.state;
    let leader = context.ledger.leadership().borrow().leader;
    let nodes = state.nodes.values().map(|n| views::node_to_proto(&state, n, leader));
    let redact = |node: proto::Node| match caller.grant.global_role() {
        Some(_) => node,
        None => {
            // A client needs the runtime and the version to decide what it can deploy.
            let proto::Node { id, name, status, runtime, version, .. } = node;
            proto::Node { id, name, status, runtime, version, ..proto::Node::default() }
        }
    };
    Ok(ListNodesResponse { nodes: nodes.map(redact).collect() })
}

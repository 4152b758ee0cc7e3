//! Reachability between edges, and the node conditions derived from it.
//!
//! Each node reports the peers that its edge cannot reach. If a node fails, its last report stays in effect
//! until the node is marked as lost.

use crate::model::{ClusterState, Instance, InstanceId, Node, NodeId, NodeStatus};

/// Whether the edge on node `from` can forward requests to node `to`.
#[must_use]
pub fn can_reach(from: &Node, to: NodeId) -> bool {
    !from.facts.unreachable_peers.contains(&to)
}

/// Whether most other live edges cannot reach this live node. The result is stored in [`Node::unreachable`].
pub(crate) fn is_unreachable(state: &ClusterState, node: &Node) -> bool {
    node.status == NodeStatus::Up && fails_from_most_edges(state, node.id)
}

/// Whether most other edges cannot connect to the node. Unlike [`is_unreachable`], this also applies to lost
/// nodes.
pub(crate) fn fails_from_most_edges(state: &ClusterState, node: NodeId) -> bool {
    let other_nodes = state.up_nodes().filter(|other| other.id != node);
    let (failing_count, total) =
        other_nodes.fold((0, 0), |(n, total), other| (n + u32::from(!can_reach(other, node)), total + 1));
    2 * failing_count > total
}

/// Returns the live nodes that most other nodes can reach but `node` cannot.
fn unreachable_peers<'a>(state: &'a ClusterState, node: &'a Node) -> impl Iterator<Item = &'a Node> {
    let peers = node.facts.unreachable_peers.iter().filter_map(|id| state.nodes.get(id));
    peers.filter(|peer| peer.status == NodeStatus::Up && !peer.unreachable)
}

/// Whether a node persistently fails to reach a peer that most other nodes can reach. Brief failures are
/// ignored, because this node may just be the first to notice that the peer is down.
fn is_partitioned(state: &ClusterState, node: &Node) -> bool {
    node.degraded.is_some_and(|degraded| degraded.reported) && unreachable_peers(state, node).next().is_some()
}

/// Whether load balancers should stop sending traffic to the node.
pub(crate) fn is_out_of_service(state: &ClusterState, node: &Node) -> bool {
    node.draining || is_partitioned(state, node)
}

/// Whether a public address may point to a node.
#[must_use]
pub fn accepts_public_traffic(state: &ClusterState, node: &Node) -> bool {
    node.status == NodeStatus::Up && !node.unreachable && !is_out_of_service(state, node)
}

/// Describes the problems of a node that is up, if it has any.
#[must_use]
pub fn node_problem(state: &ClusterState, node: &Node) -> Option<String> {
    let problems: Vec<_> =
        node.facts.problem.clone().into_iter().chain(network_problem(state, node)).collect();
    (!problems.is_empty()).then(|| problems.join("; "))
}

/// Describes the edge-to-edge connections that fail because of a node. Returns `None` if the node is lost or
/// rebooting.
#[must_use]
pub fn network_problem(state: &ClusterState, node: &Node) -> Option<String> {
    if node.status == NodeStatus::Lost || node.rebooting.is_some() {
        return None;
    }
    if node.unreachable {
        let failing_names =
            state.up_nodes().filter(|other| !can_reach(other, node.id)).map(|other| other.name.as_str());
        let message = blocked_message(&failing_names.collect::<Vec<_>>().join(" and "), &node.edge_peer);
        return Some(format!("{message}, so the target machine is down or a firewall blocks that port"));
    }
    let addresses: Vec<_> = unreachable_peers(state, node).map(|peer| peer.edge_peer.as_str()).collect();
    (!addresses.is_empty()).then(|| blocked_message(&node.name, &addresses.join(" and ")))
}

fn blocked_message(from: &str, address: &str) -> String {
    format!("{from} cannot connect to {address} (the TCP port for edges)")
}

/// Whether an instance receives traffic through edges, either as HTTP requests or as connections to its named
/// port.
pub(crate) fn receives_edge_traffic(state: &ClusterState, instance: &Instance) -> bool {
    let process = state.releases.get(&instance.release).and_then(|r| r.spec.processes.get(&instance.process));
    process.is_some_and(|process| process.http || process.port.is_some())
}

/// Whether an instance receives traffic through edges but runs on a node that most edges cannot reach.
#[must_use]
pub fn is_on_unreachable_node(state: &ClusterState, instance: &Instance) -> bool {
    state.nodes.get(&instance.node).is_some_and(|node| node.unreachable)
        && receives_edge_traffic(state, instance)
}

/// Returns a live edge for which `instance` is the only reachable instance in `serving`. Draining `instance`
/// would leave that edge's clients unserved. Edges on draining nodes are ignored.
pub(crate) fn dependent_edge<'a>(
    state: &'a ClusterState,
    instance: &Instance,
    serving: &[InstanceId],
) -> Option<&'a Node> {
    let other_instances =
        || serving.iter().filter(|id| **id != instance.id).filter_map(|id| state.instances.get(id));
    let mut edges = state.non_draining_nodes().filter(|edge| !edge.facts.unreachable_peers.is_empty());
    let edge = edges
        .find(|edge| can_reach(edge, instance.node) && !other_instances().any(|i| can_reach(edge, i.node)));
    edge.filter(|_| receives_edge_traffic(state, instance))
}

pub(crate) fn describe_blocked_connection(state: &ClusterState, edge: &Node, node: NodeId) -> Option<String> {
    Some(blocked_message(&edge.name, &state.nodes.get(&node)?.edge_peer))
}

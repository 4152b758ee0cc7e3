//! Which edges reach each other, and what follows from that.
//!
//! Each node reports the peers that its edge cannot reach. A node that has died keeps its last report until it is lost.

use crate::model::{ClusterState, Instance, InstanceId, Node, NodeId, NodeStatus};

/// Whether the edge of `from` can forward requests to `to`.
#[must_use]
pub fn reaches(from: &Node, to: NodeId) -> bool {
    !from.facts.unreachable.contains(&to)
}

/// Whether most other live edges cannot reach a live node. [`Node::unreachable`] stores the result.
pub(crate) fn is_unreachable(state: &ClusterState, node: &Node) -> bool {
    let others = state.up().filter(|other| other.id != node.id);
    let (failing, all) =
        others.fold((0, 0), |(n, all), other| (n + u32::from(!reaches(other, node.id)), all + 1));
    node.status == NodeStatus::Up && 2 * failing > all
}

/// The live nodes that `node` cannot reach, although most others can.
fn missed<'a>(state: &'a ClusterState, node: &'a Node) -> impl Iterator<Item = &'a Node> {
    let peers = node.facts.unreachable.iter().filter_map(|id| state.nodes.get(id));
    peers.filter(|peer| peer.status == NodeStatus::Up && !peer.unreachable)
}

/// Whether a node has been unable to reach a healthy peer for so long that this is not just the first report of a failure.
fn is_cut_off(state: &ClusterState, node: &Node) -> bool {
    node.degraded.is_some_and(|degraded| degraded.reported) && missed(state, node).next().is_some()
}

/// Whether load balancers should send visitors elsewhere.
pub(crate) fn is_out_of_service(state: &ClusterState, node: &Node) -> bool {
    node.draining || is_cut_off(state, node)
}

/// Whether a public address may lead to a node.
#[must_use]
pub fn accepts_visitors(state: &ClusterState, node: &Node) -> bool {
    node.status == NodeStatus::Up && !node.unreachable && !is_out_of_service(state, node)
}

/// What is wrong with a node that is not lost, for a person.
#[must_use]
pub fn problem(state: &ClusterState, node: &Node) -> Option<String> {
    let all: Vec<_> = node.facts.trouble.clone().into_iter().chain(network_problem(state, node)).collect();
    (!all.is_empty()).then(|| all.join("; "))
}

/// The connections between edges that fail because of a node, for a person. Nothing is expected of one that reboots.
#[must_use]
pub fn network_problem(state: &ClusterState, node: &Node) -> Option<String> {
    if node.status == NodeStatus::Lost || node.rebooting.is_some() {
        return None;
    }
    if node.unreachable {
        let failing = state.up().filter(|other| !reaches(other, node.id)).map(|other| other.name.as_str());
        let blocked = blocked(&failing.collect::<Vec<_>>().join(" and "), &node.edge_peer);
        return Some(format!("{blocked}, so its machine is down or a firewall blocks that port"));
    }
    let missed: Vec<_> = missed(state, node).map(|peer| peer.edge_peer.as_str()).collect();
    (!missed.is_empty()).then(|| blocked(&node.name, &missed.join(" and ")))
}

fn blocked(who: &str, address: &str) -> String {
    format!("{who} cannot connect to {address} (the TCP port for edges)")
}

/// Whether edges carry the traffic of an instance: HTTP, or connections to its port by name.
pub(crate) fn needs_edges(state: &ClusterState, instance: &Instance) -> bool {
    let process = state.releases.get(&instance.release).and_then(|r| r.spec.processes.get(&instance.process));
    process.is_some_and(|process| process.http || process.port.is_some())
}

/// Whether most edges cannot reach an instance that depends on them.
#[must_use]
pub fn is_stranded(state: &ClusterState, instance: &Instance) -> bool {
    state.nodes.get(&instance.node).is_some_and(|node| node.unreachable) && needs_edges(state, instance)
}

/// A live edge that reaches `instance` and none of the other instances in `serving`. Withdrawing the instance would leave
/// its visitors without one. The edges of draining nodes do not count.
pub(crate) fn dependent_edge<'a>(
    state: &'a ClusterState,
    instance: &Instance,
    serving: &[InstanceId],
) -> Option<&'a Node> {
    let others = || serving.iter().filter(|id| **id != instance.id).filter_map(|id| state.instances.get(id));
    let mut edges = state.staying().filter(|edge| !edge.facts.unreachable.is_empty());
    let dependent =
        edges.find(|edge| reaches(edge, instance.node) && !others().any(|i| reaches(edge, i.node)));
    dependent.filter(|_| needs_edges(state, instance))
}

/// Why an edge cannot reach a node, for a person.
pub(crate) fn blocked_between(state: &ClusterState, edge: &Node, node: NodeId) -> Option<String> {
    Some(blocked(&edge.name, &state.nodes.get(&node)?.edge_peer))
}

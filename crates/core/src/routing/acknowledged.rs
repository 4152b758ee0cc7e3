//! Tracks which routing tables the edges of live nodes have acknowledged, and which nodes lag behind.

use std::collections::BTreeSet;

use crate::model::{ClusterState, Index, Instance, InstanceGroup, NodeId, NodeStatus};

/// Returns whether every live edge serves a routing table without the instance.
#[must_use]
pub fn withdrawn_everywhere(state: &ClusterState, instance: &Instance) -> bool {
    instance.withdrawn.is_some_and(|index| is_served_by_all_edges(state, index))
}

/// Returns whether every live edge serves the routing table at `index` or a newer one.
#[must_use]
pub fn is_served_by_all_edges(state: &ClusterState, index: Index) -> bool {
    index <= min_served_index(state)
}

/// Returns the lowest routing table index that any live edge serves.
pub(crate) fn min_served_index(state: &ClusterState) -> Index {
    let live_nodes = state.nodes.values().filter(|n| n.status != NodeStatus::Lost);
    live_nodes.map(|n| n.applied_index).min().unwrap_or(Index::MAX)
}

/// Returns the live nodes whose edge has not yet applied the routing table at [`awaited_index`].
#[must_use]
pub fn lagging_nodes(state: &ClusterState) -> BTreeSet<NodeId> {
    let Some(index) = awaited_index(state) else { return BTreeSet::new() };
    state.up_nodes().filter(|n| n.applied_index < index).map(|n| n.id).collect()
}

/// Returns the newest routing table index that the leader is waiting for all edges to apply. The leader waits
/// when an instance joins or leaves routing, when a deployment requests its final counts, and during an ACME
/// challenge.
pub(crate) fn awaited_index(state: &ClusterState) -> Option<Index> {
    let awaited_groups = InstanceGroup::AwaitingTable(0)..=InstanceGroup::AwaitingTable(Index::MAX);
    let newest_index = match state.instances.last_group(&awaited_groups) {
        Some(InstanceGroup::AwaitingTable(index)) => Some(index),
        Some(_) | None => None,
    };
    newest_index
        .into_iter()
        .chain(newest_report_request(state))
        .chain(state.tls.challenges().map(|(_, challenge)| challenge.index))
        .max()
}

pub(super) fn newest_report_request(state: &ClusterState) -> Option<Index> {
    state.active_deployments().filter_map(|d| Some(d.final_reports?.index)).max()
}

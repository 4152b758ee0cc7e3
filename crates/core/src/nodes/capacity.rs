//! Memory accounting: how much memory instances reserve, and whether a node has room for more instances.
//!
//! An instance reserves the `memory` limit of its process. An instance without a limit reserves nothing, and
//! affects placement only if its node reports low memory.

use std::collections::BTreeMap;

use super::assignment::job_process_spec;
use crate::model::{ClusterState, Environment, Instance, Node, NodeId, Spec};
use crate::{sort, text};

/// Returns the memory reserved by a node's instances, in bytes.
#[must_use]
pub fn reserved_memory(state: &ClusterState, node: NodeId) -> u64 {
    total_reserved(state, state.instances_on(node).filter(|i| i.occupies_node()))
}

fn total_reserved<'a>(state: &'a ClusterState, instances: impl Iterator<Item = &'a Instance>) -> u64 {
    state
        .with_process_specs(instances)
        .filter_map(|(instance, process)| match process {
            Some(process) => process.memory,
            None => job_memory(&state.releases.get(&instance.release)?.spec, instance.job()?),
        })
        .fold(0, u64::saturating_add)
}

/// Returns the memory that a run of a job reserves.
pub(crate) fn job_memory(spec: &Spec, job: &str) -> Option<u64> {
    job_process_spec(spec, spec.jobs.get(job)?)?.memory
}

/// Whether a node has `needed` bytes of memory left after subtracting `reserved`. Always true if the node has
/// not reported its memory.
pub(crate) fn has_free_memory(node: &Node, reserved: u64, needed: u64) -> bool {
    node.facts
        .memory
        .is_none_or(|memory| !memory.low && (needed == 0 || reserved.saturating_add(needed) <= memory.total))
}

/// Checks that `nodes` have enough memory for the instances of `spec`, in addition to the instances of other
/// environments. `scale` overrides the instance counts.
///
/// A spec that needs no more memory than the current release is always accepted, so that deployments still
/// work on an overcommitted cluster.
///
/// # Errors
/// A message that says what does not fit and what to do.
pub(crate) fn check(
    state: &ClusterState,
    nodes: &[&Node],
    environment: Option<&Environment>,
    (spec, scale): (&Spec, &BTreeMap<String, u32>),
) -> Result<(), String> {
    let demand = demand(spec, scale);
    let current_demand =
        environment.and_then(|e| Some(self::demand(&state.release(e.current)?.spec, &e.scale)));
    let total_bytes = |demand: &[MemoryDemand<'_>]| {
        demand.iter().map(|d| d.bytes.saturating_mul(d.instances.into())).fold(0, u64::saturating_add)
    };
    if total_bytes(&demand) <= current_demand.as_deref().map_or(0, total_bytes) {
        return Ok(());
    }
    // Ignore previews' reservations when checking a regular environment. Any branch can set a large `memory`
    // limit, which must not block other deployments.
    let is_preview = |e: Option<&Environment>| e.is_some_and(|e| e.preview.is_some());
    let is_competing = |i: &Instance| {
        Some(i.environment) != environment.map(|e| e.id)
            && (is_preview(environment) || !is_preview(state.environments.get(&i.environment)))
    };
    let free_memory = |node: &&Node| {
        let other_instances = state.instances_on(node.id).filter(|i| i.is_active() && is_competing(i));
        Some(node.facts.memory?.total.saturating_sub(total_reserved(state, other_instances)))
    };
    let Some(available_bytes) =
        nodes.iter().map(free_memory).collect::<Option<Vec<_>>>().filter(|free| !free.is_empty())
    else {
        return Ok(());
    };
    let mut remaining_bytes = available_bytes.clone();
    for MemoryDemand { process, bytes, instances } in demand {
        let mut unplaced_count = u64::from(instances);
        for free in &mut remaining_bytes {
            let placed_count = unplaced_count.min(*free / bytes);
            *free -= placed_count * bytes;
            unplaced_count -= placed_count;
        }
        if unplaced_count > 0 {
            let per_node = nodes
                .iter()
                .zip(&available_bytes)
                .map(|(node, free)| format!("{} {}", node.name, text::bytes(*free)));
            return Err(format!(
                "not enough memory: {unplaced_count} of {instances} instances of {process} ({} each) do not fit on any node (available: {}). Lower `memory`, run fewer instances, or add a machine",
                text::bytes(bytes),
                per_node.collect::<Vec<_>>().join(", ")
            ));
        }
    }
    Ok(())
}

struct MemoryDemand<'a> {
    process: &'a str,
    bytes: u64,
    instances: u32,
}

/// Returns each process's memory demand. The largest come first because they are the hardest to place.
fn demand<'a>(spec: &'a Spec, scale: &BTreeMap<String, u32>) -> Vec<MemoryDemand<'a>> {
    let demands = spec.processes.iter().filter_map(|(process, p)| {
        let instances = scale.get(process).copied().unwrap_or(p.instances);
        Some(MemoryDemand { process, bytes: p.memory.filter(|bytes| *bytes > 0)?, instances })
    });
    let mut demands: Vec<_> = demands.collect();
    sort::by_key(&mut demands, |demand| std::cmp::Reverse(demand.bytes));
    demands
}

/// Returns a warning for each node that is low on memory. Also warns if the other nodes could not take over
/// the instances of the largest node.
#[must_use]
pub fn memory_warnings(state: &ClusterState) -> Vec<String> {
    let mut warnings = Vec::new();
    let mut all_reserved = 0_u64;
    let mut totals = Vec::new();
    for (node, memory) in state.up_nodes().filter_map(|node| Some((node, node.facts.memory?))) {
        let reserved_bytes = reserved_memory(state, node.id);
        all_reserved = all_reserved.saturating_add(reserved_bytes);
        totals.push((memory.total, node.name.as_str()));
        if memory.low {
            warnings.push(format!("{} is nearly out of memory", node.name));
        } else if reserved_bytes > memory.total {
            let [reserved, total] = [reserved_bytes, memory.total].map(text::bytes);
            warnings.push(format!(
                "the instances on {} may use {reserved} of memory, but the node has only {total}",
                node.name
            ));
        }
    }
    sort::ascending(&mut totals);
    if let Some((_, largest_node)) = totals.pop().filter(|_| !totals.is_empty()) {
        let remaining_memory = totals.iter().map(|(total, _)| *total).fold(0, u64::saturating_add);
        if all_reserved > remaining_memory {
            let [needed, remaining_memory] = [all_reserved, remaining_memory].map(text::bytes);
            warnings.push(format!("if {largest_node} fails, memory may run out: the instances may use up to {needed}, and the other nodes have only {remaining_memory}"));
        }
    }
    warnings
}

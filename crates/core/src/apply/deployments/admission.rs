//! Checks that the cluster has suitable nodes and capacity for a release before its deployment starts.

use std::collections::BTreeMap;

use crate::apply::{ApplyContext, invalid};
use crate::command::Rejection;
use crate::model::{Environment, Node, RuntimeKind, Source, Spec};
use crate::nodes::eligibility::{Purpose, Requirements};
use crate::nodes::{capacity, disk, outage};
use crate::text;

impl ApplyContext<'_> {
    pub(in crate::apply) fn check_nodes(
        &self,
        environment: Option<&Environment>,
        source: &Source,
        spec: &Spec,
    ) -> Result<(), Rejection> {
        let destination =
            spec.backup.as_ref().and_then(|rules| rules.to.as_ref()).filter(|_| spec.preview.is_none());
        if let Some(name) = destination.filter(|name| !self.state.backup_destinations.contains_key(*name)) {
            return Err(invalid(crate::volumes::prepare::unknown_destination(name)));
        }
        self.check_placement(environment, source, spec)?;
        self.check_disk_headroom(environment, source, spec)
    }

    /// Checks that some node can run the release. Does not check free disk space.
    pub(in crate::apply) fn check_placement(
        &self,
        environment: Option<&Environment>,
        source: &Source,
        spec: &Spec,
    ) -> Result<(), Rejection> {
        let runtime = source.runtime();
        let nodes = || self.state.nodes.values();
        if nodes().next().is_none() {
            return Ok(());
        }
        if !nodes().any(|n| n.can_run(runtime)) {
            return Err(invalid(match runtime {
                RuntimeKind::Docker => {
                    "no node of this cluster runs containers; install Docker on the nodes and set `runtime = \"docker\"`, or deploy a bundle"
                }
                RuntimeKind::Process => {
                    "the nodes of this cluster run containers, not local processes; deploy an image or a directory with a Dockerfile"
                }
            }));
        }
        let eligible_nodes =
            || nodes().filter(|n| Requirements::of_spec(runtime, spec).fits(n, Purpose::Later));
        if eligible_nodes().next().is_none() {
            return Err(invalid(format!(
                "no node has the labels listed in placement.require ({}); the nodes are: {}",
                format_labels(&spec.placement.required_labels),
                nodes()
                    .map(|n| format!("{} ({})", n.name, format_labels(&n.facts.labels)))
                    .collect::<Vec<_>>()
                    .join(", "),
            )));
        }
        if eligible_nodes().all(|n| n.cordoned) {
            let names: Vec<_> = eligible_nodes().map(|n| n.name.as_str()).collect();
            return Err(invalid(format!(
                "every node that could run this release is cordoned ({}); uncordon one with `temps nodes uncordon`",
                names.join(", ")
            )));
        }
        let volume_node = environment.and_then(|e| e.volume_node).filter(|_| !spec.volumes.is_empty());
        if let Some(volume_node) = volume_node.and_then(|id| self.state.nodes.get(&id)).filter(|n| n.cordoned)
        {
            return Err(invalid(format!(
                "the environment's volumes are on {}, which is cordoned; uncordon the node with `temps nodes uncordon {}`",
                volume_node.name, volume_node.name
            )));
        }
        let volume_error = environment
            .filter(|_| !spec.volumes.is_empty())
            .and_then(|e| outage::lost_volumes_message(self.state, e));
        if let Some(reason) =
            volume_error.or_else(|| crate::recovery::deployment_obstacle(self.state, environment?))
        {
            return Err(Rejection::Conflict { reason });
        }
        self.check_memory(
            environment,
            runtime,
            (spec, &environment.map(|e| e.scale.clone()).unwrap_or_default()),
        )
    }

    /// Checks that the eligible nodes have enough memory for the instances. Temporarily unavailable nodes
    /// count as eligible.
    pub(in crate::apply) fn check_memory(
        &self,
        environment: Option<&Environment>,
        runtime: RuntimeKind,
        (spec, scale): (&Spec, &BTreeMap<String, u32>),
    ) -> Result<(), Rejection> {
        let eligible_nodes = self
            .state
            .nodes
            .values()
            .filter(|n| Requirements::of_spec(runtime, spec).fits(n, Purpose::Later));
        let mut nodes: Vec<_> = eligible_nodes.collect();
        if !spec.volumes.is_empty() {
            let free_memory = |n: &&&Node| {
                n.facts.memory.map(|m| m.total.saturating_sub(capacity::reserved_memory(self.state, n.id)))
            };
            let volume_node = environment
                .and_then(|e| e.volume_node)
                .or_else(|| nodes.iter().max_by_key(free_memory).map(|n| n.id));
            nodes.retain(|n| Some(n.id) == volume_node);
        }
        capacity::check(self.state, &nodes, environment, (spec, scale)).map_err(invalid)
    }

    /// Rejects a deployment that would fill a node's disk.
    fn check_disk_headroom(
        &self,
        environment: Option<&Environment>,
        source: &Source,
        spec: &Spec,
    ) -> Result<(), Rejection> {
        let current_artifact =
            environment.and_then(|e| self.state.release(e.current)).and_then(|r| r.artifact.as_ref());
        let needed_bytes = disk::needed_for_deployment(source, current_artifact, self.format);
        let is_full = |n: &&Node| n.facts.free_disk.is_some_and(|free| free < needed_bytes);
        let eligible_nodes = self
            .state
            .up_nodes()
            .filter(|n| !n.cordoned && Requirements::of_spec(source.runtime(), spec).fits(n, Purpose::Later));
        let full_nodes: Vec<_> = eligible_nodes.filter(is_full).collect();
        let Some(full_node) = full_nodes.first() else { return Ok(()) };
        let describe_free_disk =
            |n: &&Node| format!("{} has {} free", n.name, text::bytes(n.facts.free_disk.unwrap_or(0)));
        Err(invalid(format!(
            "no space on node {}: a deployment needs {}, but {}; free some space, or cordon the node",
            full_node.name,
            text::bytes(needed_bytes),
            full_nodes.iter().map(describe_free_disk).collect::<Vec<_>>().join(", "),
        )))
    }
}

fn format_labels(labels: &BTreeMap<String, String>) -> String {
    if labels.is_empty() {
        return "no labels".to_owned();
    }
    labels.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ")
}

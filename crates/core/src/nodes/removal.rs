//! Checks whether a node can be removed permanently.

use super::assignment::{instance_spec, stop_grace_period};
use super::drain::{display_name, releases_only_on, running_builds};
use crate::command::Rejection;
use crate::databases::DatabaseView;
use crate::model::{
    BackupPlace, ClusterState, DatabasePart, Instance, KeptStatus, KeptVolume, Millis, Node, NodeId,
    NodeStatus, ObservedState, VolumeSet,
};
use crate::plan::LOST_NODE_STOP_MARGIN;
use crate::{container_data, databases, text, volumes};

/// Checks that a node can be removed now. `force` allows the removal even if data would be lost.
///
/// # Errors
/// Returns a rejection that explains the obstacle and how to resolve it.
pub fn check(state: &ClusterState, id: NodeId, force: bool) -> Result<(), Rejection> {
    let node = state.nodes.get(&id);
    let node = node.ok_or_else(|| Rejection::NotFound { subject: format!("node {id}") })?;
    let conflict_error = |reason: String| Err(Rejection::Conflict { reason });
    let name = &node.name;
    if state.nodes.len() == 1 {
        return conflict_error(format!("{name} is the only node, and a cluster needs at least one"));
    }
    if let Some(reason) = removal_blocker(state, node) {
        return conflict_error(reason);
    }
    let other_live_count = state.up_nodes().filter(|n| n.id != id).count();
    let majority = (state.nodes.len() - 1) / 2 + 1;
    if other_live_count < majority {
        let lost_nodes: Vec<_> =
            state.nodes.values().filter(|n| n.status == NodeStatus::Lost && n.id != id).collect();
        let lost_names: Vec<_> = lost_nodes.iter().map(|n| n.name.as_str()).collect();
        return conflict_error(format!(
            "removing {name} would leave the cluster without a quorum because {} lost; bring back or remove each lost node first",
            list_with_verb(&lost_names)
        ));
    }
    if let Some((process, wait_time)) = running_exclusive_process(state, node) {
        return conflict_error(format!(
            "{process} is exclusive and may still run on {name}; try again in {}",
            text::duration(wait_time.max(1_000))
        ));
    }
    if force {
        return Ok(());
    }
    let mut databases_here =
        databases::all(state).filter(|view| view.database.copies.values().any(|copy| copy.node == id));
    if let Some(view) = databases_here.find(|view| !view.survives_without(id)) {
        return conflict_error(format!(
            "{name} may have writes of the database {} that no other copy has; bring the node back, or use --force",
            view.database.name
        ));
    }
    let has_repository_here = |view: &DatabaseView<'_>| {
        view.database.settings.destination.is_none()
            && view.environment(DatabasePart::Backups).is_some_and(|e| e.volume_node == Some(id))
    };
    if let Some(view) =
        databases::all(state).find(has_repository_here).filter(|_| node.status == NodeStatus::Lost)
    {
        return conflict_error(format!(
            "{name} has the backups of the database {}. Bring the node back, or use --force: earlier moments can then no longer be restored, but the database keeps running, and new backups begin",
            view.database.name
        ));
    }
    let is_stored_here = |removed: &&crate::model::RemovedDatabase| {
        removed.volume(state).is_some_and(|volume| volume.node == id && !volume.is_missing)
    };
    if let Some(removed) = databases::removed::all(state).find(is_stored_here) {
        let reference = removed.reference();
        return conflict_error(format!(
            "{name} has the backups of the removed database {reference}. Restore it first, give it up with `temps databases rm {reference}`, or use --force"
        ));
    }
    let volume_envs: Vec<_> = state
        .environments
        .values()
        .filter(|e| e.volume_node == Some(id) && !databases::is_copy(state, e.id))
        .map(|e| display_name(state, Some(e)))
        .collect();
    if !volume_envs.is_empty() {
        return conflict_error(format!(
            "the volumes of {} are on {name} and would be lost with the node. Move them with `temps nodes drain {name}`, or if the node is lost, use `temps volumes restore`. With --force, each affected environment will be left stopped",
            volume_envs.join(", ")
        ));
    }
    let has_only_copy = |set: &&VolumeSet| {
        let is_intact = set.current().all(|volume| !volume.is_missing && volumes::is_up(state, volume.node));
        !is_intact && set.backups.first().is_some_and(|backup| backup.place == BackupPlace::Node(id))
    };
    if let Some(set) = state.volumes.values().find(has_only_copy) {
        return conflict_error(format!(
            "{name} has the last backup of the lost volumes of {} ({}); restore them first, or use --force",
            set.project, set.environment
        ));
    }
    if let Some(KeptVolume { id: volume, data, .. }) = container_data::kept_on(state, id)
        .find(|kept| is_needed(state, kept))
        .filter(|_| state.format().protects_kept_volumes())
    {
        return conflict_error(format!(
            "{name} keeps {} of {} ({}) as {volume}, which would be lost with the node. To use that data, run `temps nodes uncordon {name}` and `temps volumes adopt {volume}`. Otherwise run `temps volumes rm {volume}`, or use --force; `temps volumes list --all` shows all kept data",
            data.source.path, data.project, data.environment
        ));
    }
    let unreplicated_ids = releases_only_on(state, id);
    let Some(release) = unreplicated_ids.first().and_then(|id| state.releases.get(id)) else { return Ok(()) };
    let environment = display_name(state, state.environments.get(&release.environment));
    let problem = format!("only {name} stores the artifact of release {} of {environment}", release.id);
    conflict_error(match node.status {
        NodeStatus::Up => {
            format!("{problem}; another node is copying the artifact, so try again in a moment")
        }
        NodeStatus::Lost => {
            format!("{problem}; bring the node back, or use --force and deploy the release again")
        }
    })
}

/// Whether a kept volume has data of a permanent environment's process that nobody has adopted or given up.
fn is_needed(state: &ClusterState, kept: &KeptVolume) -> bool {
    let data = &kept.data;
    let environment = data.environment_id.and_then(|id| state.environments.get(&id));
    let is_disposable = state
        .release(environment.and_then(|environment| environment.current))
        .is_some_and(|release| container_data::is_disposable(&release.spec.disposable, &data.source.path));
    kept.status == KeptStatus::Kept
        && data.process.is_some()
        && !(data.is_missing || data.preview || is_disposable)
}

/// Describes the work that must finish or move before a live node can be removed.
fn removal_blocker(state: &ClusterState, node: &Node) -> Option<String> {
    if node.status == NodeStatus::Lost {
        return None;
    }
    let name = &node.name;
    let advice = format!("drain the node first: `temps nodes drain {name}`");
    let instance_count = state.instances_on(node.id).filter(|i| i.occupies_node()).count();
    if instance_count > 0 {
        let noun = if instance_count == 1 { "instance" } else { "instances" };
        return Some(format!("{name} has {instance_count} {noun}; {advice}"));
    }
    if let Some(build) = running_builds(state, node.id).next() {
        return Some(format!("{name} is building the image of deployment {build}; {advice}"));
    }
    (!node.draining).then(|| format!("{name} still accepts new instances; {advice}"))
}

/// Returns an exclusive process that may still be running on a lost node, and the time left until the process
/// can be assumed to have stopped.
fn running_exclusive_process(state: &ClusterState, node: &Node) -> Option<(String, Millis)> {
    let is_lost = |i: &&Instance| i.lost && i.observed < ObservedState::Exited;
    state.instances_on(node.id).filter(is_lost).find_map(|i| {
        let release = state.releases.get(&i.release)?;
        let spec = &release.spec;
        // An instance with volumes keeps running when its node is lost. It is replaced only at an operator's
        // request.
        let is_pinned = !spec.volumes.is_empty() && state.format().waits_for_lost_volumes();
        let process = &instance_spec(release, i).filter(|p| p.exclusive && !is_pinned)?;
        let stop_deadline =
            i.lost_at?.saturating_add(stop_grace_period(spec, process)).saturating_add(LOST_NODE_STOP_MARGIN);
        let environment = display_name(state, state.environments.get(&i.environment));
        let wait_time = stop_deadline.checked_sub(state.clock).filter(|wait_time| *wait_time > 0)?;
        Some((format!("process {:?} of {environment}", i.process), wait_time))
    })
}

fn list_with_verb(names: &[&str]) -> String {
    match names {
        [name] => format!("{name} is"),
        [] => "others are".to_owned(),
        _ => format!("{} are", names.join(" and ")),
    }
}

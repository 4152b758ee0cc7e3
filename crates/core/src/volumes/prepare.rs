//! Checks a request for a backup, restore or move, and chooses its nodes and its repository.

use std::cmp::Reverse;

use super::adoptable::Adoptable;
use super::{is_available, is_evacuated, is_in_use, is_up, node_of, place_name, rules};
use crate::command::TaskRequest;
use crate::model::{
    BackupPlace, ClusterState, EnvironmentStatus, InstanceGroup, Node, NodeId, Snapshot, TaskKind, TaskStage,
    Volume, VolumeSet,
};
use crate::nodes::eligibility::{Purpose, Requirements};
use crate::nodes::{capacity, outage};
use crate::version::LogFormat;
use crate::{recovery, text};

/// Free space that a task leaves on a node, in bytes.
pub const DISK_RESERVE: u64 = 512 << 20;

/// The parts of a task that are chosen when it begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PreparedTask {
    pub stage: TaskStage,
    pub target: NodeId,
    pub place: BackupPlace,
    pub snapshot: Option<Snapshot>,
}

/// # Errors
/// Why the task cannot begin, and what to do.
pub fn prepare(state: &ClusterState, set: &VolumeSet, request: &TaskRequest) -> Result<PreparedTask, String> {
    let environment = state.environments.get(&set.id);
    if environment.is_none_or(|e| matches!(e.status, EnvironmentStatus::Removing { .. })) {
        return Err("the environment is being removed".to_owned());
    }
    match request {
        TaskRequest::Backup if set.preview => Err("previews have no backups".to_owned()),
        TaskRequest::Backup => {
            recovery::check_may_back_up(state)?;
            let node = source(state, set)?;
            if set.current().next().is_none() {
                return Err("there is no volume yet; try again once the application has started".to_owned());
            }
            let place =
                destination(state, set)?.unwrap_or_else(|| BackupPlace::Node(backup_node(state, set, node)));
            Ok(PreparedTask { stage: TaskStage::Saving, target: node, place, snapshot: None })
        }
        TaskRequest::Move { node } => {
            let source = source(state, set)?;
            if *node == Some(source) {
                return Err(format!("the volumes are already on {}", state.node_name(source)));
            }
            // The target holds the data twice until the move ends.
            let target = pick_target(state, set, *node, Some(source), set.bytes().saturating_mul(2))?;
            Ok(PreparedTask {
                stage: TaskStage::Saving,
                target,
                place: BackupPlace::Node(target),
                snapshot: None,
            })
        }
        TaskRequest::Restore { backup, node } => {
            let (place, snapshot) = find_backup(state, set, backup.as_deref())?;
            let target = pick_target(state, set, *node, None, snapshot.map_or(set.bytes(), |s| s.bytes))?;
            let snapshot = snapshot.filter(|_| backup.is_some()).cloned();
            Ok(PreparedTask { stage: TaskStage::Loading, target, place, snapshot })
        }
    }
}

/// Prepares a task that gives an environment the data of `adopted`. The task moves the environment's volumes
/// to the node that stores that data, where they may be already. If their own node is lost, the task is a
/// restore instead, after which the environment's other volumes are missing.
pub(crate) fn prepare_adoption(
    state: &ClusterState,
    set: &VolumeSet,
    adopted: Adoptable<'_>,
    format: LogFormat,
) -> Result<(TaskKind, PreparedTask), String> {
    if !format.adopts_old_volumes() {
        source(state, set)?;
    }
    let (kind, stage, moved_bytes) = match node_of(state, set).filter(|node| is_up(state, *node)) {
        Some(_) => (TaskKind::Move, TaskStage::Saving, set.bytes()),
        None => (TaskKind::Restore, TaskStage::Loading, 0),
    };
    // The target holds the data twice until the task ends.
    let copies = if format.adopts_old_volumes() { 2 } else { 1 };
    let bytes = moved_bytes.saturating_mul(2).saturating_add(adopted.bytes().saturating_mul(copies));
    let (id, target) = (adopted.id(), adopted.node());
    let Some(node) = state.nodes.get(&target) else {
        return Err(format!(
            "{id} was lost with its node; `temps volumes list --all` shows the other volumes"
        ));
    };
    if let Some(reason) = unsuitability(state, set, node, bytes) {
        return Err(format!(
            "the application must move to the node that has {id}, but {} {reason}; resolve that, and try again",
            node.name
        ));
    }
    Ok((kind, PreparedTask { stage, target, place: BackupPlace::Node(target), snapshot: None }))
}

/// Returns the node from which the volumes can be read.
fn source(state: &ClusterState, set: &VolumeSet) -> Result<NodeId, String> {
    let Some(node) = node_of(state, set) else {
        let loss = state.environments.get(&set.id).and_then(|e| outage::lost_volumes_message(state, e));
        return Err(loss.unwrap_or_else(|| "the application has not started yet".to_owned()));
    };
    let name = state.node_name(node);
    if !is_up(state, node) {
        return Err(format!(
            "the volumes are on {name}, which is lost; bring it back, or use `temps volumes restore`"
        ));
    }
    match set.current().find(|volume| volume.is_missing) {
        Some(volume) => Err(format!(
            "the volume {} is missing on {name}; use `temps volumes restore`, or give it up with `temps start --empty-volumes`",
            volume.name
        )),
        None => Ok(node),
    }
}

fn destination(state: &ClusterState, set: &VolumeSet) -> Result<Option<BackupPlace>, String> {
    match rules(state, set).to.filter(|_| !set.preview) {
        Some(name) if !state.backup_destinations.contains_key(&name) => Err(unknown_destination(&name)),
        name => Ok(name.map(BackupPlace::Destination)),
    }
}

pub(crate) fn unknown_destination(name: &str) -> String {
    format!(
        "`to` under [backup] names {name:?}, which is not a destination of this cluster; add it with `temps backups add`"
    )
}

/// Returns the node that stores the next backup of volumes on `own_node`. That is `own_node` only as a last resort.
pub(super) fn backup_node(state: &ClusterState, set: &VolumeSet, own_node: NodeId) -> NodeId {
    let rank = |node: &&Node| {
        // The longest history stays in use, even if its node has missed a backup.
        let first_use = set.backups.iter().rposition(|backup| backup.place == BackupPlace::Node(node.id));
        let is_unfit = is_evacuated(node) || node.facts.problem.is_some();
        (is_unfit, Reverse(first_use), Reverse(node.facts.free_disk), node.id)
    };
    state.up_nodes().filter(|node| node.id != own_node).min_by_key(rank).map_or(own_node, |node| node.id)
}

/// Returns the place of a backup, and the backup if the state knows it.
pub(crate) fn find_backup<'a>(
    state: &ClusterState,
    set: &'a VolumeSet,
    id: Option<&str>,
) -> Result<(BackupPlace, Option<&'a Snapshot>), String> {
    let mut backups = set.backups.iter().filter(|backup| id.is_none_or(|id| backup.snapshot.id == id));
    let newest = backups.clone().next();
    if let Some(backup) = backups.find(|backup| is_available(state, &backup.place)) {
        return Ok((backup.place.clone(), Some(&backup.snapshot)));
    }
    // A cluster that was restored from its own backup does not know of later backups in the destination.
    match (destination(state, set).ok().flatten().filter(|_| id.is_none()), newest, id) {
        (Some(place), ..) => Ok((place, None)),
        (None, Some(backup), _) => Err(format!(
            "the backup is in {}, which is not available; bring it back first",
            place_name(state, &backup.place)
        )),
        (None, None, Some(id)) => {
            Err(format!("there is no backup {id:?}; `temps volumes show` lists the backups"))
        }
        (None, None, None) => Err("the volumes have no backup".to_owned()),
    }
}

/// # Errors
/// Fails if a restore without an ID would use an older backup than the newest.
pub fn check_newest_backup(state: &ClusterState, set: &VolumeSet) -> Result<(), String> {
    let available = set.backups.iter().find(|backup| is_available(state, &backup.place));
    match (set.backups.first(), available) {
        (Some(newest), Some(older)) if newest != older => Err(format!(
            "the newest backup is in {}, which is not available; bring it back, or choose an older one with `--backup {}`",
            place_name(state, &newest.place),
            older.snapshot.id
        )),
        _ => Ok(()),
    }
}

/// # Errors
/// Fails if the backup lacks a volume that is intact and in use.
pub fn check_completeness(state: &ClusterState, set: &VolumeSet, backup: &Snapshot) -> Result<(), String> {
    let would_be_emptied = |volume: &&Volume| {
        let is_intact = !volume.is_missing && is_up(state, volume.node);
        is_intact && !backup.volumes.contains(&volume.name) && is_in_use(state, set, volume)
    };
    set.current().find(would_be_emptied).map_or(Ok(()), |volume| {
        Err(format!(
            "the backup is older than the volume {}: choose a newer one, or first deploy without that volume",
            volume.name
        ))
    })
}

/// Prefers the node that has the volumes, and avoids the one that has their backups.
fn pick_target(
    state: &ClusterState,
    set: &VolumeSet,
    requested: Option<NodeId>,
    excluded: Option<NodeId>,
    bytes: u64,
) -> Result<NodeId, String> {
    let nodes =
        state.nodes.values().filter(|n| Some(n.id) != excluded && requested.is_none_or(|id| id == n.id));
    let rank = |node: &&Node| {
        let has_backups =
            set.backups.first().is_some_and(|backup| backup.place == BackupPlace::Node(node.id));
        let is_new = node_of(state, set) != Some(node.id);
        (
            node.unreachable,
            is_new,
            has_backups,
            state.instances.count(InstanceGroup::ByNode(node.id)),
            node.id,
        )
    };
    let suitable_nodes = nodes.clone().filter(|node| unsuitability(state, set, node, bytes).is_none());
    suitable_nodes.min_by_key(rank).map(|node| node.id).ok_or_else(|| {
        let describe =
            |node: &Node| Some(format!("{} {}", node.name, unsuitability(state, set, node, bytes)?));
        let reasons: Vec<_> = nodes.filter_map(describe).collect();
        let reasons =
            if reasons.is_empty() { "there is no other node".to_owned() } else { reasons.join(", ") };
        format!("no node can take the volumes: {reasons}")
    })
}

fn unsuitability(state: &ClusterState, set: &VolumeSet, node: &Node, bytes: u64) -> Option<String> {
    let environment = state.environments.get(&set.id)?;
    let release = state.live_release(environment);
    let needed_bytes = bytes.saturating_add(DISK_RESERVE);
    let labels = release.map(|r| &r.spec.placement.required_labels);
    let requirements = Requirements {
        labels,
        artifact: release.and_then(|r| r.artifact.as_ref()),
        ..Requirements::CONTAINER
    };
    if let Err(reason) = requirements.check(node, Purpose::Start) {
        Some(reason.describe())
    } else if let Some(free) = node.facts.free_disk.filter(|free| *free < needed_bytes) {
        Some(format!("has {} free and needs {}", text::bytes(free), text::bytes(needed_bytes)))
    } else {
        let lacks_memory =
            capacity::check(state, &[node], Some(environment), (&release?.spec, &environment.scale));
        lacks_memory.err().map(|_| "has too little memory".to_owned())
    }
}

//! What follows from the records of volumes: their rules, who works on a task, and what users are told.

pub mod adoptable;
pub mod key;
pub mod prepare;

use crate::model::{
    BackupPlace, BackupRules, ClusterState, CronSchedule, DAY, Environment, EnvironmentId, Instance, Millis,
    Node, NodeId, NodeStatus, Phase, TaskFailure, TaskKind, TaskStage, Volume, VolumeBackup, VolumeSet,
    VolumeTask,
};
use crate::{backups, recovery, text};

/// How long a request waits at the edge while its application's volumes have a task.
pub const MAX_REQUEST_WAIT: Millis = 90_000;
/// Estimated downtime of a volume move if no data has changed since the first copy pass. Changed data adds to
/// the downtime at the rate `MOVE_BYTES_PER_MS`. See docs/reference/volumes.md.
const MIN_MOVE_PAUSE: Millis = 6_000;
const MOVE_BYTES_PER_MS: u64 = 30_000;
/// Delay before a new volume's first backup, so that the application has time to write its initial data.
const FIRST_BACKUP_DELAY: Millis = 15 * 60_000;

#[must_use]
pub fn task(state: &ClusterState, environment: EnvironmentId) -> Option<&VolumeTask> {
    state.volumes.get(&environment)?.task.as_ref()
}

pub fn tasks(state: &ClusterState) -> impl Iterator<Item = (&VolumeSet, &VolumeTask)> {
    state.volumes.in_group(()).filter_map(|set| Some((set, set.task.as_ref()?)))
}

/// Whether nothing may run in an environment, because its volumes are being replaced.
#[must_use]
pub fn is_held(state: &ClusterState, environment: EnvironmentId) -> bool {
    task(state, environment).is_some_and(VolumeTask::holds_instances)
}

/// Whether requests should wait longer than usual for an instance.
pub(crate) fn may_pause(state: &ClusterState, environment: EnvironmentId) -> bool {
    state.volumes.get(&environment).is_some_and(|set| set.task.is_some() || set.is_restarting)
}

/// Whether an instance mounts volumes.
pub(crate) fn has_mounts(state: &ClusterState, instance: &Instance) -> bool {
    state.releases.get(&instance.release).is_some_and(|release| !release.spec.volumes.is_empty())
}

/// Returns the node that has the current volumes.
#[must_use]
pub fn node_of(state: &ClusterState, set: &VolumeSet) -> Option<NodeId> {
    state.environments.get(&set.id)?.volume_node
}

/// Returns the node that works on the task's stage. While the cluster stops or starts instances, the target enforces
/// the time limit.
#[must_use]
pub fn worker(state: &ClusterState, set: &VolumeSet, task: &VolumeTask) -> Option<NodeId> {
    match task.stage {
        TaskStage::Saving | TaskStage::SavingChanges => node_of(state, set),
        TaskStage::Loading
        | TaskStage::Waiting
        | TaskStage::Stopping
        | TaskStage::LoadingChanges
        | TaskStage::Starting => Some(task.target),
    }
}

/// Whether volumes must leave a node. They stay during a reboot.
#[must_use]
pub fn is_evacuated(node: &Node) -> bool {
    node.draining && node.rebooting.is_none() && node.status == NodeStatus::Up
}

#[must_use]
pub fn is_up(state: &ClusterState, node: NodeId) -> bool {
    state.nodes.get(&node).is_some_and(|node| node.status == NodeStatus::Up)
}

/// Returns the `[backup]` rules of the live release.
#[must_use]
pub fn rules(state: &ClusterState, set: &VolumeSet) -> BackupRules {
    let spec = state.environments.get(&set.id).and_then(|e| state.live_release(e)).map(|r| &r.spec);
    let default_rules = || BackupRules { enabled: !set.is_adopted, ..BackupRules::default() };
    let mut rules = spec.and_then(|spec| spec.backup.clone()).unwrap_or_else(default_rules);
    if rules.to.is_none() && backups::is_application(state, set) {
        rules.to = backups::default_destination(state).cloned();
    }
    rules.enabled &=
        !set.preview && !recovery::is_rehearsal(state) && spec.is_some_and(|spec| !spec.volumes.is_empty());
    rules
}

/// Returns the schedule of the backups, or `None` if they are off. The default differs between environments.
#[must_use]
pub fn schedule(state: &ClusterState, set: &VolumeSet) -> Option<CronSchedule> {
    let rules = rules(state, set);
    let nightly = || CronSchedule {
        expression: format!("{} 3 * * *", set.id.0 % 60 * 7 % 60),
        timezone: "UTC".to_owned(),
    };
    rules.enabled.then(|| rules.schedule.unwrap_or_else(nightly))
}

/// Whether a backup is due at once: the last one was lost with its node, or is on a node that has received the volumes
/// or is leaving. A user can decline it by cancelling.
#[must_use]
pub fn is_backup_urgent(state: &ClusterState, set: &VolumeSet) -> bool {
    let Some(node) = node_of(state, set).filter(|_| !was_cancelled(set)) else { return false };
    let last_task = set.history.iter().find(|task| task.kind == TaskKind::Backup && task.failure.is_none());
    let newest = set.backups.first();
    if last_task.is_some_and(|task| task.snapshot.as_ref() != newest.map(|backup| &backup.snapshot)) {
        return true;
    }
    let Some(VolumeBackup { place: BackupPlace::Node(holder), .. }) = newest else { return false };
    let is_unsafe = *holder == node || state.nodes.get(holder).is_none_or(is_evacuated);
    is_unsafe && prepare::backup_node(state, set, node) != *holder
}

/// Returns when the volumes' first backup is due, independently of the regular schedule. Returns `None` if
/// the backup location already has a backup of these volumes, or if their last task was cancelled.
#[must_use]
pub fn first_backup_at(state: &ClusterState, set: &VolumeSet) -> Option<Millis> {
    // Count from the earliest release with volumes, so that further deployments do not postpone the backup.
    let deployed = state.deployments_of(set.id).filter(|d| d.took_effect() || d.phase == Phase::Watching);
    let releases = deployed.filter_map(|d| state.releases.get(&d.to)).filter(|r| !r.spec.volumes.is_empty());
    let has_backup = match rules(state, set).to {
        Some(name) => set.backups.iter().any(|backup| backups::is_stored_in(state, backup, &name)),
        None => !set.backups.is_empty(),
    };
    let releases = (!has_backup && !was_cancelled(set)).then_some(releases)?;
    releases.map(|release| release.created_at.saturating_add(FIRST_BACKUP_DELAY)).min()
}

/// Returns the node that gets a scheduled backup instead of the default destination, so that the volumes still
/// have a backup a day while that destination keeps failing. Every other retry still goes to the destination.
pub(crate) fn fallback_node(state: &ClusterState, set: &VolumeSet, wall_now: Millis) -> Option<NodeId> {
    let live = state.live_release(state.environments.get(&set.id)?)?;
    let has_chosen = live.spec.backup.as_ref().is_some_and(|rules| rules.to.is_some());
    let is_failing = set.backup_failures.as_ref().is_some_and(|series| series.count.is_multiple_of(2));
    let is_stale = set.backups.first().is_none_or(|b| wall_now.saturating_sub(b.snapshot.taken_at) >= DAY);
    let own_node = node_of(state, set).filter(|_| !has_chosen && is_failing && is_stale)?;
    Some(prepare::backup_node(state, set, own_node))
}

fn was_cancelled(set: &VolumeSet) -> bool {
    set.history.first().is_some_and(|task| task.failure == Some(TaskFailure::Cancelled))
}

/// Whether a backup should not pause the application yet, because that would count against a new release.
#[must_use]
pub fn is_release_analyzed(state: &ClusterState, environment: EnvironmentId) -> bool {
    let deployment = state.active_deployment(environment);
    deployment.is_some_and(|d| matches!(d.phase, Phase::Stepping | Phase::Watching | Phase::Reverting))
}

#[must_use]
pub fn is_available(state: &ClusterState, place: &BackupPlace) -> bool {
    match place {
        BackupPlace::Node(node) => is_up(state, *node),
        BackupPlace::Destination(name) => state.backup_destinations.contains_key(name),
    }
}

#[must_use]
pub fn place_name(state: &ClusterState, place: &BackupPlace) -> String {
    match place {
        BackupPlace::Node(node) => format!("node {}", state.node_name(*node)),
        BackupPlace::Destination(name) => name.clone(),
    }
}

/// Whether a release that runs, or is being deployed, mounts the volume.
#[must_use]
pub fn is_in_use(state: &ClusterState, set: &VolumeSet, volume: &Volume) -> bool {
    let Some(environment) = state.environments.get(&set.id).filter(|_| volume.generation == set.generation)
    else {
        return false;
    };
    let running = state.instances_in(set.id).map(|i| i.release);
    let mut releases =
        running.chain(environment.current).chain(state.open_deployments_of(set.id).map(|d| d.to));
    releases.any(|id| state.releases.get(&id).is_some_and(|r| r.spec.volumes.contains_key(&volume.name)))
}

/// Says how long a move stops the application.
#[must_use]
pub fn describe_move_pause(set: &VolumeSet) -> String {
    let longest = MIN_MOVE_PAUSE.saturating_add(set.bytes() / MOVE_BYTES_PER_MS);
    let [min, max, wait] =
        [MIN_MOVE_PAUSE, longest, MAX_REQUEST_WAIT].map(|ms| text::duration(ms / 1_000 * 1_000));
    let range =
        if min == max { min } else { format!("{min} (up to {max} if all its data changes meanwhile)") };
    format!(
        "the application pauses for about {range}, plus its time to stop and start; requests wait for up to {wait}"
    )
}

#[must_use]
pub fn describe_stage(state: &ClusterState, set: &VolumeSet, task: &VolumeTask) -> String {
    let target = state.node_name(task.target);
    let place = place_name(state, &task.place);
    match task.stage {
        TaskStage::Saving if task.kind == TaskKind::Move => format!("copying the volumes to {target}"),
        TaskStage::Saving if is_release_analyzed(state, set.id) && rules(state, set).pause => {
            format!("saving to {place}; the pause waits for the deployment to finish")
        }
        TaskStage::Saving => format!("saving to {place} and reading the backup back"),
        TaskStage::Loading => format!("filling new volumes on {target}"),
        TaskStage::Waiting => {
            format!("waiting for deployments and jobs to finish, and for the image to reach {target}")
        }
        TaskStage::Stopping => "stopping the application".to_owned(),
        TaskStage::SavingChanges => format!("copying the last changes to {target}"),
        TaskStage::LoadingChanges => format!("applying the last changes on {target}"),
        TaskStage::Starting => format!("starting the application on {target}"),
    }
}

/// Returns the [`risks`] to an environment's data, followed by the last error if its volume backups are
/// failing.
#[must_use]
pub fn warnings(state: &ClusterState, environment: &Environment) -> Vec<String> {
    let set = state.volumes.get(&environment.id).filter(|set| rules(state, set).enabled);
    let failure = set.and_then(|set| set.backup_failures.as_ref()).map(|failures| {
        format!("the backup of its volumes fails: {}", failures.last.describe(&|id| state.node_name(id)))
    });
    risks(state, environment).into_iter().chain(failure).collect()
}

/// Returns warnings about risks to an environment's data. Backup faults are reported by [`backups::status`]
/// instead.
#[must_use]
pub fn risks(state: &ClusterState, environment: &Environment) -> Vec<String> {
    let Some(set) = state.volumes.get(&environment.id) else { return Vec::new() };
    let flags = crate::text::flags(&set.project, &set.environment);
    let describe_missing = |volume: &Volume| {
        format!(
            "the volume {} is missing on {}; see `temps volumes list {flags}`",
            volume.name,
            state.node_name(volume.node)
        )
    };
    let mut warnings: Vec<_> =
        set.current().filter(|volume| volume.is_missing).map(describe_missing).collect();
    let is_working = rules(state, set).enabled && set.backup_failures.is_none();
    let is_on_own_node =
        set.backups.first().map(|b| &b.place) == environment.volume_node.map(BackupPlace::Node).as_ref();
    if is_working && is_on_own_node && !set.backups.is_empty() && !is_backup_urgent(state, set) {
        warnings.push("its volumes are backed up on their own machine only. See `temps backups`".to_owned());
    }
    warnings
}

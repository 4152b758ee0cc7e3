//! Begins, advances and ends backups, restores and moves.
//!
//! A restore or move fills the volumes of a new generation. One log entry makes those the current ones, while no
//! instance runs. Any failure before that entry leaves the application with the volumes that it had.

use std::collections::BTreeSet;

use super::super::{ApplyContext, ApplyResult, done, unchanged};
use crate::backoff;
use crate::command::{Outcome, Rejection, Resource, TaskRequest};
use crate::model::{
    Adoption, BackupPlace, DAY, Deletion, DesiredState, EnvironmentId, EnvironmentStatus, EventKind,
    FailureSeries, FinishedTask, Index, Instance, KeptStatus, Millis, Node, NodeId, ObservedState, Snapshot,
    TaskFailure, TaskKind, TaskStage, Volume, VolumeBackup, VolumeSet, VolumeTask,
};
use crate::nodes::outage::is_serving;
use crate::sort;
use crate::volumes::{self, prepare};

const HISTORY_LENGTH: usize = 10;
/// Maximum number of volume generations in an environment. Each restore or move creates a generation, so this
/// limits the disk space that old ones can fill.
const MAX_GENERATIONS: usize = 10;
/// The delay of the first retry. It doubles with each failure.
const RETRY_DELAY: Millis = 30_000;
const MAX_RETRY_DELAY: Millis = 60 * 60_000;

pub(super) fn busy_error(task: &VolumeTask) -> Rejection {
    let kind = task.kind.as_str();
    Rejection::Conflict {
        reason: format!("a {kind} of the volumes is in progress; wait for it, or use `temps volumes cancel`"),
    }
}

impl ApplyContext<'_> {
    pub(super) fn request_task(&mut self, id: EnvironmentId, request: &TaskRequest) -> ApplyResult {
        self.check_can_begin(id, request.kind())?;
        self.begin_task(id, request, Some(self.actor.to_owned()))
            .map_err(|reason| Rejection::Conflict { reason })?;
        Ok(Outcome::Done(Resource::VolumeTask(self.index)))
    }

    pub(super) fn request_adoption(
        &mut self,
        id: EnvironmentId,
        (kind, task): (TaskKind, prepare::PreparedTask),
        adoption: Adoption,
    ) -> ApplyResult {
        self.check_can_begin(id, kind)?;
        self.insert_task(id, kind, task, Some(self.actor.to_owned()));
        if let Some(task) = self.task_mut(id) {
            task.adoption = Some(adoption);
        }
        Ok(Outcome::Done(Resource::VolumeTask(self.index)))
    }

    fn check_can_begin(&self, id: EnvironmentId, kind: TaskKind) -> Result<(), Rejection> {
        let Some(set) = self.state.volumes.get(&id) else { return Ok(()) };
        if let Some(task) = &set.task {
            return Err(busy_error(task));
        }
        let generations: BTreeSet<_> = set.volumes.iter().map(|volume| volume.generation).collect();
        if kind != TaskKind::Backup && generations.len() >= MAX_GENERATIONS {
            let reason = format!(
                "the volumes have {MAX_GENERATIONS} generations; delete old ones with `temps volumes rm`"
            );
            return Err(Rejection::Conflict { reason });
        }
        Ok(())
    }

    pub(super) fn begin_due_task(
        &mut self,
        id: EnvironmentId,
        after: Index,
        request: &TaskRequest,
        refusal: Option<&str>,
    ) -> ApplyResult {
        if !self.state.volumes.get(&id).is_some_and(|set| set.task.is_none() && set.last_task() == after) {
            return unchanged();
        }
        let Some(reason) = refusal else {
            return self.begin_task(id, request, None).map_or_else(|_| unchanged(), |()| done());
        };
        let task = FinishedTask {
            id: self.index,
            kind: request.kind(),
            requested_by: None,
            started_at: self.wall_time,
            ended_at: self.wall_time,
            target: None,
            snapshot: None,
            adoption: None,
            failure: Some(TaskFailure::Reported(reason.to_owned())),
        };
        self.record_finished(id, task);
        done()
    }

    pub(in crate::apply) fn begin_task(
        &mut self,
        id: EnvironmentId,
        request: &TaskRequest,
        requested_by: Option<String>,
    ) -> Result<(), String> {
        let Some(set) = self.state.volumes.get(&id) else { return Ok(()) };
        let mut task = prepare::prepare(self.state, set, request)?;
        if self.format.protects_by_default()
            && requested_by.is_none()
            && request.kind() == TaskKind::Backup
            && let Some(node) = volumes::fallback_node(self.state, set, self.wall_time)
        {
            task.place = BackupPlace::Node(node);
        }
        self.insert_task(id, request.kind(), task, requested_by);
        Ok(())
    }

    fn insert_task(
        &mut self,
        id: EnvironmentId,
        kind: TaskKind,
        task: prepare::PreparedTask,
        requested_by: Option<String>,
    ) {
        let prepare::PreparedTask { stage, target, place, snapshot } = task;
        let task = VolumeTask {
            id: self.index,
            kind,
            stage,
            requested_by,
            started_at: self.wall_time,
            target,
            place,
            snapshot,
            adoption: None,
        };
        if let Some(set) = self.state.volumes.get_mut(&id) {
            if let (TaskKind::Backup, BackupPlace::Node(node)) = (kind, &task.place) {
                set.deletions.remove(&(*node, Deletion::Backups));
            }
            set.task = Some(task);
        }
    }

    pub(super) fn cancel_task(&mut self, id: EnvironmentId) -> ApplyResult {
        match volumes::task(self.state, id).map(|task| task.stage) {
            None => unchanged(),
            Some(TaskStage::Starting) => Err(Rejection::Conflict {
                reason: "it is too late: the application already has its new volumes".to_owned(),
            }),
            Some(_) => {
                self.end_task(id, Some(TaskFailure::Cancelled));
                done()
            }
        }
    }

    pub(super) fn finish_stage(
        &mut self,
        id: EnvironmentId,
        position: (Index, TaskStage),
        result: Result<&[Snapshot], &String>,
    ) -> ApplyResult {
        let Some(task) = self.task_mut(id).filter(|task| (task.id, task.stage) == position) else {
            return unchanged();
        };
        let snapshots = match result {
            Ok(snapshots) => snapshots,
            Err(reason) => {
                self.end_task(id, Some(TaskFailure::Reported(reason.clone())));
                return done();
            }
        };
        let Some(snapshot) = snapshots.first() else { return unchanged() };
        task.stage = match task.stage {
            TaskStage::Waiting | TaskStage::Stopping | TaskStage::Starting => return unchanged(),
            TaskStage::Saving => TaskStage::Loading,
            TaskStage::Loading => TaskStage::Waiting,
            TaskStage::SavingChanges | TaskStage::LoadingChanges => TaskStage::LoadingChanges,
        };
        task.snapshot = Some(snapshot.clone());
        if task.kind == TaskKind::Backup {
            let place = task.place.clone();
            self.record_backups(id, &place, snapshots);
            self.end_task(id, None);
        } else if position.1 == TaskStage::LoadingChanges {
            self.switch_volumes(id);
        } else if let (TaskKind::Restore, BackupPlace::Destination(_)) = (task.kind, &task.place) {
            let place = task.place.clone();
            self.record_unknown_backups(id, &place, snapshots);
        }
        done()
    }

    /// Advances an environment's volume task (a backup, restore or move) to its next stage, if that needs no
    /// work from a node. Returns `None` if the task cannot advance.
    pub(super) fn advance_task(&mut self, id: EnvironmentId) -> Option<()> {
        let state = &*self.state;
        let task = volumes::task(state, id)?;
        let environment = state.environments.get(&id);
        let source = environment.and_then(|e| state.nodes.get(&e.volume_node?));
        let is_drain_cancelled = task.kind == TaskKind::Move
            && task.requested_by.is_none()
            && task.stage < TaskStage::Stopping
            && source.is_some_and(|node| !node.draining);
        let environment = environment.filter(|e| !matches!(e.status, EnvironmentStatus::Removing { .. }));
        let Some(environment) = environment.filter(|_| !is_drain_cancelled) else {
            self.end_task(id, Some(TaskFailure::Cancelled));
            return None;
        };
        if let Some(node) = self.task_nodes(id).into_iter().find(|node| !volumes::is_up(state, *node)) {
            self.end_task(id, Some(TaskFailure::NodeLost(node)));
            return None;
        }
        if task.holds_instances()
            && state.nodes.get(&task.target).is_some_and(|node| node.facts.problem.is_some())
        {
            self.end_task(id, Some(TaskFailure::NodeDegraded(task.target)));
            return None;
        }
        let instances = || state.instances_in(id).filter(|i| volumes::has_mounts(state, i));
        let image = state.release(environment.current).and_then(|release| release.artifact.as_ref());
        let has_image = |node: &Node| image.is_some_and(|image| node.artifacts.contains(&image.digest));
        let can_start = environment.status.is_active() && state.up_nodes().any(has_image);
        match task.stage {
            TaskStage::Saving | TaskStage::Loading | TaskStage::SavingChanges | TaskStage::LoadingChanges => {
                return None;
            }
            TaskStage::Waiting => {
                let is_busy = state.active_deployment(id).is_some()
                    || instances().any(|i| i.is_one_off() && i.is_active());
                if is_busy || can_start && !state.nodes.get(&task.target).is_some_and(has_image) {
                    return None;
                }
                self.task_mut(id)?.stage = TaskStage::Stopping;
            }
            TaskStage::Stopping if task.kind == TaskKind::Move => {
                if instances().any(|i| i.observed < ObservedState::Exited) {
                    return None;
                }
                self.task_mut(id)?.stage = TaskStage::SavingChanges;
            }
            // What still runs on a broken node can write only to the old volumes.
            TaskStage::Stopping => {
                let is_broken = source.is_some_and(|node| node.facts.problem.is_some());
                let is_running = |i: &Instance| i.observed < ObservedState::Exited && !i.lost;
                if instances().any(|i| is_running(i) && !(is_broken && i.desired == DesiredState::Stop)) {
                    return None;
                }
                self.switch_volumes(id);
            }
            TaskStage::Starting => {
                let lacks_volume = state.volumes.get(&id)?.current().any(|volume| volume.is_missing);
                if can_start && !lacks_volume && !is_serving(state, environment) {
                    return None;
                }
                self.end_task(id, None);
            }
        }
        Some(())
    }

    pub(super) fn finish_restart(&mut self, id: EnvironmentId) {
        let state = &*self.state;
        let is_over = || {
            state.notifications.outages.contains_key(&id)
                || state.environments.get(&id).is_none_or(|e| is_serving(state, e))
        };
        if state.volumes.get(&id).is_some_and(|set| set.is_restarting && is_over())
            && let Some(set) = self.state.volumes.get_mut(&id)
        {
            set.is_restarting = false;
        }
    }

    /// Returns the nodes without which the task cannot finish.
    pub(super) fn task_nodes(&self, id: EnvironmentId) -> Vec<NodeId> {
        let Some(task) = volumes::task(self.state, id) else { return Vec::new() };
        let mut nodes = vec![task.target];
        if let (BackupPlace::Node(node), true) = (&task.place, task.stage <= TaskStage::Loading) {
            nodes.push(*node);
        }
        if task.kind == TaskKind::Move && task.stage < TaskStage::LoadingChanges {
            nodes.extend(self.state.environments.get(&id).and_then(|e| e.volume_node.or(e.volumes_lost)));
        }
        nodes
    }

    /// Makes the task's volumes the current ones.
    fn switch_volumes(&mut self, id: EnvironmentId) {
        let Some(mut set) = self.state.volumes.get(&id).cloned() else { return };
        let Some(task) = &mut set.task else { return };
        task.stage = TaskStage::Starting;
        let generation = task.id;
        let node = task.target;
        let mut names = task.snapshot.iter().flat_map(|s| s.volumes.clone()).collect::<Vec<_>>();
        if let Some(adoption) = &task.adoption {
            names.retain(|name| *name != adoption.name);
            names.push(adoption.name.clone());
            self.set_kept_status(adoption.kept, KeptStatus::Adopted);
        }
        // A lost volume that the backup lacks stays missing, and is not replaced by an empty one.
        let is_absent =
            |volume: &&Volume| !names.contains(&volume.name) && volumes::is_in_use(self.state, &set, volume);
        let absent_names: Vec<_> =
            set.current().filter(is_absent).map(|volume| volume.name.clone()).collect();
        set.volumes.retain(|volume| !volume.is_missing);
        for name in absent_names {
            set.volumes.push(Volume { is_missing: true, ..self.new_volume(&name, generation, node) });
            self.emit(None, Some(id), EventKind::VolumeMissing { volume: name, node });
        }
        set.volumes.extend(names.iter().map(|name| self.new_volume(name, generation, node)));
        set.generation = generation;
        let is_stopped_by_loss = std::mem::take(&mut set.is_stopped_by_loss);
        self.state.volumes.insert(id, set);
        self.prune_volume_set(id);
        // A node removes instances that are not assigned to it, as soon as it can.
        let instances = self.state.instances_in(id).filter(|i| volumes::has_mounts(self.state, i));
        for instance in instances.map(|i| i.id).collect::<Vec<_>>() {
            if let Some(instance) = self.state.instances.get_mut(&instance) {
                instance.desired = DesiredState::Gone;
            }
        }
        if let Some(environment) = self.state.environments.get_mut(&id) {
            (environment.volume_node, environment.volumes_lost) = (Some(node), None);
        }
        self.reset_backoff(id);
        if is_stopped_by_loss {
            self.set_status(id, EnvironmentStatus::Active);
            self.emit(None, Some(id), EventKind::Started { actor: "the restore".to_owned() });
        }
    }

    fn record_backups(&mut self, id: EnvironmentId, place: &BackupPlace, snapshots: &[Snapshot]) {
        let Some(keep) = self.state.volumes.get(&id).map(|set| volumes::rules(self.state, set).keep) else {
            return;
        };
        // Keep the backups in a location that is no longer used until the newest of them is older than the
        // longest retention period.
        let now = self.wall_time;
        let retention = u64::from(keep.daily.max(keep.weekly * 7).max(keep.monthly.max(1) * 31)) * DAY;
        let Some(set) = self.state.volumes.get_mut(&id) else { return };
        let new_backups = snapshots
            .iter()
            .map(|snapshot| VolumeBackup { snapshot: snapshot.clone(), place: place.clone() });
        let former_backups = std::mem::replace(&mut set.backups, new_backups.collect());
        let is_recent = |backup: &VolumeBackup| now.saturating_sub(backup.snapshot.taken_at) < retention;
        for backup in former_backups.iter().filter(|backup| backup.place != *place) {
            if former_backups.iter().any(|other| other.place == backup.place && is_recent(other)) {
                set.backups.push(backup.clone());
            } else if let BackupPlace::Node(node) = backup.place {
                set.deletions.insert((node, Deletion::Backups));
            }
        }
        let earlier = set.backups.get_mut(1..).unwrap_or_default();
        sort::by_key(earlier, |backup| std::cmp::Reverse(backup.snapshot.taken_at));
    }

    pub(super) fn record_pruned(&mut self, id: EnvironmentId, task: Index, kept: &[Snapshot]) -> ApplyResult {
        let task = volumes::task(self.state, id).filter(|t| t.id == task && t.kind == TaskKind::Backup);
        let Some(place) = task.filter(|_| !kept.is_empty()).map(|task| task.place.clone()) else {
            return unchanged();
        };
        if let Some(set) = self.state.volumes.get_mut(&id) {
            replace_backups(set, &place, kept);
        }
        done()
    }

    /// Records the volume backups that a restore found in the repository, but that the cluster state does not
    /// list. This happens after a cluster recovery, for volume backups that are newer than the recovered
    /// state.
    fn record_unknown_backups(&mut self, id: EnvironmentId, place: &BackupPlace, snapshots: &[Snapshot]) {
        let Some(set) = self.state.volumes.get_mut(&id).filter(|_| self.format.records_found_backups())
        else {
            return;
        };
        let known: BTreeSet<_> = set.backups.iter().map(|backup| &backup.snapshot.id).collect();
        if snapshots.iter().all(|snapshot| known.contains(&snapshot.id)) {
            return;
        }
        replace_backups(set, place, snapshots);
    }

    pub(in crate::apply) fn end_task(&mut self, id: EnvironmentId, failure: Option<TaskFailure>) {
        let has_destination =
            self.state.volumes.get(&id).is_some_and(|set| volumes::rules(self.state, set).to.is_some());
        let Some(set) = self.state.volumes.get_mut(&id) else { return };
        let Some(task) = set.task.take() else { return };
        // A backup that fell back to a node does not end the failures of the destination.
        let is_fallback = has_destination && matches!(task.place, BackupPlace::Node(_));
        let open_failures = (set.backup_failures.clone())
            .filter(|_| is_fallback && failure.is_none() && self.format.protects_by_default());
        set.is_restarting |= task.holds_instances();
        if task.kind != TaskKind::Backup && task.id != set.generation {
            set.deletions.insert((task.target, Deletion::Generation(task.id)));
        }
        let VolumeTask { id: task_id, kind, requested_by, started_at, target, snapshot, adoption, .. } = task;
        let ended_at = self.wall_time;
        let target = Some(target);
        self.record_finished(
            id,
            FinishedTask {
                id: task_id,
                kind,
                requested_by,
                started_at,
                ended_at,
                target,
                snapshot,
                failure,
                adoption,
            },
        );
        if let Some(set) = self.state.volumes.get_mut(&id).filter(|_| open_failures.is_some()) {
            set.backup_failures = open_failures;
        }
        self.prune_volume_set(id);
    }

    fn record_finished(&mut self, id: EnvironmentId, task: FinishedTask) {
        let now = self.state.clock;
        let Some(set) = self.state.volumes.get_mut(&id) else { return };
        let event = match (update_failures(set, &task, now), &task.failure, task.target) {
            (true, Some(failure), _) => {
                Some(EventKind::VolumeTaskFailed { task: task.kind, failure: failure.clone() })
            }
            (_, None, Some(node)) if task.kind != TaskKind::Backup => {
                Some(EventKind::VolumesReplaced { task: task.kind, node })
            }
            _ => None,
        };
        if task.kind == TaskKind::Backup {
            set.handled_until = task.ended_at;
        }
        set.history.insert(0, task);
        set.history.truncate(HISTORY_LENGTH);
        if let Some(event) = event.filter(|_| self.state.environments.contains_key(&id)) {
            self.emit(None, Some(id), event);
        }
    }

    fn task_mut(&mut self, id: EnvironmentId) -> Option<&mut VolumeTask> {
        self.state.volumes.get_mut(&id)?.task.as_mut()
    }
}

fn replace_backups(set: &mut VolumeSet, place: &BackupPlace, snapshots: &[Snapshot]) {
    set.backups.retain(|backup| backup.place != *place);
    set.backups
        .extend(snapshots.iter().cloned().map(|snapshot| VolumeBackup { snapshot, place: place.clone() }));
    sort::by_key(&mut set.backups, |backup| std::cmp::Reverse(backup.snapshot.taken_at));
}

/// Schedules the retry of a failed task. Returns whether to report the failure: a repeated one is reported daily.
fn update_failures(set: &mut VolumeSet, task: &FinishedTask, now: Millis) -> bool {
    let is_cancelled = task.failure == Some(TaskFailure::Cancelled);
    let series = match task.kind {
        TaskKind::Backup if is_cancelled => return false,
        TaskKind::Backup => &mut set.backup_failures,
        TaskKind::Move if task.adoption.is_some() => return !is_cancelled,
        TaskKind::Move => &mut set.move_failures,
        TaskKind::Restore => return !is_cancelled,
    };
    let previous = series.take();
    let Some(failure) = &task.failure else { return false };
    let count = previous.as_ref().map_or(1, |series| series.count.saturating_add(1));
    let is_known = |series: &FailureSeries| {
        series.last.kind() == failure.kind() && now < series.reported_at.saturating_add(DAY)
    };
    let reported_at = previous.filter(is_known).map(|series| series.reported_at);
    let retry_at = now.saturating_add(backoff::delay(RETRY_DELAY, MAX_RETRY_DELAY, count - 1));
    *series = Some(FailureSeries {
        count,
        last: failure.clone(),
        retry_at,
        reported_at: reported_at.unwrap_or(now),
    });
    reported_at.is_none() && !is_cancelled
}

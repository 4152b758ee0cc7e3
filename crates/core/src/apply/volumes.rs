//! Keeps the records of volumes: creates them, records what nodes find, and deletes volumes on request.

mod adoption;
mod kept;
mod key;
mod tasks;

use std::collections::BTreeMap;

use super::{ApplyContext, ApplyResult, done, not_found, unchanged};
use crate::command::{Rejection, VolumeCommand};
use crate::model::{
    BackupPlace, Deletion, EnvironmentId, EventKind, Index, KeptStatus, NodeId, TaskFailure, Volume,
    VolumeId, VolumeSet,
};
use crate::volumes;
use crate::volumes::adoptable::{self, Adoptable};

impl ApplyContext<'_> {
    pub(super) fn apply_volumes(&mut self, command: &VolumeCommand) -> ApplyResult {
        match command {
            VolumeCommand::Request { project, environment, request } => {
                let id = self.require_volumes(project, environment)?;
                self.request_task(id, request)
            }
            VolumeCommand::Cancel { project, environment } => {
                let id = self.require_volumes(project, environment)?;
                self.cancel_task(id)
            }
            VolumeCommand::Adopt { project, environment, volume, name } => {
                self.adopt_volume((project, environment.as_deref()), *volume, name.as_ref())
            }
            VolumeCommand::Report { node, report } => self.record_data(*node, report),
            VolumeCommand::Remove { project, volume } => self.remove_volume(project, *volume),
            VolumeCommand::ShowKey => done(),
            VolumeCommand::RotateKey => self.rotate_volume_key(),
            VolumeCommand::KeyApplied { key, place, failure } => {
                self.record_applied_key(*key, place, failure.as_ref())
            }
            VolumeCommand::KeyFound { key } => self.raise_volume_key(*key),
            VolumeCommand::Due { environment, after, request, refusal } => {
                self.begin_due_task(*environment, *after, request, refusal.as_deref())
            }
            VolumeCommand::Finished { environment, task, stage, result } => {
                self.finish_stage(*environment, (*task, *stage), result.as_deref())
            }
            VolumeCommand::Pruned { environment, task, kept } => {
                self.record_pruned(*environment, *task, kept)
            }
            VolumeCommand::Found { environment, node, generation, volumes } => {
                self.record_found(*environment, *node, *generation, volumes)
            }
            VolumeCommand::Deleted { environment, node, deletion } => {
                let set = self.state.volumes.get_mut(environment);
                let is_listed = set.is_some_and(|set| set.deletions.remove(&(*node, deletion.clone())));
                self.prune_volume_set(*environment);
                if is_listed { done() } else { unchanged() }
            }
        }
    }

    fn require_volumes(&self, project: &str, environment: &str) -> Result<EnvironmentId, Rejection> {
        let id = self.require_environment(project, environment)?.id;
        let set = self.state.volumes.get(&id).map(|set| set.id);
        set.ok_or_else(|| not_found(format!("volume in {project} ({environment})")))
    }

    /// Runs after every change.
    pub(super) fn update_volumes(&mut self) {
        if !self.format.has_volume_records() {
            return;
        }
        for id in self.state.changed_environments() {
            self.ensure_volume_set(id, false);
        }
        for id in self.state.volumes.ids_in_group(()).collect::<Vec<_>>() {
            while self.advance_task(id).is_some() {}
            self.finish_restart(id);
        }
    }

    pub(crate) fn ensure_volume_set(&mut self, id: EnvironmentId, is_adopted: bool) {
        let environment = self.state.environments.get(&id).filter(|e| e.volume_node.is_some());
        let Some(environment) = environment.filter(|_| !self.state.volumes.contains_key(&id)) else { return };
        let set = VolumeSet {
            id,
            project: self.state.project_of_environment(id).unwrap_or_default().to_owned(),
            environment: environment.name.clone(),
            preview: environment.preview.is_some(),
            handled_until: self.wall_time,
            is_adopted,
            ..VolumeSet::default()
        };
        self.state.volumes.insert(id, set);
    }

    fn record_found(
        &mut self,
        id: EnvironmentId,
        node: NodeId,
        generation: Index,
        found: &BTreeMap<String, Option<u64>>,
    ) -> ApplyResult {
        let is_current = |set: &&VolumeSet| {
            set.generation == generation && volumes::node_of(self.state, set) == Some(node)
        };
        let Some(mut set) = self.state.volumes.get(&id).filter(is_current).cloned() else {
            return unchanged();
        };
        let mut missing_names = Vec::new();
        for volume in set.volumes.iter_mut().filter(|volume| volume.generation == generation) {
            let bytes = found.get(&volume.name);
            if bytes.is_none() && !volume.is_missing {
                missing_names.push(volume.name.clone());
            }
            (volume.is_missing, volume.bytes) = (bytes.is_none(), bytes.copied().flatten().or(volume.bytes));
        }
        for (name, bytes) in found {
            if set.removed_names().all(|removed| removed != name)
                && set.current().all(|volume| volume.name != *name)
            {
                set.volumes.push(Volume { bytes: *bytes, ..self.new_volume(name, generation, node) });
            }
        }
        if self.state.volumes.get(&id) == Some(&set) {
            return unchanged();
        }
        self.state.volumes.insert(id, set);
        for volume in missing_names {
            self.emit(None, Some(id), EventKind::VolumeMissing { volume, node });
        }
        done()
    }

    fn new_volume(&mut self, name: &str, generation: Index, node: NodeId) -> Volume {
        self.state.last_ids.volume += 1;
        let id = VolumeId(self.state.last_ids.volume);
        Volume { id, name: name.to_owned(), generation, node, bytes: None, is_missing: false }
    }

    fn remove_volume(&mut self, project: &str, id: VolumeId) -> ApplyResult {
        let found = Adoptable::find(self.state, id).filter(|found| found.project() == project);
        let found = found.ok_or_else(|| not_found(format!("volume {id} in project {project:?}")))?;
        if adoptable::is_being_adopted(self.state, id) {
            let reason = format!("{id} is being adopted; wait for that, or use `temps volumes cancel`");
            return Err(Rejection::Conflict { reason });
        }
        let Adoptable::Volume(set, volume) = found else {
            self.set_kept_status(id, KeptStatus::Removed);
            return done();
        };
        let volume = volume.clone();
        if let Some(reader) = self.state.databases.values().find(|d| d.borrowed_volumes() == Some(set.id)) {
            let reason = format!("{} is being restored from {id}; wait for it, or remove it", reader.name);
            return Err(Rejection::Conflict { reason });
        }
        if volumes::is_in_use(self.state, set, &volume) {
            let reason = format!(
                "the application uses {id} ({}); remove it from [volumes] and deploy first",
                volume.name
            );
            return Err(Rejection::Conflict { reason });
        }
        if let Some(task) = set.task.as_ref().filter(|_| volume.generation == set.generation) {
            return Err(tasks::busy_error(task));
        }
        let environment = set.id;
        let is_removed = !self.state.environments.contains_key(&set.id);
        let Some(set) = self.state.volumes.get_mut(&environment) else { return unchanged() };
        set.volumes.retain(|volume| volume.id != id);
        set.deletions
            .insert((volume.node, Deletion::Volume { name: volume.name, generation: volume.generation }));
        if is_removed && set.volumes.is_empty() {
            for backup in std::mem::take(&mut set.backups) {
                if let BackupPlace::Node(node) = backup.place {
                    set.deletions.insert((node, Deletion::Backups));
                }
            }
        }
        self.prune_volume_set(environment);
        done()
    }

    /// Drops what refers to removed nodes, and the record of a removed environment that has nothing left. A current
    /// volume on a removed node stays listed as lost.
    pub(super) fn prune_volume_set(&mut self, id: EnvironmentId) {
        let nodes = &self.state.nodes;
        let is_removed = !self.state.environments.contains_key(&id);
        let Some(set) = self.state.volumes.get_mut(&id) else { return };
        let generation = set.generation;
        set.volumes.retain(|volume| volume.generation == generation || nodes.contains_key(&volume.node));
        set.deletions.retain(|(node, _)| nodes.contains_key(node));
        set.backups
            .retain(|backup| !matches!(&backup.place, BackupPlace::Node(node) if !nodes.contains_key(node)));
        if is_removed && (set.preview || set.volumes.is_empty() && set.deletions.is_empty()) {
            self.state.volumes.remove(&id);
        }
    }

    /// Ends the tasks that need a removed node, and drops what it stored.
    pub(super) fn forget_volumes_on(&mut self, node: NodeId) {
        self.state.kept_volumes.retain(|_, kept| kept.node != node);
        for id in self.state.volumes.keys().copied().collect::<Vec<_>>() {
            if self.task_nodes(id).contains(&node) {
                self.end_task(id, Some(TaskFailure::NodeLost(node)));
            }
            self.prune_volume_set(id);
        }
    }

    /// Gives up the volumes that are missing or lost, so that empty ones are created. Returns whether there were any.
    pub(super) fn give_up_lost_volumes(&mut self, id: EnvironmentId) -> bool {
        let nodes = &self.state.nodes;
        let is_lost = |volume: &Volume| volume.is_missing || !nodes.contains_key(&volume.node);
        if !self.state.volumes.get(&id).is_some_and(|set| set.volumes.iter().any(is_lost)) {
            return false;
        }
        if let Some(set) = self.state.volumes.get_mut(&id) {
            set.volumes.retain(|volume| !is_lost(volume));
            set.is_stopped_by_loss = false;
        }
        true
    }
}

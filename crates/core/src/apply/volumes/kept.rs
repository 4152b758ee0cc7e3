//! Records nodes' reports about data outside the current volumes, such as kept volumes. A kept volume holds
//! the data of a removed container. Also handles requests to remove a kept volume or to adopt it (copy its
//! data into an application's volume).

use super::super::{ApplyContext, ApplyResult, done, not_found, unchanged};
use crate::command::{DataReport, Rejection};
use crate::container_data::{self, MAX_UNSAVED_PATHS, printable_path, warnings};
use crate::model::{
    Adoption, DataEvent, DeploymentId, EnvironmentId, EventGroup, EventKind, InstanceId, KeptData,
    KeptStatus, KeptVolume, Millis, NodeId, Spec, UnsavedData, VolumeId,
};
use crate::volumes::prepare;

/// A kept volume that is deleted less than this long before its expiry does not count as deleted early. The
/// margin is needed because a node's reading of the cluster clock may be slightly ahead of the leader's.
const EXPIRY_MARGIN: Millis = 60_000;

impl ApplyContext<'_> {
    pub(super) fn record_data(&mut self, node: NodeId, report: &DataReport) -> ApplyResult {
        let change = match report {
            _ if !self.state.nodes.contains_key(&node) => None,
            DataReport::Unsaved { instance, places } => self.record_unsaved(node, *instance, places),
            DataReport::Kept(data) => self.record_kept(node, data),
            DataReport::Dropped(id) => self.record_dropped(node, *id),
            DataReport::Presence { environment, volume, is_missing } => {
                let set = self.state.volumes.get_mut(environment);
                let volume =
                    set.and_then(|set| set.volumes.iter_mut().find(|v| (v.id, v.node) == (*volume, node)));
                volume.map(|volume| volume.is_missing = *is_missing)
            }
        };
        change.map_or_else(unchanged, |()| done())
    }

    fn record_unsaved(&mut self, node: NodeId, id: InstanceId, places: &[UnsavedData]) -> Option<()> {
        let instance = self.state.instances.get_mut(&id).filter(|instance| instance.node == node)?;
        for place in places {
            let place = UnsavedData { path: printable_path(&place.path), kind: place.kind };
            if instance.unsaved.len() < MAX_UNSAVED_PATHS
                && instance.unsaved.iter().all(|known| known.path != place.path)
            {
                instance.unsaved.push(place);
            }
        }
        let environment = instance.environment;
        for deployment in self.state.open_deployments_of(environment).map(|d| d.id).collect::<Vec<_>>() {
            self.warn_about_unsaved_data(deployment);
        }
        Some(())
    }

    /// Adds warnings about data outside `[volumes]` to a deployment's timeline. Skips warnings that are
    /// already there.
    pub(in crate::apply) fn warn_about_unsaved_data(&mut self, id: DeploymentId) {
        let state = &*self.state;
        let Some(release) = state.release(state.deployments.get(&id).map(|d| d.to)) else { return };
        let to_event = |data: &UnsavedData| {
            let new_volume = container_data::volume_at(&release.spec, &data.path).cloned();
            EventKind::Data { change: Box::new(DataEvent::UnsavedData { data: data.clone(), new_volume }) }
        };
        let is_new =
            |kind: &EventKind| state.events.in_group(EventGroup::ByDeployment(id)).all(|e| e.kind != *kind);
        let environment = release.environment;
        let places = container_data::unsaved(state, environment, &release.spec);
        let live = state.environments.get(&environment).and_then(|e| state.live_release(e));
        let mounts = live
            .filter(|_| self.format.reports_unsaved_data())
            .into_iter()
            .flat_map(|live| &live.spec.volumes);
        let unmounted =
            mounts.filter(|(name, _)| !release.spec.volumes.contains_key(*name)).map(|(name, path)| {
                EventKind::Data {
                    change: Box::new(DataEvent::VolumeUnmounted { name: name.clone(), path: path.clone() }),
                }
            });
        for event in places.into_iter().map(to_event).chain(unmounted).filter(is_new).collect::<Vec<_>>() {
            self.emit(Some(id), Some(environment), event);
        }
    }

    fn record_kept(&mut self, node: NodeId, data: &KeptData) -> Option<()> {
        let known =
            container_data::kept_on(self.state, node).find(|kept| kept.data.engine_name == data.engine_name);
        if let Some(id) = known.map(|kept| kept.id) {
            self.state.kept_volumes.get_mut(&id)?.data = data.clone();
            return Some(());
        }
        self.state.last_ids.volume += 1;
        let id = VolumeId(self.state.last_ids.volume);
        self.state
            .kept_volumes
            .insert(id, KeptVolume { id, node, data: data.clone(), status: KeptStatus::Kept });
        let environment = data.environment_id.filter(|id| self.state.environments.contains_key(id));
        if let Some(environment) = environment.filter(|_| data.process.is_some()) {
            let path = data.source.path.clone();
            let event = match data.is_missing {
                true => DataEvent::DataNotKept { node, path },
                false => DataEvent::DataKept { volume: id, node, path },
            };
            self.emit_to_deployment(environment, EventKind::Data { change: Box::new(event) });
        }
        Some(())
    }

    /// Removes the record of a kept volume that its node has deleted. Emits a `DataNotKept` event if the
    /// volume had not expired yet, and was the node's last copy of a process's data from that path.
    fn record_dropped(&mut self, node: NodeId, id: VolumeId) -> Option<()> {
        let KeptVolume { data, status, .. } =
            self.state.kept_volumes.get(&id).filter(|kept| kept.node == node)?.clone();
        self.state.kept_volumes.remove(&id);
        let is_early = status == KeptStatus::Kept
            && !data.is_missing
            && data.expires_at > Some(self.state.clock + EXPIRY_MARGIN);
        let is_last = container_data::kept_on(self.state, node).all(|other| {
            (other.data.environment_id, &other.data.source) != (data.environment_id, &data.source)
        });
        let environment = data.environment_id.filter(|id| self.state.environments.contains_key(id));
        if is_early && is_last && environment.is_some() && data.process.is_some() {
            let change = Box::new(DataEvent::DataNotKept { node, path: data.source.path });
            self.emit(None, environment, EventKind::Data { change });
        }
        Some(())
    }

    pub(super) fn remove_kept(&mut self, project: &str, id: VolumeId) -> ApplyResult {
        if container_data::is_being_adopted(self.state, self.require_kept(project, id)?) {
            let reason = format!("{id} is being adopted; wait for that, or use `temps volumes cancel`");
            return Err(Rejection::Conflict { reason });
        }
        self.set_kept_status(id, KeptStatus::Removed);
        done()
    }

    pub(super) fn set_kept_status(&mut self, id: VolumeId, status: KeptStatus) {
        if let Some(kept) = self.state.kept_volumes.get_mut(&id) {
            kept.status = status;
        }
    }

    pub(super) fn adopt_kept(&mut self, project: &str, id: VolumeId, name: Option<&String>) -> ApplyResult {
        let conflict = |reason| Rejection::Conflict { reason };
        let kept = self.require_kept(project, id)?;
        let (environment, name) = self.adoption_target(kept, name).map_err(conflict)?;
        let set = self.state.volumes.get(&environment);
        let set = set.ok_or_else(|| {
            conflict("the application has not started with its volumes yet; start it first".to_owned())
        })?;
        let task = prepare::prepare_adoption(self.state, set, kept).map_err(conflict)?;
        self.request_adoption(environment, task, Adoption { kept: id, name })
    }

    fn require_kept(&self, project: &str, id: VolumeId) -> Result<&KeptVolume, Rejection> {
        let kept = self.state.kept_volumes.get(&id);
        kept.filter(|kept| kept.data.project == project && kept.status != KeptStatus::Removed)
            .ok_or_else(|| not_found(format!("kept volume {id} in project {project:?}")))
    }

    /// Returns the environment and the name of the volume that receives a kept volume's data. The environment
    /// must be the same one that wrote the data, not a later environment with the same name.
    fn adoption_target(
        &self,
        kept: &KeptVolume,
        name: Option<&String>,
    ) -> Result<(EnvironmentId, String), String> {
        let id = kept.id;
        let node = self.state.node_name(kept.node);
        if kept.data.is_missing {
            return Err(format!(
                "{id} is missing on {node}; `temps volumes list` shows the other kept volumes"
            ));
        }
        let Some(environment) = kept.data.environment_id.and_then(|id| self.state.environments.get(&id))
        else {
            return Err(format!(
                "the environment of {id} was removed; copy the files from the Docker volume {} on {node}",
                kept.data.engine_name
            ));
        };
        let release =
            self.state.live_release(environment).ok_or("the application has no release; deploy it first")?;
        Ok((environment.id, choose_volume(&release.spec, kept, name)?))
    }
}

fn choose_volume(spec: &Spec, kept: &KeptVolume, requested: Option<&String>) -> Result<String, String> {
    let id = kept.id;
    let source = &kept.data.source;
    let names = spec.volumes.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
    match requested.or_else(|| container_data::volume_at(spec, &source.path)) {
        Some(name) if spec.volumes.contains_key(name) => Ok(name.clone()),
        _ if spec.volumes.is_empty() => Err(format!(
            "the application has no volume for {id}: {}, deploy, and run this command again",
            warnings::advice(source)
        )),
        Some(name) => Err(format!("the application has no volume {name:?}; choose one of: {names}")),
        None => Err(format!(
            "no volume is mounted at {}; add one and deploy, or pass `--as NAME` to replace the content of one of: {names}",
            source.path
        )),
    }
}

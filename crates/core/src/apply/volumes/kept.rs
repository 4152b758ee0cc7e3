//! Records nodes' reports about data outside the current volumes, such as kept volumes. A kept volume holds
//! the data of a removed container.

use super::super::{ApplyContext, ApplyResult, done, unchanged};
use crate::command::DataReport;
use crate::container_data::{self, MAX_UNSAVED_PATHS, printable_path};
use crate::model::{
    DataEvent, DeploymentId, EventGroup, EventKind, InstanceId, KeptData, KeptStatus, KeptVolume, Millis,
    NodeId, UnsavedData, VolumeId,
};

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

    pub(super) fn set_kept_status(&mut self, id: VolumeId, status: KeptStatus) {
        if let Some(kept) = self.state.kept_volumes.get_mut(&id) {
            kept.status = status;
        }
    }
}

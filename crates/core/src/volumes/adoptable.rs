//! The volumes whose data an application can adopt.

use crate::model::{
    ClusterState, EnvironmentId, KeptStatus, KeptVolume, NodeId, Volume, VolumeId, VolumeSet,
};

#[derive(Clone, Copy, Debug)]
pub enum Adoptable<'a> {
    /// Data that a removed container had outside its volumes.
    ContainerData(&'a KeptVolume),
    /// A volume of an environment. It may have been replaced or unmounted, or the environment removed.
    Volume(&'a VolumeSet, &'a Volume),
}

impl<'a> Adoptable<'a> {
    #[must_use]
    pub fn find(state: &'a ClusterState, id: VolumeId) -> Option<Self> {
        let in_set = |set: &'a VolumeSet| Some(Self::Volume(set, set.volumes.iter().find(|v| v.id == id)?));
        let kept = state.kept_volumes.get(&id).filter(|kept| kept.status != KeptStatus::Removed);
        kept.map(Self::ContainerData).or_else(|| state.volumes.values().find_map(in_set))
    }

    /// Returns the name of the project that wrote the data. A later project may have the same name.
    #[must_use]
    pub fn project(self) -> &'a str {
        match self {
            Self::ContainerData(kept) => &kept.data.project,
            Self::Volume(set, _) => &set.project,
        }
    }

    /// Whether it is certain that the project that has the name now is the one that wrote the data. IDs of
    /// environments only grow, so all environments of a later project have higher ones.
    #[must_use]
    pub fn is_of_current_project(self, state: &ClusterState) -> bool {
        let found = state.project(self.project()).zip(self.environment());
        found.is_some_and(|(project, writer)| state.environments_of(project.id).any(|e| e.id <= writer))
    }

    /// Returns the environment that wrote the data. It may have been removed.
    pub(crate) fn environment(self) -> Option<EnvironmentId> {
        match self {
            Self::ContainerData(kept) => kept.data.environment_id,
            Self::Volume(set, _) => Some(set.id),
        }
    }

    pub(crate) fn id(self) -> VolumeId {
        match self {
            Self::ContainerData(kept) => kept.id,
            Self::Volume(_, volume) => volume.id,
        }
    }

    pub(crate) fn node(self) -> NodeId {
        match self {
            Self::ContainerData(kept) => kept.node,
            Self::Volume(_, volume) => volume.node,
        }
    }

    /// Returns the size of the data, or 0 until it is measured.
    #[must_use]
    pub fn bytes(self) -> u64 {
        match self {
            Self::ContainerData(kept) => kept.data.bytes,
            Self::Volume(_, volume) => volume.bytes,
        }
        .unwrap_or(0)
    }

    pub(crate) fn is_missing(self) -> bool {
        match self {
            Self::ContainerData(kept) => kept.data.is_missing,
            Self::Volume(_, volume) => volume.is_missing,
        }
    }
}

/// Whether a task is copying the volume's data into a volume of an application.
#[must_use]
pub fn is_being_adopted(state: &ClusterState, id: VolumeId) -> bool {
    super::tasks(state).any(|(_, task)| task.adoption.as_ref().is_some_and(|adoption| adoption.kept == id))
}

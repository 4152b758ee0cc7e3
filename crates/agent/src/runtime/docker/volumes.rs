//! Names, creates and deletes the volumes of environments. A preview's volumes are deleted with the preview.
//!
//! A volume is named `temps-<cluster>-<project>.<environment>.<volume>.<environment id>`. The parts cannot
//! contain a dot, and IDs are never reused. Each volume name therefore belongs to one environment, even if a
//! later environment has the same name. A volume that a restore or move has filled has `.g<generation>` before the
//! ID. Volumes created before version 0.8 keep their ambiguous names; see
//! [`legacy`].

mod legacy;
mod pause;
mod stored;
mod tool;
pub(super) mod unsaved;
pub(super) mod volume_user;

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::path::Path;
use std::sync::Arc;

use bollard::models::{Mount, MountType, MountVolumeOptions, Volume, VolumeCreateRequest};
use bollard::query_parameters::{ListVolumesOptionsBuilder, RemoveVolumeOptions};
use temps_core::model::{ClusterState, EnvironmentId, Index, VolumeSet};
use temps_core::nodes::assignment::{InstanceTask, VolumeOwner};
use tokio::sync::OwnedRwLockReadGuard;

use self::legacy::VolumeClaims;
use self::pause::Pauses;
use super::container::{CLUSTER_LABEL, ENVIRONMENT_LABEL, PREVIEW_LABEL, PROJECT_LABEL, ResourceOwner};
use super::defaults::project_labels;
use super::engine::{Engine, EngineError, QUICK_TIMEOUT, SLOW_TIMEOUT};
use crate::runtime::{InstanceJob, StartError};

pub use self::pause::{Pause, VolumeUsers};
pub use self::stored::VolumeList;
pub use self::tool::{Tool, ToolOptions, ToolOutput};

/// This cluster's volumes in the engine.
pub(super) struct Volumes {
    engine: Arc<Engine>,
    owner: ResourceOwner,
    claims: VolumeClaims,
    pub(super) pauses: Pauses,
}

/// An environment that may own a volume.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tenant<'a> {
    id: EnvironmentId,
    project: &'a str,
    environment: &'a str,
    preview: bool,
}

impl Volumes {
    /// Loads the recorded owners of legacy volumes from `data_dir`, the node's data directory.
    pub(super) fn open(engine: Arc<Engine>, owner: ResourceOwner, data_dir: &Path) -> io::Result<Self> {
        let claims = VolumeClaims::open(data_dir.join("volume-owners.json"))?;
        Ok(Self { engine, owner, claims, pauses: Pauses::open(data_dir.join("paused"))? })
    }

    /// Waits until a container may start with the task's volumes. No backup pauses them while the guard lives.
    pub(super) async fn await_use(
        &self,
        task: &InstanceTask,
    ) -> Result<Option<OwnedRwLockReadGuard<()>>, StartError> {
        if task.volumes.is_empty() {
            return Ok(None);
        }
        match task.removed_volumes.iter().find(|name| task.volumes.contains_key(*name)) {
            Some(name) => {
                Err(StartError::Unavailable(format!("the removed volume `{name}` is still being deleted")))
            }
            None => Ok(Some(self.pauses.delay(task.instance.environment).await)),
        }
    }

    /// Returns the mounts for a job's volumes, creating those that have never existed.
    pub(super) async fn mounts(&self, job: &InstanceJob) -> Result<Vec<Mount>, EngineError> {
        let mut mounts = Vec::new();
        for (volume, target) in &job.task.volumes {
            // The engine would give an empty volume the content, owner and mode of the image's directory.
            let is_restored = job.task.volume_generation != 0 && job.task.expected_volumes.contains(volume);
            mounts.push(Mount {
                typ: Some(MountType::VOLUME),
                source: Some(self.ensure(job, volume).await?),
                target: Some(target.clone()),
                volume_options: is_restored
                    .then(|| MountVolumeOptions { no_copy: Some(true), ..Default::default() }),
                ..Mount::default()
            });
        }
        Ok(mounts)
    }

    /// Returns the names of an environment's volumes, including volumes that its current release does not
    /// mount.
    pub(super) async fn names_for(&self, environment: EnvironmentId) -> Result<Vec<String>, EngineError> {
        Ok(self.names_by_environment().await?.remove(&environment).unwrap_or_default())
    }

    async fn names_by_environment(&self) -> Result<BTreeMap<EnvironmentId, Vec<String>>, EngineError> {
        let mut names = BTreeMap::<_, Vec<_>>::new();
        for Volume { name, .. } in self.list().await? {
            if let Some(id) = parse_environment_id(&name).or_else(|| self.claims.owner(&name)) {
                names.entry(id).or_default().push(name);
            }
        }
        names.values_mut().for_each(|names| names.sort());
        Ok(names)
    }

    /// Records the owners of legacy volumes, and deletes the volumes of removed previews.
    pub(super) async fn clean_up(&self, state: &ClusterState) -> Result<(), EngineError> {
        let volumes = self.list().await?;
        let legacy_volumes: Vec<_> =
            volumes.iter().filter(|volume| parse_environment_id(&volume.name).is_none()).collect();
        self.claims.update(&legacy_volumes, state, &self.owner).map_err(owner_record_error)?;
        // An environment whose ID is higher than the last ID in `state` was created after `state` was read,
        // so it does not count as removed.
        let is_removed =
            |id: EnvironmentId| id.0 <= state.last_ids.environment && !state.environments.contains_key(&id);
        let mut result = Ok(());
        for volume in volumes.iter().filter(|volume| self.is_managed(volume) && is_preview(volume)) {
            let is_unused = match parse_environment_id(&volume.name) {
                Some(id) => is_removed(id),
                None => self.claims.is_disposable(&volume.name, is_removed),
            };
            if is_unused {
                // A volume that is still in use must not block deletion of the others.
                result = result.and(self.delete(&volume.name).await);
            }
        }
        result
    }

    /// Deletes all volumes that this cluster created.
    pub(super) async fn delete_all(&self) -> Result<(), EngineError> {
        for volume in self.list().await?.iter().filter(|volume| self.is_managed(volume)) {
            self.delete(&volume.name).await?;
        }
        Ok(())
    }

    /// Creates one of a job's volumes if needed, and returns its name in the engine.
    async fn ensure(&self, job: &InstanceJob, volume: &str) -> Result<String, EngineError> {
        let task = &job.task;
        let tenant = task.volume_owner.as_ref().map_or_else(|| Tenant::of_task(task), Tenant::of_owner);
        let name = tenant.volume_name(&self.owner, volume, task.volume_generation);
        if let Some(existing_volume) = self.inspect(&name).await? {
            if is_labelled(&existing_volume) && !tenant.matches_labels(&existing_volume) {
                return Err(EngineError::Refused(format!(
                    "the volume {name} already exists, but is labelled for another environment: remove the volume"
                )));
            }
            return Ok(name);
        }
        if task.volume_generation == 0
            && let Some(existing_volume) =
                self.inspect(&legacy::volume_name(&self.owner, tenant, volume)).await?
        {
            if self.claims.claim(&existing_volume, tenant).map_err(owner_record_error)? {
                return Ok(existing_volume.name);
            }
            tracing::warn!(
                project = tenant.project,
                environment = tenant.environment,
                existing = existing_volume.name,
                created = name,
                "the existing volume belongs to a different environment; creating an empty volume instead"
            );
        }
        if task.expected_volumes.contains(volume) {
            return Err(EngineError::Refused(format!(
                "the volume `{volume}` is missing; use `temps volumes restore`, or `temps start --empty-volumes`"
            )));
        }
        self.create(tenant, &name).await?;
        Ok(name)
    }

    async fn create(&self, tenant: Tenant<'_>, name: &str) -> Result<(), EngineError> {
        let request = VolumeCreateRequest {
            name: Some(name.to_owned()),
            labels: Some(tenant.labels(&self.owner)),
            ..VolumeCreateRequest::default()
        };
        self.engine
            .call(SLOW_TIMEOUT, |docker| async move { docker.create_volume(request).await })
            .await
            .map(drop)
    }

    async fn inspect(&self, name: &str) -> Result<Option<Volume>, EngineError> {
        match self.engine.call(QUICK_TIMEOUT, |docker| async move { docker.inspect_volume(name).await }).await
        {
            Ok(volume) => Ok(Some(volume)),
            Err(EngineError::NotFound(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Lists the volumes whose names have this cluster's prefix, regardless of who created them.
    async fn list(&self) -> Result<Vec<Volume>, EngineError> {
        let prefix = name_prefix(&self.owner);
        let filters = HashMap::from([("name", vec![prefix.as_str()])]);
        let options = ListVolumesOptionsBuilder::new().filters(&filters).build();
        let request =
            self.engine.call(QUICK_TIMEOUT, |docker| async move { docker.list_volumes(Some(options)).await });
        let mut volumes = request.await?.volumes.unwrap_or_default();
        // The filter also matches in the middle of a name.
        volumes.retain(|volume| volume.name.starts_with(&prefix));
        Ok(volumes)
    }

    async fn delete(&self, name: &str) -> Result<(), EngineError> {
        tracing::info!(volume = name, "deleting unused volume");
        let remove_request = self.engine.call(SLOW_TIMEOUT, |docker| async move {
            docker.remove_volume(name, None::<RemoveVolumeOptions>).await
        });
        match remove_request.await {
            Ok(()) | Err(EngineError::NotFound(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    fn is_managed(&self, volume: &Volume) -> bool {
        label(volume, CLUSTER_LABEL) == self.owner.cluster
    }
}

impl<'a> Tenant<'a> {
    pub(super) fn of_task(task: &'a InstanceTask) -> Self {
        Self {
            id: task.instance.environment,
            project: &task.project,
            environment: &task.environment,
            preview: task.preview,
        }
    }

    fn of_owner(VolumeOwner { id, project, environment }: &'a VolumeOwner) -> Self {
        Self { id: *id, project, environment, preview: false }
    }

    fn of_set(set: &'a VolumeSet) -> Self {
        Self { id: set.id, project: &set.project, environment: &set.environment, preview: set.preview }
    }

    /// Returns the labels of the environment's volumes and containers.
    pub(super) fn labels(self, owner: &ResourceOwner) -> HashMap<String, String> {
        let mut labels = project_labels(owner, self.project);
        labels.insert(ENVIRONMENT_LABEL.to_owned(), self.environment.to_owned());
        if self.preview {
            labels.insert(PREVIEW_LABEL.to_owned(), "1".to_owned());
        }
        labels
    }

    fn volume_name(self, owner: &ResourceOwner, volume: &str, generation: Index) -> String {
        let generation = if generation == 0 { String::new() } else { format!(".g{generation}") };
        format!(
            "{}{}.{}.{volume}{generation}.{}",
            name_prefix(owner),
            self.project,
            self.environment,
            self.id
        )
    }

    /// Whether a volume's labels refer to this environment. Always `false` if this environment is a preview
    /// and the volume was created by a regular environment.
    fn matches_labels(self, volume: &Volume) -> bool {
        label(volume, PROJECT_LABEL) == self.project
            && label(volume, ENVIRONMENT_LABEL) == self.environment
            && (is_preview(volume) || !self.preview)
    }
}

fn name_prefix(owner: &ResourceOwner) -> String {
    format!("temps-{}-", owner.cluster)
}

/// Parses the environment ID at the end of a volume name. Returns `None` for a legacy name.
fn parse_environment_id(name: &str) -> Option<EnvironmentId> {
    name.rsplit_once(".e")?.1.parse().ok().map(EnvironmentId)
}

fn label<'a>(volume: &'a Volume, name: &str) -> &'a str {
    volume.labels.get(name).map_or("", String::as_str)
}

/// Whether Temps has labelled the volume. An unlabelled volume was created by an operator, for example to
/// restore data.
fn is_labelled(volume: &Volume) -> bool {
    volume.labels.contains_key(PROJECT_LABEL)
}

fn is_preview(volume: &Volume) -> bool {
    label(volume, PREVIEW_LABEL) == "1"
}

fn owner_record_error(error: io::Error) -> EngineError {
    EngineError::Refused(format!("cannot record the owners of volumes: {error}"))
}

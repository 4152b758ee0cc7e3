//! Finds, measures, creates and deletes the volumes that the cluster has records of.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use serde_json::Value;
use temps_core::model::{EnvironmentId, Index, VolumeSet};

use super::{Tenant, legacy};
use crate::runtime::docker::DockerRuntime;
use crate::runtime::docker::container::ResourceOwner;
use crate::runtime::docker::engine::EngineError;

/// The engine walks through every volume.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(600);
const MAX_USAGE_BYTES: usize = 64 << 20;

/// The volumes that the engine had at one moment.
pub struct VolumeList {
    owner: ResourceOwner,
    names: BTreeMap<EnvironmentId, Vec<String>>,
}

impl VolumeList {
    /// Returns the engine's names of one generation's volumes, by their keys in `[volumes]`.
    #[must_use]
    pub fn generation(&self, set: &VolumeSet, generation: Index) -> BTreeMap<String, String> {
        let tenant = Tenant::of_set(set);
        let mut found = BTreeMap::new();
        let legacy_prefix = legacy::volume_name(&self.owner, tenant, "");
        for engine_name in self.names.get(&set.id).into_iter().flatten() {
            match engine_name.split('.').nth(2) {
                Some(name) if tenant.volume_name(&self.owner, name, generation) == *engine_name => {
                    found.insert(name.to_owned(), engine_name.clone());
                }
                Some(_) => {}
                None => {
                    if let Some(name) = engine_name.strip_prefix(&legacy_prefix).filter(|_| generation == 0) {
                        found.entry(name.to_owned()).or_insert_with(|| engine_name.clone());
                    }
                }
            }
        }
        found
    }

    /// Like [`VolumeList::generation`] for the current one, without the volumes that await deletion.
    #[must_use]
    pub fn current(&self, set: &VolumeSet) -> BTreeMap<String, String> {
        let mut found = self.generation(set, set.generation);
        found.retain(|name, _| set.removed_names().all(|removed| removed != name));
        found
    }
}

impl DockerRuntime {
    /// # Errors
    /// Fails if the engine is unavailable.
    pub async fn list_volumes(&self) -> Result<VolumeList, EngineError> {
        Ok(VolumeList { owner: self.owner.clone(), names: self.volumes.names_by_environment().await? })
    }

    /// Creates a volume unless it exists, and returns the engine's name for it.
    ///
    /// # Errors
    /// Fails if the engine is unavailable or refuses.
    pub async fn create_volume(
        &self,
        set: &VolumeSet,
        generation: Index,
        name: &str,
    ) -> Result<String, EngineError> {
        let tenant = Tenant::of_set(set);
        let engine_name = tenant.volume_name(&self.owner, name, generation);
        self.volumes.create(tenant, &engine_name).await?;
        Ok(engine_name)
    }

    /// # Errors
    /// Fails if the engine is unavailable, or a container uses the volume.
    pub async fn delete_volume(&self, engine_name: &str) -> Result<(), EngineError> {
        self.volumes.delete(engine_name).await
    }

    /// Returns the size of each volume, by the engine's name for it.
    ///
    /// # Errors
    /// Fails if the engine is unavailable.
    pub async fn measure_volumes(&self) -> io::Result<BTreeMap<String, u64>> {
        // Bypass bollard, because it parses only the newest response format and older engines use another.
        // Set `verbose`, because newer engines list individual volumes only with that option.
        let usage = self
            .engine
            .get_json("/system/df?type=volume&verbose=1", MAX_USAGE_BYTES, MEASURE_TIMEOUT)
            .await?;
        let volumes = usage["VolumeUsage"]["Items"].as_array().or(usage["Volumes"].as_array());
        let size = |volume: &Value| {
            Some((volume["Name"].as_str()?.to_owned(), volume["UsageData"]["Size"].as_u64()?))
        };
        Ok(volumes.into_iter().flatten().filter_map(size).collect())
    }
}

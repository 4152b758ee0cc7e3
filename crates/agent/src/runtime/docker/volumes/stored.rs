//! Finds, measures, creates and deletes the volumes that the cluster has records of.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use hyper::Method;
use serde_json::Value;
use temps_core::model::{Index, VolumeSet};

use super::super::DockerRuntime;
use super::super::engine::EngineError;
use super::{Tenant, legacy};

/// The engine walks through every volume.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(600);

impl DockerRuntime {
    /// Returns the engine's names of one generation's volumes, by their keys in `[volumes]`.
    ///
    /// # Errors
    /// Fails if the engine is unavailable.
    pub async fn find_volumes(
        &self,
        set: &VolumeSet,
        generation: Index,
    ) -> Result<BTreeMap<String, String>, EngineError> {
        let (tenant, mut found) = (Tenant::of_set(set), BTreeMap::new());
        let legacy_prefix = legacy::volume_name(&self.owner, tenant, "");
        for engine_name in self.volumes.names_for(set.id).await? {
            match engine_name.split('.').nth(2) {
                Some(name) if tenant.volume_name(&self.owner, name, generation) == engine_name => {
                    found.insert(name.to_owned(), engine_name);
                }
                Some(_) => {}
                None => {
                    if let Some(name) = engine_name.strip_prefix(&legacy_prefix).filter(|_| generation == 0) {
                        found.entry(name.to_owned()).or_insert(engine_name);
                    }
                }
            }
        }
        Ok(found)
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
        // bollard knows only the newest form of the response.
        let request = self.engine.call_raw(Method::GET, "/system/df?type=volume", String::new());
        let (status, usage) =
            tokio::time::timeout(MEASURE_TIMEOUT, request).await?.map_err(io::Error::other)?;
        if !status.is_success() {
            return Err(io::Error::other(format!("the container engine responded with {status}")));
        }
        let volumes = usage["VolumeUsage"]["Items"].as_array().or(usage["Volumes"].as_array());
        let size = |volume: &Value| {
            Some((volume["Name"].as_str()?.to_owned(), volume["UsageData"]["Size"].as_u64()?))
        };
        Ok(volumes.into_iter().flatten().filter_map(size).collect())
    }

    /// Returns the 12 hexadecimal digits that identify the cluster.
    #[must_use]
    pub fn cluster(&self) -> &str {
        &self.owner.cluster
    }
}

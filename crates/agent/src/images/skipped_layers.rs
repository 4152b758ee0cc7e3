//! Completes a pulled image in the containerd image store.
//!
//! A pull there skips the download of a layer that is unpacked already. If that layer was imported from another node,
//! the engine has it only in uncompressed form. It can then run the pulled image, but cannot export it.

use std::collections::HashMap;
use std::time::Duration;

use bollard::errors::Error;
use bollard::models::ImageInspect;
use bollard::query_parameters::InspectImageOptions;
use serde_json::Value;
use temps_project::dockerfile::engine_requests::check_trigger;

use super::archive::MAX_METADATA_BYTES;
use super::watchdog::short_timeout_client;
use super::{CLUSTER_LABEL, ImageManager, NODE_LABEL, classify_error, is_internal_image, with_watchdog};
use crate::builder::fetch_base_layers;
use crate::runtime::docker::EngineError;

const INSPECT_TIMEOUT: Duration = Duration::from_secs(60);

impl ImageManager {
    /// Downloads the layers that the engine lacks of the image `id`. The inner error is the reason why that failed.
    pub(super) async fn fetch_skipped_layers(&self, id: &str) -> Result<Result<(), String>, EngineError> {
        if !self.uses_containerd().await {
            return Ok(Ok(()));
        }
        let image = self.inspect_json(id, "?manifests=1").await?;
        if is_complete(&image) {
            return Ok(Ok(()));
        }
        // With these labels, the build's unnamed result is removed even after a crash.
        let labels =
            HashMap::from([(CLUSTER_LABEL, self.cluster.clone()), (NODE_LABEL, self.node.to_string())]);
        let names = image["RepoDigests"].as_array().into_iter().flatten().filter_map(Value::as_str);
        let mut result = Ok(());
        for name in names.filter(|name| !is_internal_image(name)) {
            if let Err(reason) = self.check_triggers(name).await? {
                result = Err(reason);
                continue;
            }
            tracing::info!(image = name, "fetching the layers that a pull has skipped");
            let logins = self.logins();
            match with_watchdog(&self.engine, fetch_base_layers(&self.engine, name, logins, &labels)).await? {
                Ok(built_id) => return self.untag(&built_id).await.map(Ok),
                Err(error) => result = Err(classify_error(&self.engine, error).to_string()),
            }
        }
        Ok(result)
    }

    /// Checks that a build from the image `name` would download nothing else. A preview may have chosen the image.
    async fn check_triggers(&self, name: &str) -> Result<Result<(), String>, EngineError> {
        let triggers = match self.triggers(name).await {
            Ok(triggers) => triggers.instructions,
            Err(error) if error.is_unavailable() => return Err(error),
            Err(error) => return Ok(Err(error.to_string())),
        };
        if triggers.iter().any(|trigger| check_trigger(trigger).is_err()) {
            return Ok(Err("fetching them would run an `ONBUILD` instruction that may download".to_owned()));
        }
        Ok(Ok(()))
    }

    /// Inspects an image. An incomplete image may have no `root_fs`.
    pub(super) async fn request_inspection(&self, name: &str) -> Result<ImageInspect, EngineError> {
        let docker = short_timeout_client(&self.engine).await?;
        match docker.inspect_image(name, None::<InspectImageOptions>).await {
            // Docker 28 describes an incomplete image with an empty `RootFS`, which bollard rejects.
            Err(Error::JsonDataError { .. }) => {
                let mut image = self.inspect_json(name, "").await?;
                if let Some(fields) = image.as_object_mut() {
                    fields.retain(|name, value| name != "RootFS" || value["Type"].is_string());
                }
                serde_json::from_value(image).map_err(|error| EngineError::Refused(error.to_string()))
            }
            result => result.map_err(|error| classify_error(&self.engine, error)),
        }
    }

    async fn inspect_json(&self, name: &str, query: &str) -> Result<Value, EngineError> {
        let max_bytes = usize::try_from(MAX_METADATA_BYTES).unwrap_or(usize::MAX);
        let result =
            self.engine.get_json(&format!("/images/{name}/json{query}"), max_bytes, INSPECT_TIMEOUT).await;
        result.map_err(|error| classify_error(&self.engine, error.into()))
    }
}

/// Whether the engine has all content of the image for some platform. Docker lists the manifests from version 28 on.
fn is_complete(image: &Value) -> bool {
    let is_available = |manifest: &Value| manifest["Kind"] == "image" && manifest["Available"] == true;
    image["RootFS"]["Type"].is_string()
        && image["Manifests"].as_array().is_none_or(|manifests| manifests.iter().any(is_available))
}

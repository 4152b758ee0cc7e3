//! Images that have a configuration, but no files.

use std::io;

use bollard::body_full;
use bollard::query_parameters::ImportImageOptions;
use futures_util::TryStreamExt;
use serde_json::json;
use sha2::{Digest, Sha256};

use super::pinned::append_file;
use super::unsynced::{Import, Operation};
use super::{FailedPulls, ImageManager, archive, classify_error, long_timeout_client, with_watchdog};
use crate::reconciler::condition::cpu_arch;
use crate::runtime::docker::EngineError;

/// An empty tar archive.
const EMPTY_LAYER: [u8; 1024] = [0; 1024];
const EMPTY_LAYER_DIGEST: &str = "5f70bf18a086007016e948b04aed3b82103a36bea41755b6cddfaf10ace3c6ef";

impl ImageManager {
    /// Ensures that the engine has an image called `tag` with one empty layer.
    pub(super) async fn import_empty_image(&self, tag: &str) -> Result<(), EngineError> {
        if self.inspect_or_discard(tag, tag).await?.is_some() && !self.unsynced_writes.has_import(tag) {
            return Ok(());
        }
        self.repair(FailedPulls::Skip).await?;
        let layers = vec![EMPTY_LAYER_DIGEST.to_owned()];
        let image_id = format!("sha256:{}", hex::encode(Sha256::digest(config(&layers))));
        let import = Import { tag: tag.to_owned(), image_id, layers: layers.clone() };
        let result = self.write_durably(Operation::Import(import), self.load_placeholder(&layers, Some(tag)));
        result.await.map_err(|error| EngineError::Refused(error.to_string()))?
    }

    /// Imports an image that consists of `layers`. The archive contains only the empty layer, so the engine
    /// must already have every other layer.
    pub(super) async fn load_placeholder(
        &self,
        layers: &[String],
        tag: Option<&str>,
    ) -> Result<(), EngineError> {
        let archive = image_archive(layers, tag).map_err(|error| EngineError::Refused(error.to_string()))?;
        let docker = long_timeout_client(&self.engine).await?;
        let progress = docker.import_image(ImportImageOptions::default(), body_full(archive.into()), None);
        let result = with_watchdog(&self.engine, progress.try_collect::<Vec<_>>()).await?;
        result.map(drop).map_err(|error| classify_error(&self.engine, error))
    }
}

/// Returns the image's configuration. It is deterministic, so nodes that share an engine create the same
/// image.
fn config(layers: &[String]) -> String {
    let digests: Vec<_> = layers.iter().map(|layer| format!("sha256:{layer}")).collect();
    let config = json!({
        "architecture": cpu_arch(),
        "os": "linux",
        "config": {},
        "rootfs": { "type": "layers", "diff_ids": digests },
    });
    config.to_string()
}

fn image_archive(layers: &[String], tag: Option<&str>) -> io::Result<Vec<u8>> {
    let config = config(layers);
    let config_name = format!("{}.json", hex::encode(Sha256::digest(&config)));
    let manifest =
        json!([{ "Config": config_name, "RepoTags": tag.as_slice(), "Layers": layers }]).to_string();
    let mut archive = tar::Builder::new(Vec::new());
    for (name, content) in [
        (config_name.as_str(), config.as_bytes()),
        (archive::MANIFEST_FILE, manifest.as_bytes()),
        (EMPTY_LAYER_DIGEST, &EMPTY_LAYER),
    ] {
        append_file(&mut archive, name, content.len() as u64, content)?;
    }
    archive.into_inner()
}

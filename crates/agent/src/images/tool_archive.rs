//! Saves and loads the images of tools that Temps itself runs, such as restic. Uses the engine's archive
//! format, which preserves the image's name.

use std::io;

use bollard::query_parameters::{ExportImageOptions, ImportImageOptions};
use futures_util::TryStreamExt;
use serde::{Deserialize, Serialize};

use super::import::check_unpacked;
use super::unsynced::{Import, Operation};
use super::{FailedPulls, ImageManager, archive, classify_error, long_timeout_client, with_watchdog};
use crate::runtime::docker::EngineError;
use crate::store::ByteStream;

/// Metadata of a saved tool image. It is stored with backups, so its serialized form must stay compatible.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ToolImage {
    pub reference: String,
    pub id: String,
    layers: Vec<String>,
}

impl ImageManager {
    /// # Errors
    /// Fails if the engine is unavailable, or does not have the image.
    pub async fn save_tool_archive(&self, reference: &str) -> Result<(ToolImage, ByteStream), EngineError> {
        let details = self.inspect(reference).await?;
        let details =
            details.ok_or_else(|| EngineError::NotFound(format!("there is no image {reference}")))?;
        let layers = archive::inspected_layers(&details);
        let image = ToolImage { reference: reference.to_owned(), id: details.id.unwrap_or_default(), layers };
        let docker = long_timeout_client(&self.engine).await?;
        Ok((
            image,
            Box::pin(docker.export_image(reference, None::<ExportImageOptions>).map_err(io::Error::other)),
        ))
    }

    /// # Errors
    /// Fails if the engine is unavailable or refuses the archive.
    pub async fn load_tool_archive(&self, image: ToolImage, archive: ByteStream) -> io::Result<()> {
        self.repair(FailedPulls::Skip).await.map_err(io::Error::other)?;
        let load = async {
            let docker = long_timeout_client(&self.engine).await?;
            let options = ImportImageOptions { quiet: true, ..ImportImageOptions::default() };
            let responses = docker.import_image_stream(options, archive, None);
            let result = with_watchdog(&self.engine, responses.try_for_each(check_unpacked)).await?;
            result.map_err(|error| classify_error(&self.engine, error))
        };
        let import = Import { tag: image.reference, image_id: image.id, layers: image.layers };
        self.write_durably(Operation::Import(import), load).await?.map_err(io::Error::other)
    }
}

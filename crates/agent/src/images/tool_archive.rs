//! Moves an image that the node itself needs as the engine's own archive, which keeps the image's name.

use std::io;

use bollard::query_parameters::ImportImageOptions;
use futures_util::TryStreamExt;

use super::{ImageManager, classify_error, long_timeout_client, with_watchdog};
use crate::runtime::docker::EngineError;
use crate::store::ByteStream;

impl ImageManager {
    /// # Errors
    /// Fails if the engine is unavailable.
    pub async fn save_tool_archive(&self, reference: &str) -> Result<ByteStream, EngineError> {
        let docker = long_timeout_client(&self.engine).await?;
        Ok(Box::pin(docker.export_image(reference).map_err(io::Error::other)))
    }

    /// # Errors
    /// Fails if the engine is unavailable or refuses the archive.
    pub async fn load_tool_archive(&self, archive: ByteStream) -> Result<(), EngineError> {
        let docker = long_timeout_client(&self.engine).await?;
        let options = ImportImageOptions { quiet: true, ..ImportImageOptions::default() };
        let responses = docker.import_image_stream(options, archive, None);
        let result = with_watchdog(&self.engine, responses.try_for_each(|_| async { Ok(()) })).await?;
        self.sync_engine_disks().await;
        result.map_err(|error| classify_error(&self.engine, error))
    }
}

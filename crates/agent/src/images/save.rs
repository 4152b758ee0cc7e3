//! Exports an image by reading the engine's archive of all its layers. This is for when [pushing](super::push) is
//! impossible or slower.

use std::io::{self, Read};
use std::sync::Arc;

use tar::Archive;

use super::blobs::Blobs;
use super::{ImageManager, archive, classify_error, long_timeout_client, with_watchdog};
use crate::runtime::docker::EngineError;
use crate::store::blob_digest;
use crate::stream;

impl ImageManager {
    /// Adds the missing blobs of the image to `blobs`. Returns the digest of its configuration.
    pub(super) async fn save(&self, id: &str, blobs: Arc<Blobs>) -> Result<io::Result<String>, EngineError> {
        let archive = long_timeout_client(&self.engine).await?.export_image(id);
        let result =
            with_watchdog(&self.engine, stream::consume(archive, move |reader| read_archive(reader, &blobs)));
        result.await?.map_err(|error| classify_error(&self.engine, error))
    }
}

/// Adds every file of the archive that is not named after a known layer, because only the last ones tell which are layers.
fn read_archive(reader: impl Read, blobs: &Blobs) -> io::Result<String> {
    let mut docker_manifest = Vec::new();
    for entry in Archive::new(reader).entries()? {
        let entry = entry?;
        let name = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        if name == archive::MANIFEST_FILE {
            entry.take(archive::MAX_METADATA_BYTES).read_to_end(&mut docker_manifest)?;
        } else if entry.header().entry_type().is_file()
            && blob_digest(&name).is_none_or(|digest| !blobs.is_intact(digest))
        {
            blobs.add(entry)?;
        }
    }
    archive::config_digest(&docker_manifest)
        .ok_or_else(|| archive::invalid_image_error("it has no configuration"))
}

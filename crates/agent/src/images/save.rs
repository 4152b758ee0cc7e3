//! Exports an image by reading the engine's archive of all its layers. This is for when [pushing](super::push) is
//! impossible or slower.

use std::io::{self, Read};
use std::sync::Arc;

use bollard::errors::Error;
use bollard::query_parameters::ExportImageOptions;
use bollard::{BollardRequest, Docker};
use hyper::body::Incoming;
use hyper::header::{HOST, HeaderValue};
use hyper::{Response, Uri};
use tar::Archive;

use super::blobs::Blobs;
use super::{ImageManager, archive, classify_error, long_timeout_client, with_watchdog};
use crate::runtime::docker::{Engine, EngineError};
use crate::store::blob_digest;
use crate::stream;

/// Smaller layers often have equal sizes.
const MIN_SKIPPED_BYTES: u64 = 1 << 20;

impl ImageManager {
    /// Adds the missing blobs of the image to `blobs`. Returns the digest of its configuration.
    pub(super) async fn save(&self, id: &str, blobs: &Arc<Blobs>) -> Result<io::Result<String>, EngineError> {
        // Docker 24 and older do not name layers after their content. One that has the size of a known layer is almost
        // always that layer; if not, the image is incomplete, and the archive is read again.
        let mut known_sizes = blobs.intact_sizes();
        known_sizes.retain(|size| *size >= MIN_SKIPPED_BYTES);
        match self.save_except(id, Arc::clone(blobs), known_sizes).await? {
            Ok(_) if !blobs.has_all_layers() => self.save_except(id, Arc::clone(blobs), Vec::new()).await,
            result => Ok(result),
        }
    }

    async fn save_except(
        &self,
        id: &str,
        blobs: Arc<Blobs>,
        skipped_sizes: Vec<u64>,
    ) -> Result<io::Result<String>, EngineError> {
        let default = long_timeout_client(&self.engine).await?;
        let engine = Arc::clone(&self.engine);
        let client = Docker::connect_with_custom_transport(
            move |request| send(Arc::clone(&engine), request),
            Some("http://docker"),
            default.timeout().as_secs(),
            &default.client_version(),
        );
        let archive = client
            .map_err(|error| classify_error(&self.engine, error))?
            .export_image(id, None::<ExportImageOptions>);
        let read = move |reader| read_archive(reader, &blobs, &skipped_sizes);
        let result = with_watchdog(&self.engine, stream::consume(archive, read));
        result.await?.map_err(|error| classify_error(&self.engine, error))
    }
}

/// Reads the response in parts of one size. Bollard's own transport keeps changing the size of its buffers, and the
/// allocator keeps megabytes for each.
async fn send(engine: Arc<Engine>, mut request: BollardRequest) -> Result<Response<Incoming>, Error> {
    let (mut sender, connection) = engine.open_connection(Some(stream::PART_BYTES)).await?;
    // The connection ends when the response is dropped.
    tokio::spawn(connection);
    *request.uri_mut() = request.uri().path_and_query().cloned().map(Uri::from).unwrap_or_default();
    request.headers_mut().insert(HOST, HeaderValue::from_static("docker"));
    Ok(sender.send_request(request).await?)
}

/// Adds every file of the archive that is not a known layer, because only the last ones tell which are layers.
fn read_archive(reader: impl Read, blobs: &Blobs, skipped_sizes: &[u64]) -> io::Result<String> {
    let mut docker_manifest = Vec::new();
    for entry in Archive::new(reader).entries()? {
        let entry = entry?;
        let name = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        let is_known = match blob_digest(&name) {
            Some(digest) => blobs.is_intact(digest),
            None => name.ends_with("/layer.tar") && skipped_sizes.contains(&entry.size()),
        };
        if name == archive::MANIFEST_FILE {
            entry.take(archive::MAX_METADATA_BYTES).read_to_end(&mut docker_manifest)?;
        } else if entry.header().entry_type().is_file() && !is_known {
            blobs.add(entry)?;
        }
    }
    archive::config_digest(&docker_manifest)
        .ok_or_else(|| archive::invalid_image_error("it has no configuration"))
}

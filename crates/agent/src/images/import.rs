//! Imports images from the store into the engine.

use std::io::{self, BufWriter};
use std::sync::Arc;

use bollard::errors::Error;
use bollard::models::BuildInfo;
use bollard::query_parameters::ImportImageOptions;
use futures_util::TryStreamExt;
use temps_core::model::{Artifact, ArtifactKind};
use temps_core::nodes::disk::ENGINE_COPIES;
use temps_core::text::docker::DockerMessage;

use super::archive::BlobImage;
use super::pinned::PinnedImage;
use super::reuse::Reuse;
use super::unsynced::{Import, Operation};
use super::{FailedPulls, ImageManager, classify_error, long_timeout_client, with_watchdog};
use crate::runtime::StartError;
use crate::runtime::docker::EngineError;
use crate::store::{ChunkPin, DamagedChunk};
use crate::stream;

/// Maximum number of import attempts. Another client of the engine may prune an imported image before it is
/// tagged, or the layers that the first attempt leaves out.
const MAX_ATTEMPTS: u32 = 2;

impl ImageManager {
    /// Ensures that the engine has the image, with this node's tag. Returns the engine's ID for the image.
    /// `patch_bases` returns the digests of the images that it may be a patch on, in order of preference.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn import(
        &self,
        artifact: &Artifact,
        patch_bases: impl FnOnce() -> Vec<String>,
    ) -> Result<String, StartError> {
        let ArtifactKind::Image { id, .. } = &artifact.kind else {
            return Err(StartError::Refused("the artifact is not a container image".to_owned()));
        };
        if artifact.is_unstored_image() {
            // If the image is gone, the builder builds it again and the instance gets replaced.
            let image = self.inspect(id).await.map_err(start_error)?;
            let missing_error = || StartError::Unavailable("the image is not stored yet".to_owned());
            return image.map(|_| id.clone()).ok_or_else(missing_error);
        }
        if let Some(engine_image_id) = self.find_synced(artifact, id).await? {
            return Ok(engine_image_id);
        }
        let _import_guard = self.import_lock.lock().await;
        self.repair(FailedPulls::Skip).await.map_err(start_error)?;
        if let Some(engine_image_id) = self.find_and_tag(artifact, id).await? {
            return Ok(engine_image_id);
        }
        self.remove_unused_images().await;
        let _untagged_guard = self.untagged_lock.read().await;
        // The image may have been removed or found to be corrupt after the caller checked for it.
        let missing_error =
            || StartError::Unavailable("the image is no longer stored on this node".to_owned());
        let image = Arc::new(self.pin_image(&artifact.digest).await?.ok_or_else(missing_error)?);
        if image.manifest.image != *id {
            let actual_id = &image.manifest.image;
            return Err(StartError::Refused(format!(
                "the artifact contains the image {actual_id} instead of {id}"
            )));
        }
        let mut reuse = self.plan_reuse(&image, &patch_bases()).await.map_err(start_error)?;
        for _ in 0..MAX_ATTEMPTS {
            tracing::info!(
                image = id,
                digest = artifact.digest,
                skipped_layers = reuse.count,
                patch_bytes = reuse.patch.as_ref().map(|(blob, _)| blob.size),
                "importing image into the engine"
            );
            let is_partial = reuse.count > 0;
            match self.load_durably(Arc::clone(&image), &artifact.digest, std::mem::take(&mut reuse)).await {
                Err(reason @ (StartError::Failed(_) | StartError::Io(_))) if is_partial => {
                    tracing::warn!(image = id, %reason, "failed to import only the new layers");
                    self.untag(&self.tag_for(&artifact.digest)).await.map_err(start_error)?;
                    continue;
                }
                Err(error @ StartError::NoSpace(_)) => {
                    // Containerd keeps the layers of an image that it could not unpack.
                    self.untag(&self.tag_for(&artifact.digest)).await.map_err(start_error)?;
                    return Err(error);
                }
                result => result?,
            }
            if let Some(engine_image_id) = self.find_and_tag(artifact, id).await? {
                return Ok(engine_image_id);
            }
        }
        Err(StartError::Refused(format!(
            "the image {id} was imported, but is missing from the container engine"
        )))
    }

    pub(super) async fn pin_image(&self, digest: &str) -> Result<Option<PinnedImage>, StartError> {
        let store = Arc::clone(&self.store);
        let digest = digest.to_owned();
        let task = tokio::task::spawn_blocking(move || {
            let Some((pin, manifest)) = ChunkPin::for_image(store, &digest)? else { return Ok(None) };
            Ok(Some(PinnedImage { blob_image: BlobImage::read(&pin, &manifest)?, pin, manifest }))
        });
        task.await.map_err(io::Error::other)?.map_err(|error| self.read_error(error))
    }

    /// Evicts the chunk if the error is about a damaged one.
    pub(super) fn read_error(&self, error: io::Error) -> StartError {
        error.downcast().map_or_else(StartError::from, |DamagedChunk(digest)| {
            tracing::warn!(digest, "a stored chunk is damaged");
            self.store.evict_corrupt(&digest);
            StartError::Damaged
        })
    }

    /// Like [`Self::find_and_tag`], but ignores an image that is not known to be safely on disk.
    async fn find_synced(&self, artifact: &Artifact, id: &str) -> Result<Option<String>, StartError> {
        let tag = self.tag_for(&artifact.digest);
        let is_unsynced = || self.unsynced_writes.has_import(&tag);
        // While the repair after a power loss is pending, trust only an image that has this node's tag. An
        // image without the tag may come from an interrupted pull, and may have damaged layers.
        if is_unsynced()
            || self.unsynced_writes.needs_repair()
                && self.inspect_or_discard(&tag, &tag).await.map_err(start_error)?.is_none()
        {
            return Ok(None);
        }
        Ok(self.find_and_tag(artifact, id).await?.filter(|_| !is_unsynced()))
    }

    /// Looks up the image in the engine and adds this node's tag to it. Returns the engine's image ID, or
    /// `None` if the image is absent.
    async fn find_and_tag(&self, artifact: &Artifact, id: &str) -> Result<Option<String>, StartError> {
        let tag = self.tag_for(&artifact.digest);
        let Some(image) = self.inspect_or_discard(id, &tag).await.map_err(start_error)? else {
            // A patched image has another ID, as has any image in containerd, so look for the tag that it was loaded with.
            return Ok(self
                .inspect_or_discard(&tag, &tag)
                .await
                .map_err(start_error)?
                .and_then(|image| image.id));
        };
        if !image.repo_tags.unwrap_or_default().contains(&tag) {
            match self.tag(id, &artifact.digest).await {
                Err(error) if error.is_unavailable() => return Err(start_error(error)),
                // The image was removed in the meantime.
                Err(_) => return Ok(None),
                Ok(()) => {}
            }
        }
        Ok(Some(id.to_owned()))
    }

    async fn load_durably(
        &self,
        image: Arc<PinnedImage>,
        digest: &str,
        reuse: Reuse,
    ) -> Result<(), StartError> {
        // Ignore an error here, because the import below reports an unreadable image.
        let layers = image.engine_layers(&reuse).unwrap_or_default();
        if self.unsynced_writes.needs_repair() {
            // Remove unused copies of these layers first. An interrupted pull may have left them damaged, and
            // the engine would reuse them.
            self.remove_unused_layers(&layers).await.map_err(start_error)?;
        }
        let import = Import { tag: self.tag_for(digest), image_id: image.manifest.image.clone(), layers };
        self.write_durably(Operation::Import(import), self.load(image, digest, reuse)).await?
    }

    /// Sends the image to the engine, without the layers that are reused.
    async fn load(&self, image: Arc<PinnedImage>, digest: &str, reuse: Reuse) -> Result<(), StartError> {
        let patch_bytes = reuse.patch.as_ref().map_or(0, |(blob, _)| blob.size);
        let bytes = image.sent_entries(&reuse).fold(patch_bytes, |sum, entry| entry.size.saturating_add(sum));
        let space = self.check_engine_space(bytes.saturating_mul(ENGINE_COPIES)).await;
        space.map_err(|error| StartError::NoSpace(error.to_string()))?;
        let docker = long_timeout_client(&self.engine).await.map_err(start_error)?;
        let tag = self.tag_for(digest);
        let uses_containerd = self.uses_containerd().await;
        let (writer, body) = stream::pipe();
        let write_task = tokio::task::spawn_blocking(move || {
            let mut out = BufWriter::with_capacity(stream::PART_BYTES, writer.clone());
            image.write_archive(&tag, reuse, uses_containerd, &mut out).inspect_err(|_| writer.abort())
        });
        let options = ImportImageOptions { quiet: true, ..ImportImageOptions::default() };
        let responses = docker.import_image_stream(options, body, None);
        let load_result = with_watchdog(&self.engine, responses.try_for_each(check_unpacked)).await;
        match write_task.await.map_err(io::Error::other)? {
            // A broken pipe means that the engine stopped reading, and has said why.
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(self.read_error(error)),
            Ok(()) | Err(_) => load_result
                .and_then(|load_result| load_result.map_err(|error| classify_error(&self.engine, error)))
                .map_err(start_error),
        }
    }
}

/// An engine with containerd keeps an image that it cannot unpack, and reports that as ordinary output.
pub(super) async fn check_unpacked(output: BuildInfo) -> Result<(), Error> {
    let error = output.stream.filter(|line| DockerMessage::UnpackFailed.matches(line));
    error.map_or(Ok(()), |error| Err(Error::DockerStreamError { error }))
}

fn start_error(error: EngineError) -> StartError {
    match StartError::from(error) {
        StartError::Failed(reason) => StartError::Failed(format!("the engine rejected the image: {reason}")),
        error => error,
    }
}

//! Imports images from the store into the engine.

use std::collections::BTreeSet;
use std::io::{self, BufWriter, Write};
use std::sync::Arc;

use bollard::errors::Error;
use bollard::models::BuildInfo;
use bollard::query_parameters::ImportImageOptions;
use futures_util::TryStreamExt;
use tar::{Builder, EntryType, Header};
use temps_core::model::{Artifact, ArtifactKind};

use super::archive::{self, BlobImage};
use super::{ImageManager, classify_error, is_unavailable, long_timeout_client, with_watchdog};
use crate::runtime::StartError;
use crate::runtime::docker::EngineError;
use crate::store::{ChunkPin, DamagedChunk, Entry, EntryKind, Manifest, blob_name};
use crate::stream;

/// Maximum number of import attempts. Another client of the engine may prune an imported image before it is
/// tagged, or the layers that the first attempt leaves out.
const MAX_ATTEMPTS: u32 = 2;
const BLOCK_BYTES: u64 = 512;

/// A stored image whose chunks are pinned.
struct PinnedImage {
    pin: ChunkPin,
    manifest: Manifest,
    blob_image: Option<BlobImage>,
}

impl ImageManager {
    /// Ensures that the engine has the image, with this node's tag. Returns the engine's ID for the image.
    pub(super) async fn import(&self, artifact: &Artifact) -> Result<String, StartError> {
        let ArtifactKind::Image { id, .. } = &artifact.kind else {
            return Err(StartError::Refused("the artifact is not a container image".to_owned()));
        };
        if artifact.is_unstored_image() {
            // If the image is gone, the builder builds it again and the instance gets replaced.
            let image = self.inspect(id).await.map_err(start_error)?;
            let missing_error = || StartError::Unavailable("the image is not stored yet".to_owned());
            return image.map(|_| id.clone()).ok_or_else(missing_error);
        }
        if let Some(engine_image_id) = self.find_and_tag(artifact, id).await? {
            return Ok(engine_image_id);
        }
        let _import_guard = self.import_lock.lock().await;
        if let Some(engine_image_id) = self.find_and_tag(artifact, id).await? {
            return Ok(engine_image_id);
        }
        // Free up space by removing unused images first.
        if let Err(error) = self.prune_images(&self.store.list_with_partial()).await {
            tracing::warn!(%error, "failed to remove old images");
        }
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
        let mut loaded_layers = self.loaded_layers(&image).await?;
        for _ in 0..MAX_ATTEMPTS {
            tracing::info!(
                image = id,
                digest = artifact.digest,
                skipped_layers = loaded_layers.len(),
                "importing image into the engine"
            );
            let is_partial = !loaded_layers.is_empty();
            match self.load(Arc::clone(&image), &artifact.digest, std::mem::take(&mut loaded_layers)).await {
                Err(StartError::Failed(reason)) if is_partial => {
                    tracing::warn!(image = id, reason, "failed to import only the new layers");
                    self.untag(&self.tag_for(&artifact.digest)).await.map_err(start_error)?;
                    continue;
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

    async fn pin_image(&self, digest: &str) -> Result<Option<PinnedImage>, StartError> {
        let (store, digest) = (Arc::clone(&self.store), digest.to_owned());
        let task = tokio::task::spawn_blocking(move || {
            let Some((pin, manifest)) = ChunkPin::for_image(store, &digest)? else { return Ok(None) };
            Ok(Some(PinnedImage { blob_image: BlobImage::read(&pin, &manifest)?, pin, manifest }))
        });
        task.await.map_err(io::Error::other)?.map_err(|error| self.read_error(error))
    }

    /// Evicts the chunk if the error is about a damaged one.
    fn read_error(&self, error: io::Error) -> StartError {
        error.downcast().map_or_else(StartError::from, |DamagedChunk(digest)| {
            tracing::warn!(digest, "a stored chunk is damaged");
            self.store.evict_corrupt(&digest);
            StartError::Damaged
        })
    }

    /// Returns the entries of the layers that the engine already has, as part of the most similar stored image. An
    /// engine reuses a layer only on top of the same layers.
    async fn loaded_layers(&self, image: &PinnedImage) -> Result<BTreeSet<String>, StartError> {
        let Some(BlobImage { layers, .. }) = &image.blob_image else { return Ok(BTreeSet::new()) };
        let uses_containerd = self.uses_containerd().await;
        for digest in self.store.images_with_blobs(layers) {
            let Some(similar) = self.inspect(&self.tag_for(&digest)).await.map_err(start_error)? else {
                continue;
            };
            if uses_containerd {
                // Containerd has the uncompressed form of a layer only if it was loaded in that form.
                let blob_image =
                    self.pin_image(&digest).await.ok().flatten().and_then(|image| image.blob_image);
                if blob_image.map(|image| image.containerd_id()) != similar.id {
                    continue;
                }
            }
            let count =
                layers.iter().zip(archive::inspected_layers(&similar)).take_while(|(a, b)| *a == b).count();
            let (shared, new) = layers.split_at(count);
            return Ok(shared
                .iter()
                .filter(|layer| !new.contains(layer))
                .map(|layer| blob_name(layer))
                .collect());
        }
        Ok(BTreeSet::new())
    }

    /// Looks up the image in the engine and adds this node's tag to it. Returns the engine's image ID, or
    /// `None` if the image is absent.
    async fn find_and_tag(&self, artifact: &Artifact, id: &str) -> Result<Option<String>, StartError> {
        let tag = self.tag_for(&artifact.digest);
        let Some(image) = self.inspect(id).await.map_err(start_error)? else {
            // Containerd assigns its own ID, so look the image up by the tag that it was loaded with.
            let image = if self.uses_containerd().await {
                self.inspect(&tag).await.map_err(start_error)?
            } else {
                None
            };
            return Ok(image.and_then(|image| image.id));
        };
        if !image.repo_tags.unwrap_or_default().contains(&tag) {
            match self.tag(id, &artifact.digest).await {
                Err(error) if is_unavailable(&error) => return Err(start_error(error)),
                // The image was removed in the meantime.
                Err(_) => return Ok(None),
                Ok(()) => {}
            }
        }
        Ok(Some(id.to_owned()))
    }

    /// Sends the image to the engine, without the entries named in `skipped`.
    async fn load(
        &self,
        image: Arc<PinnedImage>,
        digest: &str,
        skipped: BTreeSet<String>,
    ) -> Result<(), StartError> {
        let entries = image.manifest.entries.iter().filter(|entry| !skipped.contains(&entry.name));
        let bytes = entries.fold(0, |sum, entry| entry.size.saturating_add(sum));
        self.check_engine_space(bytes).await.map_err(|error| StartError::Unavailable(error.to_string()))?;
        let docker = long_timeout_client(&self.engine).await.map_err(start_error)?;
        let (tag, uses_containerd) = (self.tag_for(digest), self.uses_containerd().await);
        let (writer, body) = stream::pipe();
        let write_task = tokio::task::spawn_blocking(move || {
            let mut out = BufWriter::with_capacity(stream::PART_BYTES, writer.clone());
            image.write_archive(&tag, &skipped, uses_containerd, &mut out).inspect_err(|_| writer.abort())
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
async fn check_unpacked(output: BuildInfo) -> Result<(), Error> {
    let error = output.stream.filter(|line| line.starts_with("Error unpacking image"));
    error.map_or(Ok(()), |error| Err(Error::DockerStreamError { error }))
}

fn start_error(error: EngineError) -> StartError {
    let reason = error.to_string();
    match error {
        EngineError::Unavailable { .. } => StartError::Unavailable(reason),
        _ if reason.contains("no space left on device") => {
            StartError::Unavailable(format!("no space on this node: {reason}"))
        }
        EngineError::NotFound(_) | EngineError::Conflict(_) | EngineError::Refused(_) => {
            StartError::Failed(format!("the engine rejected the image: {reason}"))
        }
    }
}

impl PinnedImage {
    /// Reassembles the archive, with `tag` as the image's name. Containerd accepts an archive with missing layers only
    /// in the OCI format.
    fn write_archive(
        &self,
        tag: &str,
        skipped: &BTreeSet<String>,
        as_oci: bool,
        out: &mut impl Write,
    ) -> io::Result<()> {
        let mut generated_files = Vec::new();
        for entry in &self.manifest.entries {
            if entry.name == archive::MANIFEST_FILE {
                let untagged = archive::read_metadata(&self.pin, entry)?;
                generated_files
                    .push((entry.name.clone(), archive::with_tag(&untagged, tag).unwrap_or(untagged)));
            } else if !archive::is_omitted(&entry.name) && !skipped.contains(&entry.name) {
                out.write_all(&encode_header(entry)?)?;
                self.pin.read_file(entry, out)?;
                let padding = entry.size.next_multiple_of(BLOCK_BYTES) - entry.size;
                io::copy(&mut io::Read::take(io::repeat(0), padding), out)?;
            }
        }
        generated_files
            .extend(self.blob_image.iter().filter(|_| as_oci).flat_map(|image| image.oci_files(tag)));
        let mut archive = Builder::new(out);
        for (name, content) in generated_files {
            let mut header = Header::new_gnu();
            header.set_mode(0o644);
            header.set_size(content.len() as u64);
            archive.append_data(&mut header, name, content.as_slice())?;
        }
        archive.into_inner()?.flush()
    }
}

/// Encodes the tar header of an entry, preceded by GNU long-name records if needed.
fn encode_header(entry: &Entry) -> io::Result<Vec<u8>> {
    let mut header = Header::new_gnu();
    header.set_mode(entry.mode);
    header.set_mtime(entry.mtime);
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(entry.size);
    header.set_entry_type(match entry.kind {
        EntryKind::File => EntryType::Regular,
        EntryKind::Directory => EntryType::Directory,
        EntryKind::Symlink => EntryType::Symlink,
        EntryKind::Hardlink => EntryType::Link,
    });
    let mut archive = Builder::new(Vec::new());
    match &entry.link {
        Some(link) => archive.append_link(&mut header, &entry.name, link)?,
        None => archive.append_data(&mut header, &entry.name, io::empty())?,
    }
    Ok(archive.get_ref().clone())
}

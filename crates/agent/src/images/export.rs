//! Exports images from the engine into the store.

use std::io;
use std::sync::Arc;

use bollard::models::ImageInspect;
use futures_util::TryFutureExt;
use temps_core::model::{Artifact, ArtifactKind, DEFAULT_ARCH};
use temps_core::text;

use super::blobs::Blobs;
use super::find::has_name;
use super::method::Method;
use super::{CLUSTER_LABEL, ImageManager, archive};
use crate::build::OnBuilt;
use crate::runtime::docker::{EngineError, Limitation};
use crate::store::InsufficientSpace;

#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    #[error("this node's container engine does not have the image {0}")]
    NotFound(String),
    /// The engine is unavailable; the export should be retried.
    #[error("{0}")]
    Transient(String),
    #[error(
        "the image is, or is built on, a patched copy that contains files of earlier releases; use the original, {0}"
    )]
    Patched(String),
    #[error(transparent)]
    NoRoom(#[from] InsufficientSpace),
    #[error("the image cannot be exported: {0}")]
    Failed(String),
}

impl From<io::Error> for ExportError {
    fn from(error: io::Error) -> Self {
        error.downcast().map_or_else(|error| Self::Failed(error.to_string()), Self::NoRoom)
    }
}

impl ExportError {
    fn from_engine(id: &str, error: EngineError) -> Self {
        match error {
            EngineError::Unavailable { .. } => Self::Transient(error.to_string()),
            EngineError::NotFound(_) => Self::NotFound(id.to_owned()),
            EngineError::Conflict(reason) | EngineError::Refused(reason) => Self::Failed(reason),
        }
    }
}

impl ImageManager {
    /// Exports an image from the engine into the store. The image also stays in the engine.
    ///
    /// # Errors
    /// Returns an [`ExportError`] and leaves no partial image in the store.
    pub async fn export(self: &Arc<Self>, id: &str) -> Result<Artifact, ExportError> {
        self.export_with_report(id, "", &|_| {}, |_| {}).await
    }

    /// Like [`Self::export`], but calls `on_found` before it begins to store the image, and `report` with messages
    /// for the user. `scope` is the same for successive images of one application.
    pub(crate) async fn export_with_report(
        self: &Arc<Self>,
        id: &str,
        scope: &str,
        on_found: OnBuilt<'_>,
        mut report: impl FnMut(&str) + Send,
    ) -> Result<Artifact, ExportError> {
        let _untagged_guard = self.protect_untagged_images().await;
        let details = self.inspect(id).await.map_err(|error| ExportError::from_engine(id, error))?;
        let Some(details) = details else {
            return self.stored_release_image(id).ok_or_else(|| ExportError::NotFound(id.to_owned()));
        };
        if let Some(original) = archive::original_id(&details) {
            return Err(ExportError::Patched(original.clone()));
        }
        if details.root_fs.is_none() {
            return Err(ExportError::Failed("the engine lacks some of its layers".to_owned()));
        }
        let layers = archive::inspected_layers(&details);
        let blobs = self.open_blobs(id, &layers).await?;
        let known_sizes: Vec<_> = layers.iter().filter_map(|layer| blobs.size_of(layer)).collect();
        // This is what the engine must pack and stage. Containerd keeps the packed layers and sends them as they are,
        // and the store checks its free space for each chunk.
        let size = match self.uses_containerd().await {
            true => 0,
            false => details.size.and_then(|size| u64::try_from(size).ok()).unwrap_or_default(),
        };
        let new_size = size.saturating_sub(known_sizes.iter().sum());
        self.store.check_space(new_size)?;
        let image_architecture =
            details.architecture.clone().filter(|name| !name.is_empty() && name != DEFAULT_ARCH);
        on_found(Artifact::unstored_image(id.to_owned(), image_architecture.clone()));

        let method = match self.can_push(&details).await {
            true => self.large_changes.choose_method(scope, new_size, size),
            false => Method::Save,
        };
        let mut artifact = match method {
            Method::Push => self.export_by_push(id, size, &blobs, &mut report).await?,
            Method::Save | Method::SaveAndWarmUp => self.export_by_save(id, size, &blobs).await?,
        };
        if method == Method::SaveAndWarmUp {
            self.start_warm_up(id, scope).await;
        }
        if let ArtifactKind::Image { architecture, .. } = &mut artifact.kind {
            *architecture = image_architecture;
        }
        report(&format!(
            "stored the image: {} (new layers: {} of {}; new data: {})",
            text::bytes(artifact.size()),
            layers.len() - known_sizes.len(),
            layers.len(),
            text::bytes(blobs.new_bytes() + artifact.bytes),
        ));
        Ok(artifact)
    }

    /// Returns a release's image if it is in the store. The engine may lack it, or know it by another ID.
    pub(super) fn stored_release_image(&self, image_id: &str) -> Option<Artifact> {
        let state = self.ledger.as_ref()?.state();
        let is_stored_image = |artifact: &&Artifact| {
            matches!(&artifact.kind, ArtifactKind::Image { id, .. } if id == image_id)
                && self.store.has(&artifact.digest)
        };
        state.releases.values().filter_map(|release| release.artifact.as_ref()).find(is_stored_image).cloned()
    }

    async fn open_blobs(&self, id: &str, layers: &[String]) -> io::Result<Arc<Blobs>> {
        let store = Arc::clone(&self.store);
        let id = id.to_owned();
        let layers = layers.to_vec();
        let task = tokio::task::spawn_blocking(move || Blobs::new(&store, &id, &layers));
        task.await.map_err(io::Error::other)?.map(Arc::new)
    }

    /// Whether the engine can reach this process, and the image may get a temporary name. Removing an image's only name
    /// deletes the image, which must not happen to an operator's.
    async fn can_push(&self, image: &ImageInspect) -> bool {
        let is_ours = archive::label(image, CLUSTER_LABEL) == Some(&self.cluster);
        (is_ours || has_name(image))
            && matches!(Limitation::detect(&self.engine).await, Ok(None | Some(Limitation::Selinux)))
    }

    /// Reads the whole archive instead if the push fails.
    async fn export_by_push(
        &self,
        id: &str,
        size: u64,
        blobs: &Arc<Blobs>,
        mut report: impl FnMut(&str) + Send,
    ) -> Result<Artifact, ExportError> {
        let mut fall_back = |error: io::Error| {
            tracing::warn!(image = id, %error, "failed to export only the new layers");
            report("the engine could not export only the new layers; exporting the whole image");
            self.export_by_save(id, size, blobs)
        };
        let mut registry = match self.prepare_push(id, Some(Arc::clone(blobs))).await {
            Ok(registry) => registry,
            Err(error) => return fall_back(error).await,
        };
        let push = self.push_missing_blobs(&mut registry, id, blobs);
        let result = match push.and_then(|config| self.publish(id, config, blobs)).await {
            Ok(artifact) => Ok(artifact),
            Err(error) => fall_back(error).await,
        };
        self.finish_push(registry).await;
        result
    }

    async fn export_by_save(&self, id: &str, size: u64, blobs: &Arc<Blobs>) -> Result<Artifact, ExportError> {
        // The engine stages the archive on its own disk.
        self.check_engine_space(size).await?;
        let config = self.save(id, blobs).await.map_err(|error| ExportError::from_engine(id, error))??;
        Ok(self.publish(id, config, blobs).await?)
    }

    /// Writes the manifest, and tags the image so that it is not pruned before an instance starts from it on this node.
    async fn publish(&self, id: &str, config: String, blobs: &Arc<Blobs>) -> io::Result<Artifact> {
        let blobs = Arc::clone(blobs);
        let artifact =
            tokio::task::spawn_blocking(move || blobs.publish(&config)).await.map_err(io::Error::other)??;
        if let Err(error) = self.tag(id, &artifact.digest).await {
            tracing::warn!(image = id, %error, "failed to tag exported image");
        }
        Ok(artifact)
    }
}

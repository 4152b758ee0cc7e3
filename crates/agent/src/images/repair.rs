//! Repairs the engine's images after a power loss. An [interrupted](super::unsynced) operation may have left
//! layers with empty files, so the repair removes the layers that the operation wrote. The image is imported,
//! pulled or built again when it is next needed.
//!
//! The repair must run before anything else can use those layers, because a layer that is in use cannot be
//! deleted. The engine reuses any layer that it has, even a damaged layer that belongs to no image.

use std::time::Duration;

use bollard::query_parameters::PruneBuildOptions;
use tokio::time::{sleep, timeout};

use super::find::{ImageReference, is_real_name, parse_reference};
use super::unsynced::{Import, Operation, Pull, RecordId};
use super::{CLUSTER_LABEL, ImageManager};
use crate::runtime::docker::EngineError;

/// Maximum number of attempts to finish an interrupted pull. After that the repair gives up, because the
/// image is presumably gone from the registry.
const MAX_PULL_ATTEMPTS: u32 = 10;
/// Maximum time to wait for a repair to finish an interrupted pull. Applies only to operations that need no
/// registry themselves, such as a rollback.
const REGISTRY_PATIENCE: Duration = Duration::from_secs(30);
const REPAIR_INTERVAL: Duration = Duration::from_secs(5);

/// Selects whether a repair retries the pulls that an earlier repair could not finish.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FailedPulls {
    Retry,
    /// Skips the failed pulls. Used by callers that need no registry, so that they do not wait for one.
    Skip,
}

impl ImageManager {
    /// Waits until [`Self::maintain`] has finished its first repair. Call this before asking the engine for
    /// its disk usage. If the disk usage request reads a damaged build cache entry, the engine cannot prune
    /// that entry or its parents until the engine restarts.
    pub async fn wait_until_repaired(&self) {
        // The sender lives as long as `self`.
        let _ = self.is_repaired.subscribe().wait_for(|is_repaired| *is_repaired).await;
    }

    /// Runs the repair periodically. Never returns.
    ///
    /// The first run happens as soon as the engine responds. If it were delayed, an operator might load an
    /// image under the name of an interrupted pull, and the repair would remove that image. Later runs sync
    /// the layers of cancelled builds to disk, so that a clean reboot needs no repair.
    pub(super) async fn keep_repaired(&self) {
        loop {
            match self.repair(FailedPulls::Skip).await {
                Ok(()) => _ = self.is_repaired.send_replace(true),
                Err(error) => tracing::debug!(%error, "the engine's images cannot be repaired yet"),
            }
            sleep(REPAIR_INTERVAL).await;
        }
    }

    /// Undoes the operations that a power loss interrupted. Call this before the engine writes any layer.
    /// Fails only if the engine is unavailable.
    pub(crate) async fn repair(&self, failed_pulls: FailedPulls) -> Result<(), EngineError> {
        let is_pull = |(_, operation): &(RecordId, Operation)| matches!(operation, Operation::Pull(_));
        let _repair_guard = loop {
            match timeout(REGISTRY_PATIENCE, self.repair_lock.lock()).await {
                Ok(guard) => break guard,
                Err(_)
                    if failed_pulls == FailedPulls::Skip
                        && self.unsynced_writes.interrupted().iter().all(is_pull) =>
                {
                    return Ok(());
                }
                Err(_) => {}
            }
        };
        let patience = if failed_pulls == FailedPulls::Skip { REGISTRY_PATIENCE } else { Duration::MAX };
        for (id, operation) in self.unsynced_writes.interrupted() {
            let is_failed_pull = matches!(&operation, Operation::Pull(pull) if pull.failed_attempts > 0);
            if is_failed_pull && failed_pulls == FailedPulls::Skip {
                continue;
            }
            tracing::info!(?operation, "removing the layers that a power loss may have damaged");
            let result = match operation {
                Operation::Import(import) => self.undo_import(&import).await.map(|()| None),
                Operation::Build => self.undo_build().await.map(|()| None),
                Operation::Pull(pull) => self.undo_pull(id, pull, patience).await,
                Operation::BaseImage(reference) => self.undo_base_image(id, reference, patience).await,
            };
            let failed_pull = ignore_refusal(result)?;
            self.sync_engine_disks().await;
            match failed_pull {
                Some(pull) => self.unsynced_writes.replace(id, Operation::Pull(pull)),
                None => self.unsynced_writes.remove(&[id]),
            }
        }
        if !self.unsynced_writes.ended().is_empty() {
            self.sync_engine_disks().await;
        }
        Ok(())
    }

    /// Deletes each layer in `layers` that is unused. The engine's API has no call for that, so this starts
    /// an import that is designed to fail. The import acquires the existing layers, fails at a missing layer,
    /// and releases the acquired layers. The engine then deletes each released layer that has no other user.
    pub(super) async fn remove_unused_layers(&self, layers: &[String]) -> Result<(), EngineError> {
        // Skip this with the containerd image store, which garbage-collects unused layers itself. It would
        // also keep the incomplete image from the failed import.
        if self.uses_containerd().await {
            return Ok(());
        }
        let missing_layer = "0".repeat(64);
        match self.load_placeholder(&[layers, &[missing_layer]].concat(), None).await {
            Err(error) if error.is_unavailable() => Err(error),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    async fn undo_import(&self, import: &Import) -> Result<(), EngineError> {
        ignore_refusal(self.untag(&import.tag).await)?;
        ignore_refusal(self.remove_unnamed_images(Some(&import.image_id)).await)?;
        self.remove_unused_layers(&import.layers).await
    }

    /// Undoes an interrupted build. Prunes the whole build cache, because the build may also have damaged
    /// older entries, such as its cache mounts.
    async fn undo_build(&self) -> Result<(), EngineError> {
        ignore_refusal(self.remove_unnamed_images(None).await)?;
        self.prune_build_cache(PruneBuildOptions { all: Some(true), ..PruneBuildOptions::default() })
            .await
            .map(drop)
    }

    /// Removes the unnamed images that this cluster built. Also removes the image `image_id` if it is
    /// unnamed.
    async fn remove_unnamed_images(&self, image_id: Option<&str>) -> Result<(), EngineError> {
        for image in self.list([("dangling", vec!["true".to_owned()])]).await? {
            let is_ours =
                image.labels.get(CLUSTER_LABEL) == Some(&self.cluster) || image_id == Some(&image.id);
            if is_ours && !image.repo_digests.iter().any(|name| is_real_name(name)) {
                self.untag(&image.id).await?;
            }
        }
        Ok(())
    }

    async fn undo_base_image(
        &self,
        id: RecordId,
        reference: String,
        patience: Duration,
    ) -> Result<Option<Pull>, EngineError> {
        // Do nothing if the engine has an image with this reference. That image must be older than the
        // interrupted build, because builds do not tag the images that they pull.
        if self.inspect(&reference).await?.is_some() {
            return Ok(None);
        }
        self.undo_pull(id, Pull { reference, previous_id: None, failed_attempts: 0 }, patience).await
    }

    /// Undoes an interrupted pull by completing the pull and then removing the image. Completing it is
    /// necessary, because only the registry knows which layers belong to the image. Returns the pull if it
    /// must be retried.
    async fn undo_pull(
        &self,
        id: RecordId,
        pull: Pull,
        patience: Duration,
    ) -> Result<Option<Pull>, EngineError> {
        if self.is_unchanged(&pull).await? {
            self.unsynced_writes.replace(id, Operation::Pull(Pull { failed_attempts: 0, ..pull.clone() }));
            let result = timeout(patience, self.request_pull(&pull.reference)).await;
            if let Err(reason) = result.unwrap_or_else(|_| Ok(Err("it takes too long".to_owned())))? {
                tracing::warn!(image = pull.reference, reason, "failed to finish an interrupted pull");
                let failed_attempts = pull.failed_attempts + 1;
                return Ok((failed_attempts < MAX_PULL_ATTEMPTS).then_some(Pull { failed_attempts, ..pull }));
            }
        } else if pull.failed_attempts > 0 {
            // Keep the image. The last attempt to pull it failed, so an operator must have provided it since
            // then.
            return Ok(None);
        }
        if !self.is_unchanged(&pull).await? {
            self.restore_name(&pull).await?;
        }
        Ok(None)
    }

    /// Whether `pull.reference` resolves to the same image as before the pull. Also `true` if there was no
    /// such image then and there is none now.
    async fn is_unchanged(&self, pull: &Pull) -> Result<bool, EngineError> {
        match self.inspect(&pull.reference).await {
            // An unreadable image counts as changed: it is the damaged result of the pull.
            Err(EngineError::Refused(_)) => Ok(false),
            result => Ok(result?.and_then(|image| image.id) == pull.previous_id),
        }
    }

    /// Removes the name `pull.reference` from the pulled image, and gives the name back to the image that had
    /// it before, if any. The engine deletes the pulled image if it has no other tag.
    async fn restore_name(&self, pull: &Pull) -> Result<(), EngineError> {
        if let Some(ImageReference::Tag { repository, tag }) = parse_reference(&pull.reference) {
            self.untag(&pull.reference).await?;
            let Some(previous_id) = &pull.previous_id else { return Ok(()) };
            return self.add_name(previous_id, repository, tag).await;
        }
        // Keep the digest reference if the image also has tags. Some engines remove the tags along with the
        // digest, and an operator may have created those tags.
        let image = ignore_refusal(self.inspect(&pull.reference).await)?;
        let tags = image.and_then(|image| image.repo_tags).unwrap_or_default();
        if tags.iter().any(|tag| !tag.contains('@')) { Ok(()) } else { self.untag(&pull.reference).await }
    }
}

/// Logs and ignores the engine's refusal of a repair step, so that one refused step cannot block all
/// deployments.
fn ignore_refusal<T: Default>(result: Result<T, EngineError>) -> Result<T, EngineError> {
    match result {
        Err(error) if !error.is_unavailable() => {
            tracing::warn!(%error, "the engine refused a step of the repair of its images");
            Ok(T::default())
        }
        result => result,
    }
}

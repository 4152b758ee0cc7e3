//! Tracks the image names that this node has pulled into the engine, and removes each name once no release
//! needs it.
//!
//! The engine does not record who pulled an image, so the node keeps a list. A name that existed before the
//! pull belongs to the operator and is never listed. If the operator reassigns a name to another image, the
//! name is dropped from the list.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bollard::models::ImageInspect;
use serde::{Deserialize, Serialize};
use temps_core::model::{ClusterState, Millis, Release, Source};
use temps_ledger::wall_clock;
use tokio::sync::Mutex;

use super::ImageManager;
use super::find::{FindError, Lookup, has_name};
use crate::files;
use crate::runtime::docker::EngineError;

/// How long a pulled image is kept if no release refers to it yet. The user may still be about to confirm the
/// deployment.
const UNREFERENCED_IMAGE_TTL: Millis = 60 * 60 * 1_000;
/// Age at which a base image is refreshed. When a build uses an older image, the node pulls it again after
/// the build, so that the next build gets the new version.
const BASE_IMAGE_REFRESH_AGE: Millis = 7 * DAY;
/// A base image that has not been pulled for this long counts as unused.
const BASE_IMAGE_TTL: Millis = 90 * DAY;
/// Maximum number of base images to keep, so that branches with many different base images cannot fill the
/// disk.
const MAX_BASE_IMAGES: usize = 10;
const DAY: Millis = 24 * 60 * 60 * 1_000;

/// The persistent list of pulled image names.
#[derive(Debug)]
pub(super) struct PulledImages {
    file: PathBuf,
    records: Mutex<Vec<PullRecord>>,
}

/// A tag or a repository digest that a pull added.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct PullRecord {
    /// The tag or repository digest, as the engine reports it.
    name: String,
    /// ID of the image that the name pointed to.
    id: String,
    /// Time of the last pull, in Unix milliseconds.
    #[serde(rename = "at")]
    pulled_at: Millis,
    /// ID of the cluster's newest release at the time of the pull.
    #[serde(rename = "after")]
    last_release: u64,
    /// Whether a build has used the image as its base.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_base: bool,
}

impl PulledImages {
    pub(super) fn open(file: PathBuf) -> io::Result<Self> {
        let records = files::read_json(&file)?.value().unwrap_or_default();
        Ok(Self { file, records: Mutex::new(records) })
    }

    fn save(&self, records: &[PullRecord]) {
        if let Err(error) = files::write_json(&self.file, &records) {
            tracing::warn!(%error, "cannot save the list of pulled images");
        }
    }
}

impl PullRecord {
    /// Whether an image reference from BuildKit matches this record's name. BuildKit includes the default
    /// registry in references, and the engine omits it.
    fn has_name(&self, reference: &str) -> bool {
        match reference.split_once('@') {
            Some((_, digest)) => self.name.ends_with(digest),
            None => {
                matches!(reference.strip_suffix(&self.name), Some("" | "docker.io/" | "docker.io/library/"))
            }
        }
    }

    /// Whether the pulled image must be kept. `retained_images` holds the source image IDs of the retained
    /// releases.
    fn is_needed(&self, state: &ClusterState, retained_images: &BTreeSet<&str>, now: Millis) -> bool {
        let references_image = |release: &Release| {
            release.id.0 > self.last_release && source_image_id(release) == Some(&self.id)
        };
        retained_images.contains(self.id.as_str())
            || self.is_base && now.saturating_sub(self.pulled_at) < BASE_IMAGE_TTL
            || now.saturating_sub(self.pulled_at) < UNREFERENCED_IMAGE_TTL
                && !state.releases.values().any(references_image)
    }
}

impl ImageManager {
    /// Records in the ledger's task status whether the periodic cleanup named `task` succeeded. Returns the
    /// cleanup's value, or `None` if it failed.
    pub(crate) fn record_cleanup<T>(
        &self,
        task: &str,
        result: Result<T, impl std::fmt::Display>,
    ) -> Option<T> {
        match &self.ledger {
            Some(ledger) => ledger.tasks().record(task, result),
            None => result.ok(),
        }
    }

    /// Returns all tags and repository digests in the engine, mapped to their image IDs.
    pub(super) async fn image_names(&self) -> Result<BTreeMap<String, String>, EngineError> {
        let mut names = BTreeMap::new();
        for image in self.list([]).await? {
            let image_names = image.repo_tags.into_iter().chain(image.repo_digests);
            names.extend(image_names.map(|name| (name, image.id.clone())));
        }
        Ok(names)
    }

    /// Records the image names that a pull from `repository` added. `names_before` is the result of
    /// [`Self::image_names`] before the pull.
    pub(super) async fn record_pull(
        &self,
        repository: &str,
        image: &ImageInspect,
        names_before: &BTreeMap<String, String>,
    ) {
        let (Some(ledger), Some(id)) = (&self.ledger, &image.id) else { return };
        let last_release_id = ledger.state().last_ids.release;
        let mut records = self.pulled_images.records.lock().await;
        // Engines may add or drop the default registry prefix, so compare only the last path component.
        let in_repository =
            |name: &&String| last_component(repository_of(name)) == last_component(repository);
        for name in image.repo_tags.iter().chain(&image.repo_digests).flatten().filter(in_repository) {
            let was_pulled =
                |old_id: &String| records.iter().any(|pull| pull.name == *name && pull.id == *old_id);
            if names_before.get(name).is_none_or(was_pulled) {
                let is_base = records.iter().any(|pull| pull.name == *name && pull.is_base);
                records.retain(|pull| pull.name != *name);
                records.push(PullRecord {
                    name: name.clone(),
                    id: id.clone(),
                    pulled_at: wall_clock(),
                    last_release: last_release_id,
                    is_base,
                });
            }
        }
        self.pulled_images.save(&records);
    }

    /// Whether the local image with this tag was pulled from `repository`, or pushed to it.
    pub(super) async fn came_from_registry(&self, repository: &str, tag: &str) -> Result<bool, EngineError> {
        let Some(ImageInspect { id: Some(id), repo_digests, .. }) = self.inspect(tag).await? else {
            return Ok(false);
        };
        // The containerd image store gives every image its own ID as a digest, so there only the record tells.
        let is_from_registry = |digest: &String| {
            last_component(repository_of(digest)) == last_component(repository) && !digest.ends_with(&id)
        };
        let records = self.pulled_images.records.lock().await;
        Ok(repo_digests.iter().flatten().any(is_from_registry)
            || records.iter().any(|pull| pull.has_name(tag) && pull.id == id))
    }

    /// Tags the base images of a finished build in the engine, so that the next build needs no registry. This
    /// is needed because BuildKit does not tag the images that it pulls. `was_refreshed` is set if the build
    /// checked the registry for newer images.
    pub(crate) async fn keep_base_images(self: Arc<Self>, references: BTreeSet<String>, was_refreshed: bool) {
        for reference in references {
            if let Err(error) = self.keep_base_image(&reference, was_refreshed).await {
                tracing::warn!(reference, %error, "cannot keep a base image; the next build needs its registry");
            }
        }
    }

    async fn keep_base_image(&self, reference: &str, was_refreshed: bool) -> Result<(), FindError> {
        if let Some(image) = self.inspect(reference).await? {
            let records = self.pulled_images.records.lock().await;
            // Refresh the image only if this node pulled it. An image that the operator provided must stay
            // unchanged.
            let own =
                records.iter().find(|pull| pull.has_name(reference) && Some(&pull.id) == image.id.as_ref());
            let is_old =
                |pull: &PullRecord| wall_clock().saturating_sub(pull.pulled_at) >= BASE_IMAGE_REFRESH_AGE;
            if !own.is_some_and(|pull| was_refreshed || is_old(pull) || !pull.is_base) {
                return Ok(());
            }
        }
        self.find_with(reference, Lookup::Refresh).await?;
        let mut records = self.pulled_images.records.lock().await;
        for pull in records.iter_mut().filter(|pull| pull.has_name(reference)) {
            pull.is_base = true;
            // If the image is pinned by digest, update `pulled_at` on every use. Such an image is never
            // pulled again, so it would expire while still in use.
            pull.pulled_at = if reference.contains('@') { wall_clock() } else { pull.pulled_at };
        }
        records.sort_by_key(|pull| Reverse(pull.pulled_at));
        records
            .iter_mut()
            .filter(|pull| pull.is_base)
            .skip(MAX_BASE_IMAGES)
            .for_each(|pull| pull.is_base = false);
        self.pulled_images.save(&records);
        Ok(())
    }

    /// Protects pulled images from cleanup until the returned guard is dropped. Without the copy that was checked,
    /// BuildKit would ask the registry, and might pick another variant of the image.
    pub(crate) async fn protect_pulled_images(&self) -> tokio::sync::RwLockReadGuard<'_, ()> {
        self.pulled_lock.read().await
    }

    /// Removes the pulled image names that no retained release needs. The engine deletes an image when its
    /// last name is removed.
    pub(crate) async fn remove_pulled_images(&self) -> Result<(), EngineError> {
        let (Some(ledger), Ok(_guard)) = (&self.ledger, self.pulled_lock.try_write()) else { return Ok(()) };
        let mut records = self.pulled_images.records.lock().await;
        if records.is_empty() {
            return Ok(());
        }
        let state = ledger.state();
        let retained_releases = state.retained_releases();
        let retained_images =
            retained_releases.iter().filter_map(|id| source_image_id(state.releases.get(id)?)).collect();
        let unneeded_records: Vec<_> = records
            .iter()
            .filter(|p| !p.is_needed(&state, &retained_images, wall_clock()))
            .cloned()
            .collect();
        for pull in unneeded_records {
            if self.remove_image_name(&pull).await? {
                records.retain(|other| *other != pull);
                self.pulled_images.save(&records);
            }
        }
        Ok(())
    }

    /// Removes one image name. Returns `false` if removal must wait, either because a container uses the
    /// image or because the repository still has a tag.
    async fn remove_image_name(&self, pull: &PullRecord) -> Result<bool, EngineError> {
        let image = self.inspect(&pull.name).await?;
        let Some(image) = image.filter(|image| image.id.as_ref() == Some(&pull.id)) else {
            return self.remove_if_unnamed(&pull.id).await;
        };
        // Some engines also remove a repository's tags when its digest is removed.
        let in_same_repository = |tag: &String| repository_of(tag) == repository_of(&pull.name);
        if pull.name.contains('@') && image.repo_tags.iter().flatten().any(in_same_repository) {
            return Ok(false);
        }
        self.remove_unless_in_use(&pull.name).await
    }

    /// Removes an image that has lost its names. With containerd, a repository digest is no name of its own, and
    /// vanishes when the tag moves to another image. Returns `false` if a container uses the image.
    async fn remove_if_unnamed(&self, id: &str) -> Result<bool, EngineError> {
        match self.inspect(id).await? {
            Some(image) if !has_name(&image) => self.remove_unless_in_use(id).await,
            Some(_) | None => Ok(true),
        }
    }

    async fn remove_unless_in_use(&self, name: &str) -> Result<bool, EngineError> {
        match self.remove(name).await {
            Ok(()) | Err(EngineError::NotFound(_)) => {
                tracing::info!(image = name, "removed unused pulled image");
                Ok(true)
            }
            Err(EngineError::Conflict(_)) => Ok(false),
            Err(error) => Err(error),
        }
    }
}

fn source_image_id(release: &Release) -> Option<&str> {
    match &release.source {
        Source::Image { id, .. } => Some(id),
        Source::Bundle { .. } | Source::Build { .. } => None,
    }
}

/// Strips the tag or digest: `host:5000/app:1` and `host:5000/app@sha256:…` both give `host:5000/app`.
fn repository_of(name: &str) -> &str {
    name.split_once('@').or_else(|| name.rsplit_once(':')).map_or(name, |(repository, _)| repository)
}

fn last_component(repository: &str) -> &str {
    repository.rsplit('/').next().unwrap_or(repository)
}

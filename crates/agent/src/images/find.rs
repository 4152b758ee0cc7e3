//! Resolves image references on this node, and pulls the images if requested.

use bollard::models::ImageInspect;
use temps_core::model::ArtifactKind;

use super::unsynced::{Operation, Pull};
use super::{FailedPulls, ImageManager, archive, is_internal_image};
use crate::runtime::docker::EngineError;
use crate::store::{is_digest, is_image_id};

const MAX_REFERENCE_BYTES: usize = 512;
/// Prefix of the names that containerd gives to unnamed images.
const DANGLING_PREFIX: &str = "moby-dangling@";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundImage {
    /// The engine's ID for the image. For an unnamed image that belongs to a release, this is instead the ID
    /// that the release has recorded, which can differ from the engine's ID.
    pub id: String,
    /// Whether a registry or an operator has named the image. Only releases can refer to an unnamed image.
    pub named: bool,
    pub warning: Option<String>,
}

impl FoundImage {
    fn from_inspect(image: &ImageInspect) -> Option<Self> {
        let mut names = image.repo_tags.iter().chain(&image.repo_digests).flatten();
        let has_external_name = names.any(|name| is_real_name(name) && !is_internal_image(name));
        Some(Self {
            id: image.id.clone().filter(|id| is_image_id(id))?,
            named: has_external_name,
            warning: None,
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FindError {
    #[error("{0:?} is not a valid image name; use `name`, `name:tag`, `name@sha256:…` or `sha256:…`")]
    InvalidReference(String),
    /// The image is not on this node and could not be pulled, or pulling was not requested.
    #[error("{0}")]
    NotFound(String),
    /// The engine is unavailable; the lookup should be retried.
    #[error("{0}")]
    Transient(String),
}

impl From<EngineError> for FindError {
    fn from(error: EngineError) -> Self {
        match error {
            EngineError::Unavailable { .. } => Self::Transient(error.to_string()),
            error => Self::NotFound(error.into_reason()),
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum ImageReference<'a> {
    /// An engine image ID.
    Id(String),
    /// A content digest in a repository.
    Digest { repository: &'a str, digest: &'a str },
    /// A mutable tag in a repository.
    Tag { repository: &'a str, tag: &'a str },
}

/// How new the image of a tag must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lookup {
    /// Does not ask the registry.
    Local,
    /// Asks the registry, and uses any local image if that fails.
    Refresh,
    /// Asks the registry, and does not use an earlier copy from it.
    Current,
}

impl ImageManager {
    /// Resolves an image reference. With `pull`, tries the registry first, and falls back only to a local image
    /// that did not come from there. An image referenced by digest is never pulled if it exists locally.
    ///
    /// # Errors
    /// See [`FindError`].
    pub async fn find(&self, reference: &str, pull: bool) -> Result<FoundImage, FindError> {
        self.find_with(reference, if pull { Lookup::Current } else { Lookup::Local }).await
    }

    pub(super) async fn find_with(&self, reference: &str, lookup: Lookup) -> Result<FoundImage, FindError> {
        let mut image = self.resolve(reference, lookup).await?;
        if image.named
            && let Err(reason) = self.fetch_skipped_layers(&image.id).await?
        {
            // Some engines can export the image anyway, if the store has the missing layers.
            let warning = format!("some layers of {reference} could not be pulled ({reason})");
            image.warning.get_or_insert(warning);
        }
        Ok(image)
    }

    async fn resolve(&self, reference: &str, lookup: Lookup) -> Result<FoundImage, FindError> {
        let pull = lookup != Lookup::Local;
        let parsed_reference =
            parse_reference(reference).ok_or_else(|| FindError::InvalidReference(reference.to_owned()))?;
        self.repair(FailedPulls::Skip).await?;
        let not_found_error = || not_found(reference, "this node does not have it");
        let (repository, full_name, is_pinned) = match parsed_reference {
            ImageReference::Id(id) => {
                let image = self.find_local(&id).await?;
                let stored_image =
                    || self.stored_release_image(&id).map(|_| FoundImage { id, named: false, warning: None });
                return image.or_else(stored_image).ok_or_else(not_found_error);
            }
            ImageReference::Digest { repository, .. } => (repository, reference.to_owned(), true),
            // Always add the tag; otherwise the engine would treat a name such as `6e2` as an ID prefix.
            ImageReference::Tag { repository, tag } => (repository, format!("{repository}:{tag}"), false),
        };
        if is_internal_image(repository) {
            // Internal tags are resolved only locally, never by a registry.
            return self.find_local(&full_name).await?.ok_or_else(not_found_error);
        }
        if pull {
            self.remove_unused_images().await;
        }
        let local_image = match (self.find_local(&full_name).await?, pull) {
            (Some(image), pull) if is_pinned || !pull => return Ok(image),
            (None, false) => {
                return Err(not_found(
                    reference,
                    "this node does not have it; enable pulling or pull the image manually",
                ));
            }
            (local_image, _) => local_image,
        };
        let names_before_pull = self.image_names().await?;
        match (self.pull(&full_name).await?, local_image) {
            (Ok(()), _) => {
                let missing_after_pull_error = || not_found(reference, "it disappeared after being pulled");
                let image = self.inspect(&full_name).await?.ok_or_else(missing_after_pull_error)?;
                self.record_pull(repository, &image, &names_before_pull).await;
                FoundImage::from_inspect(&image).ok_or_else(missing_after_pull_error)
            }
            (Err(reason), Some(image)) => {
                if lookup == Lookup::Current && self.came_from_registry(repository, &full_name).await? {
                    return Err(FindError::NotFound(format!(
                        "its copy of {reference} may be outdated; to deploy that copy anyway, name the image {}. The tag could not be pulled: {reason}",
                        image.id
                    )));
                }
                let warning = format!(
                    "{reference} could not be pulled ({reason}); using this node's local image {}",
                    image.id
                );
                Ok(FoundImage { warning: Some(warning), ..image })
            }
            (Err(reason), None) => Err(not_found(
                reference,
                &format!("this node does not have it, and it could not be pulled ({reason})"),
            )),
        }
    }

    /// Returns the ID of an image that the node itself needs, and pulls it if it is missing. It is never pruned.
    ///
    /// # Errors
    /// See [`FindError`].
    pub async fn ensure_tool_image(&self, reference: &str) -> Result<String, FindError> {
        if let Ok(image) = self.find(reference, false).await {
            return Ok(image.id);
        }
        if let Some(ImageReference::Tag { .. } | ImageReference::Digest { .. }) = parse_reference(reference) {
            let pull_error = |reason| not_found(reference, &format!("it could not be pulled ({reason})"));
            self.pull(reference).await?.map_err(pull_error)?;
        }
        Ok(self.find(reference, false).await?.id)
    }

    async fn find_local(&self, name: &str) -> Result<Option<FoundImage>, EngineError> {
        let Some(image) = self.inspect(name).await? else { return Ok(None) };
        let mut found = FoundImage::from_inspect(&image);
        if let Some(found) = found.as_mut().filter(|found| !found.named)
            && archive::original_id(&image).is_none()
            && let Some(id) = self.id_in_release(&image)
        {
            found.id = id;
        }
        Ok(found)
    }

    /// Returns the image ID that a release has recorded for this image. With the containerd image store, the
    /// recorded ID differs from the engine's ID.
    fn id_in_release(&self, image: &ImageInspect) -> Option<String> {
        let state = self.ledger.as_ref()?.state();
        let tags = image.repo_tags.as_ref()?;
        let mut artifacts = state.releases.values().filter_map(|release| release.artifact.as_ref());
        let artifact = artifacts.find(|artifact| {
            self.store.has(&artifact.digest) && tags.contains(&self.tag_for(&artifact.digest))
        })?;
        let ArtifactKind::Image { id, .. } = &artifact.kind else { return None };
        Some(id.clone())
    }

    /// Pulls an image. The outer error means that the engine is unavailable; the inner error is the reason
    /// why the pull failed.
    async fn pull(&self, reference: &str) -> Result<Result<(), String>, EngineError> {
        self.repair(FailedPulls::Retry).await?;
        let previous_id = self.inspect(reference).await?.and_then(|image| image.id);
        let pull = Pull { reference: reference.to_owned(), previous_id, failed_attempts: 0 };
        let result = self.write_durably(Operation::Pull(pull), self.request_pull(reference)).await;
        result.unwrap_or_else(|error| Ok(Err(format!("the pull cannot be recorded: {error}"))))
    }
}

/// Whether `name` is more than an engine's placeholder for an unnamed image.
pub(super) fn is_real_name(name: &str) -> bool {
    !name.starts_with('<') && !name.starts_with(DANGLING_PREFIX)
}

pub(super) fn has_name(image: &ImageInspect) -> bool {
    image.repo_tags.iter().chain(&image.repo_digests).flatten().any(|name| is_real_name(name))
}

fn not_found(reference: &str, reason: &str) -> FindError {
    FindError::NotFound(format!("there is no image {reference}: {reason}"))
}

pub(super) fn parse_reference(reference: &str) -> Option<ImageReference<'_>> {
    if reference.len() > MAX_REFERENCE_BYTES {
        return None;
    }
    if is_digest(reference) {
        return Some(ImageReference::Id(format!("sha256:{reference}")));
    }
    if is_image_id(reference) {
        return Some(ImageReference::Id(reference.to_owned()));
    }
    if let Some((name, digest)) = reference.split_once('@') {
        let repository = split_tag(name).map_or(name, |(repository, _)| repository);
        return (is_repository(repository) && is_image_id(digest))
            .then_some(ImageReference::Digest { repository, digest });
    }
    let (repository, tag) = split_tag(reference).unwrap_or((reference, "latest"));
    // This is a malformed image ID, not a repository.
    if repository == "sha256" {
        return None;
    }
    (is_repository(repository) && is_tag(tag)).then_some(ImageReference::Tag { repository, tag })
}

/// Splits an image name into repository and tag. A colon before the last slash marks a port, not a tag.
fn split_tag(name: &str) -> Option<(&str, &str)> {
    name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/'))
}

fn is_tag(tag: &str) -> bool {
    let is_allowed_byte = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'.' | b'-');
    (1..=128).contains(&tag.len()) && tag.bytes().all(is_allowed_byte) && !tag.starts_with(['.', '-'])
}

/// Validates a repository name. Rejects anything that could change the path of an engine API request.
fn is_repository(repository: &str) -> bool {
    let has_host = repository.contains('/');
    repository.split('/').enumerate().all(|(index, part)| {
        let is_host = has_host && index == 0;
        let is_allowed_byte = |b: u8| {
            b.is_ascii_lowercase()
                || b.is_ascii_digit()
                || matches!(b, b'_' | b'.' | b'-')
                || (is_host && (b.is_ascii_uppercase() || b == b':'))
        };
        part.starts_with(|c: char| c.is_ascii_alphanumeric()) && part.bytes().all(is_allowed_byte)
    })
}

#[cfg(test)]
mod tests;

//! Tags images so that the engine keeps them, and removes unused images.

use std::collections::{BTreeSet, HashMap};

use bollard::models::{ImageInspect, ImageSummary};
use bollard::query_parameters::{ListImagesOptions, RemoveImageOptions, TagImageOptions};

use super::ImageManager;
use super::watchdog::{classify_error, short_timeout_client};
use crate::runtime::docker::EngineError;

/// Label that names the cluster an image was built for.
pub(crate) const CLUSTER_LABEL: &str = "dev.temps.cluster";
/// Label that names the node that built an image.
pub(crate) const NODE_LABEL: &str = "dev.temps.node";

/// Whether a reference is in a `temps-<cluster>` repository, where a cluster keeps its release images, or is the
/// temporary name of an image that is being [pushed](super::push).
pub(crate) fn is_internal_image(reference: &str) -> bool {
    if let Some((repository, _)) = loopback_path(reference).and_then(|path| path.split_once('/')) {
        return is_cluster_repository(repository);
    }
    short_name(reference).split([':', '@']).next().is_some_and(is_cluster_repository)
}

/// Returns a reference without the prefixes that engines add by default.
pub(super) fn short_name(reference: &str) -> &str {
    let default_prefixes = ["docker.io/", "index.docker.io/", "localhost/", "library/"];
    default_prefixes.iter().fold(reference, |name, prefix| name.strip_prefix(prefix).unwrap_or(name))
}

/// Returns the rest of a reference to a registry on the loopback interface.
fn loopback_path(reference: &str) -> Option<&str> {
    Some(reference.strip_prefix("127.0.0.1:")?.split_once('/')?.1)
}

fn is_cluster_repository(repository: &str) -> bool {
    let cluster = repository.strip_prefix("temps-");
    cluster.is_some_and(|digits| digits.len() == 12 && digits.bytes().all(|b| b.is_ascii_hexdigit()))
}

impl ImageManager {
    /// Inspects an image. Returns `None` if the engine does not have it.
    pub(super) async fn inspect(&self, name: &str) -> Result<Option<ImageInspect>, EngineError> {
        match self.request_inspection(name).await {
            Ok(image) => Ok(Some(image)),
            Err(EngineError::NotFound(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Inspects the image `name`. If the engine cannot read the image, removes this node's `tag` from it and
    /// returns `None`, so that the image is imported again.
    pub(super) async fn inspect_or_discard(
        &self,
        name: &str,
        tag: &str,
    ) -> Result<Option<ImageInspect>, EngineError> {
        let reason = match self.inspect(name).await {
            Ok(Some(image)) if image.root_fs.is_none() => "it lacks layers".to_owned(),
            Err(EngineError::Refused(reason)) => reason,
            result => return result,
        };
        tracing::warn!(tag, reason, "removing an image that the engine cannot read");
        self.untag(tag).await.map(|()| None)
    }

    /// Applies this node's tag for the artifact `digest` to the image `id`.
    pub(super) async fn tag(&self, id: &str, digest: &str) -> Result<(), EngineError> {
        self.add_name(id, &self.repository, &self.short_tag(digest)).await
    }

    pub(super) async fn add_name(&self, id: &str, repository: &str, tag: &str) -> Result<(), EngineError> {
        let options = TagImageOptions { repo: Some(repository.to_owned()), tag: Some(tag.to_owned()) };
        self.map_engine_error(short_timeout_client(&self.engine).await?.tag_image(id, Some(options)).await)
    }

    /// Removes a tag. Removing the last tag deletes the image, unless a container uses it. Parent layers are
    /// kept, because they may be shared with images that Temps does not manage.
    pub(super) async fn untag(&self, tag: &str) -> Result<(), EngineError> {
        match self.remove(tag).await {
            Ok(()) | Err(EngineError::NotFound(_) | EngineError::Conflict(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Removes:
    ///
    /// - this node's tags for artifacts that are not in `keep`
    /// - pulled images that no release needs
    /// - temporary names left by interrupted exports
    /// - untagged images left by this node's builds
    ///
    /// Keeps images that are in use or do not belong to this node.
    ///
    /// # Errors
    /// Fails if the engine is unavailable.
    pub async fn prune_images(&self, keep: &BTreeSet<String>) -> Result<(), EngineError> {
        self.remove_pulled_images().await?;
        let tag_prefix = format!("{}:{}-", self.repository, self.node);
        let images = self.list([("reference", vec![format!("{tag_prefix}*")])]).await?;
        for tag in images.iter().flat_map(|image| &image.repo_tags) {
            let Some(short_digest) = tag.strip_prefix(&tag_prefix).and_then(|rest| rest.split('-').next())
            else {
                continue;
            };
            match keep
                .range(short_digest.to_owned()..)
                .next()
                .filter(|digest| digest.starts_with(short_digest))
            {
                Some(digest) if self.tag_for(digest) == *tag => continue,
                // Replace the guessable tags created by versions before 0.8.
                Some(digest) => self.tag(tag, digest).await?,
                None => tracing::info!(digest = short_digest, "removing unused image"),
            }
            self.untag(tag).await?;
        }
        // Do not remove untagged images during a build or import, because the new image has no tag yet.
        let Ok(_guard) = self.untagged_lock.try_write() else { return Ok(()) };
        let push_prefix = self.push_prefix();
        let images = self.list([("reference", vec![format!("127.0.0.1:*/{push_prefix}*")])]).await?;
        for name in images.iter().flat_map(|image| &image.repo_tags) {
            if loopback_path(name).is_some_and(|path| path.starts_with(&push_prefix)) {
                self.untag(name).await?;
            }
        }
        let labels = vec![format!("{CLUSTER_LABEL}={}", self.cluster), format!("{NODE_LABEL}={}", self.node)];
        let filters = || [("dangling", vec!["true".to_owned()]), ("label", labels.clone())];
        // Removing a dangling image exposes its parent, so repeat until nothing changes.
        let mut previous_ids = Vec::new();
        loop {
            let dangling_ids: Vec<_> =
                self.list(filters()).await?.into_iter().map(|image| image.id).collect();
            if dangling_ids == previous_ids {
                return Ok(());
            }
            for id in &dangling_ids {
                self.remove_if_untagged(id).await?;
            }
            previous_ids = dangling_ids;
        }
    }

    /// Frees space before a build, pull or import. A failure is only logged.
    pub(crate) async fn remove_unused_images(&self) {
        if let Err(error) = self.prune_images(&self.store.list_with_partial()).await {
            tracing::warn!(%error, "failed to remove old images");
        }
    }

    /// Removes an image, unless it is in use or has been tagged since it was listed.
    async fn remove_if_untagged(&self, id: &str) -> Result<(), EngineError> {
        let history = short_timeout_client(&self.engine).await?.image_history(id).await;
        match self.map_engine_error(history).map(|history| history.into_iter().next()) {
            Ok(Some(image)) if image.tags.is_empty() => self.untag(&image.id).await,
            Ok(_) | Err(EngineError::NotFound(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    pub(super) async fn list<const N: usize>(
        &self,
        filters: [(&str, Vec<String>); N],
    ) -> Result<Vec<ImageSummary>, EngineError> {
        let filters: HashMap<_, _> =
            filters.into_iter().map(|(key, values)| (key.to_owned(), values)).collect();
        let options = ListImagesOptions { filters: Some(filters), ..ListImagesOptions::default() };
        self.map_engine_error(short_timeout_client(&self.engine).await?.list_images(Some(options)).await)
    }

    /// Removes one tag or image, keeping its parent layers.
    pub(super) async fn remove(&self, name: &str) -> Result<(), EngineError> {
        let options = RemoveImageOptions { force: false, noprune: true, ..RemoveImageOptions::default() };
        self.map_engine_error(
            short_timeout_client(&self.engine).await?.remove_image(name, Some(options), None).await,
        )
        .map(drop)
    }

    fn map_engine_error<T>(&self, result: Result<T, bollard::errors::Error>) -> Result<T, EngineError> {
        result.map_err(|error| classify_error(&self.engine, error))
    }
}

#[cfg(test)]
mod tests {
    use super::is_internal_image;

    #[test]
    fn only_cluster_repositories_are_internal() {
        for name in [
            "temps-0123456789ab",
            "temps-0123456789ab:n1-0",
            "127.0.0.1:4000/temps-0123456789ab/n1-0:export",
            "docker.io/library/temps-0123456789ab@sha256:0",
        ] {
            assert!(is_internal_image(name), "{name}");
        }
        for name in [
            "temps-names:1",
            "temps-0123456789ab-test",
            "team/temps-0123456789ab",
            "127.0.0.1:5000/team/app",
            "app:temps-0123456789ab",
        ] {
            assert!(!is_internal_image(name), "{name}");
        }
    }
}

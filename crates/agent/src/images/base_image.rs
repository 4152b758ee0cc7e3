//! Gets a base image before a build, and finds a name for it that its registry cannot give to another image.

use bollard::models::ImageInspect;
use tokio::time::timeout;

use super::find::{FindError, ImageReference, Lookup, parse_reference};
use super::tags::short_name;
use super::watchdog::short_timeout_client;
use super::{ImageManager, STALL_TIMEOUT, classify_error, with_watchdog};
use crate::builder::{Triggers, read_triggers};
use crate::runtime::docker::EngineError;

#[derive(Debug)]
pub(crate) struct BaseImage {
    /// The name as it was given, with the default tag if it had none.
    pub(crate) name: String,
    /// The name with the image's digest. An image that was built or tagged on the node may have no digest.
    pub(crate) pinned_name: String,
    /// Its `ONBUILD` instructions.
    pub(crate) triggers: Vec<String>,
}

impl ImageManager {
    /// Returns the node's image with this name, and pulls it if it is missing. With `pull`, returns the registry's
    /// current image instead. That is pulled by its digest, so a tag of the operator stays unchanged.
    pub(crate) async fn base_image(&self, reference: &str, pull: bool) -> Result<BaseImage, FindError> {
        let (repository, name, digest) = match parse_reference(reference) {
            Some(ImageReference::Tag { repository, tag }) => {
                let name = format!("{repository}:{tag}");
                let digest = if pull { Some(self.current_digest(repository, &name).await?) } else { None };
                (repository, name, digest)
            }
            Some(ImageReference::Digest { repository, digest }) => {
                (repository, reference.to_owned(), Some(digest.to_owned()))
            }
            Some(ImageReference::Id(_)) | None => {
                let reason = "that is no name of an image; use `name`, `name:tag` or `name@sha256:…`";
                return Err(FindError::NotFound(reason.to_owned()));
            }
        };
        let exact_name = digest.as_ref().map_or(name.clone(), |digest| format!("{repository}@{digest}"));
        let lookup = if self.inspect(&exact_name).await?.is_some() { Lookup::Local } else { Lookup::Refresh };
        let found = self.find_with(&exact_name, lookup).await?;
        let image = self.inspect(&found.id).await?;
        let image = image.ok_or_else(|| FindError::NotFound("it disappeared from the engine".to_owned()))?;
        let digest = match digest {
            Some(digest) => Some(digest),
            None if self.uses_containerd().await => Some(found.id),
            None => repository_digest(&image, repository).map(str::to_owned),
        };
        let pinned_name =
            digest.filter(|_| !name.contains('@')).map_or(name.clone(), |digest| format!("{name}@{digest}"));
        let triggers = self.triggers(&pinned_name).await?;
        if !triggers.is_local && !pinned_name.contains('@') {
            let reason = "this node's copy is for another platform; remove it with `docker image rm`";
            return Err(FindError::NotFound(reason.to_owned()));
        }
        Ok(BaseImage { name, pinned_name, triggers: triggers.instructions })
    }

    /// Returns the `ONBUILD` instructions that BuildKit would run for an image.
    pub(super) async fn triggers(&self, name: &str) -> Result<Triggers, EngineError> {
        let request = read_triggers(&self.engine, name, self.logins());
        with_watchdog(&self.engine, request).await?.map_err(|error| classify_error(&self.engine, error))
    }

    /// Asks the registry which image has the tag `name`.
    async fn current_digest(&self, repository: &str, name: &str) -> Result<String, FindError> {
        let docker = short_timeout_client(&self.engine).await?;
        let request = docker.inspect_registry_image(name, self.login_for(repository));
        let response = timeout(STALL_TIMEOUT, request).await.map_err(|_| {
            FindError::NotFound(format!("the registry did not respond for {}s", STALL_TIMEOUT.as_secs()))
        })?;
        let digest = response.map_err(|error| classify_error(&self.engine, error))?.descriptor.digest;
        digest.ok_or_else(|| FindError::NotFound("the registry reported no digest".to_owned()))
    }
}

fn repository_digest<'a>(image: &'a ImageInspect, repository: &str) -> Option<&'a str> {
    let mut names = image.repo_digests.iter().flatten().filter_map(|name| name.split_once('@'));
    names.find(|(name, _)| short_name(name) == short_name(repository)).map(|(_, digest)| digest)
}

//! Checks the `ONBUILD` instructions of a preview's base images before its build starts.

use std::collections::{BTreeMap, BTreeSet};

use temps_project::dockerfile::base_images;
use temps_project::dockerfile::engine_requests::{EngineRequest, check_trigger};

use super::buildkit::BuildRequest;
use super::log::BuildLog;
use super::{ARCHITECTURE, BuildFailure, DockerBuilder, OUTDATED_BASE_WARNING};
use crate::images::{BaseImage, FindError};

impl DockerBuilder {
    /// Gets and checks the base images, and returns a Dockerfile that names exactly those images.
    pub(super) async fn pin_base_images(
        &self,
        request: &BuildRequest<'_>,
        text: &str,
        log: &mut BuildLog,
    ) -> Result<String, BuildFailure> {
        let refusal = |request: EngineRequest| BuildFailure::Failed(request.to_string());
        let mut names = BTreeSet::new();
        let collect = |name: &str| {
            names.insert(name.to_owned());
            name.to_owned()
        };
        base_images::replace(text, request.options, ARCHITECTURE, collect).map_err(refusal)?;
        let mut pinned_names = BTreeMap::new();
        for name in names {
            let image = self.get_base_image(request, &name, log).await?;
            image.triggers.iter().try_for_each(|trigger| check_trigger(trigger)).map_err(|request| {
                BuildFailure::Failed(format!("the base image {name} has an `ONBUILD` instruction: {request}"))
            })?;
            log.steps.base_images.insert(image.name);
            pinned_names.insert(name, image.pinned_name);
        }
        let pin = |name: &str| pinned_names.get(name).expect("both passes find the same names").clone();
        base_images::replace(text, request.options, ARCHITECTURE, pin).map_err(refusal)
    }

    async fn get_base_image(
        &self,
        request: &BuildRequest<'_>,
        name: &str,
        log: &mut BuildLog,
    ) -> Result<BaseImage, BuildFailure> {
        log.write_status(&format!("checking the base image {name}"));
        let mut result = self.images.base_image(name, request.pull).await;
        if matches!(result, Err(FindError::NotFound(_))) && request.pull && !request.must_pull() {
            log.write_status(OUTDATED_BASE_WARNING);
            result = self.images.base_image(name, false).await;
        }
        result.map_err(|error| match error {
            FindError::Transient(reason) => BuildFailure::Transient(reason),
            error => BuildFailure::Failed(format!("cannot get the base image {name}: {error}")),
        })
    }
}

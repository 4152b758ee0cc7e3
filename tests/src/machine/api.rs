//! Blocking calls to the Docker Engine API.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bollard::Docker;
use bollard::models::{NetworkCreateRequest, VolumeCreateRequest};
use bollard::query_parameters::{
    BuildImageOptionsBuilder, InspectContainerOptionsBuilder, InspectImageOptions,
    InspectNetworkOptionsBuilder, ListImagesOptionsBuilder, ListVolumesOptionsBuilder,
    PushImageOptionsBuilder, RemoveContainerOptionsBuilder, RemoveImageOptionsBuilder,
    StopContainerOptionsBuilder, TagImageOptionsBuilder,
};
use bytes::Bytes;
use futures_util::StreamExt;
use serde_json::Value;

use super::Engine;
use crate::error::{Context, Result, TestError};

const TIMEOUT: Duration = Duration::from_secs(60);

impl Engine {
    /// Makes an API call on a new connection and waits for the result.
    pub(super) fn call<T>(
        &self,
        operation: &str,
        request: impl AsyncFnOnce(Docker) -> std::result::Result<T, bollard::errors::Error>,
    ) -> Result<T> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let socket = self.socket();
        runtime.block_on(async {
            let docker =
                Docker::connect_with_host(&format!("unix://{}", socket.display())).context(operation)?;
            request(docker.with_timeout(TIMEOUT)).await.context(operation)
        })
    }

    pub fn major_version(&self) -> Result<u32> {
        let version =
            self.call("version", async |docker| docker.version().await)?.version.unwrap_or_default();
        version.split('.').next().unwrap_or_default().parse::<u32>().context(&version)
    }

    /// Force-removes all containers.
    pub(super) fn remove_all_containers(&self) -> Result {
        self.containers()?.iter().try_for_each(|container| self.remove(&container.id))
    }

    /// Removes a container like `docker rm -f`. Succeeds if it no longer exists or is already being removed.
    pub fn remove(&self, container: &str) -> Result {
        let options = RemoveContainerOptionsBuilder::new().force(true).build();
        self.call("rm -f", async |docker| match docker.remove_container(container, Some(options)).await {
            Err(bollard::errors::Error::DockerResponseServerError { status_code: 404 | 409, .. }) => Ok(()),
            result => result,
        })
    }

    /// Stops a container like `docker stop`.
    pub fn stop_container(&self, container: &str) -> Result {
        let options = StopContainerOptionsBuilder::new().t(1).build();
        self.call("stop", async |docker| docker.stop_container(container, Some(options)).await.map(drop))
    }

    /// Starts an existing container.
    pub fn start_container(&self, container: &str) -> Result {
        self.call("start", async |docker| docker.start_container(container, None).await.map(drop))
    }

    /// Returns the engine's description of a container, with the API's field names.
    pub fn inspect(&self, container: &str) -> Result<Value> {
        let options = InspectContainerOptionsBuilder::new().build();
        let response =
            self.call("inspect", async |docker| docker.inspect_container(container, Some(options)).await)?;
        Ok(serde_json::to_value(response)?)
    }

    /// Returns the engine's description of a network, with the API's field names.
    pub fn inspect_network(&self, network: &str) -> Result<Value> {
        let options = InspectNetworkOptionsBuilder::new().build();
        let response =
            self.call("inspect", async |docker| docker.inspect_network(network, Some(options)).await)?;
        Ok(serde_json::to_value(response)?)
    }

    /// Creates a network like `docker network create`.
    pub fn create_network(&self, name: &str) -> Result {
        self.create_labelled_network(name, HashMap::new())
    }

    pub fn create_labelled_network(&self, name: &str, labels: HashMap<String, String>) -> Result {
        let request = NetworkCreateRequest {
            name: name.to_owned(),
            labels: Some(labels),
            ..NetworkCreateRequest::default()
        };
        self.call("network create", async |docker| docker.create_network(request).await.map(drop))
    }

    /// Builds an image from a directory with a Dockerfile and returns its id.
    pub fn build(&self, name: &str, dir: &Path) -> Result<String> {
        let mut archive = tar::Builder::new(Vec::new());
        // Docker cannot read sparse tar entries.
        archive.sparse(false);
        archive.append_dir_all(".", dir)?;
        let archive = Bytes::from(archive.into_inner()?);
        let options = BuildImageOptionsBuilder::new().t(name).rm(true).forcerm(true).build();
        self.call("build", async |docker| {
            let mut progress = docker.build_image(options, None, Some(bollard::body_full(archive)));
            while let Some(line) = progress.next().await {
                line?;
            }
            Ok(())
        })?;
        self.image_id(name)?.ok_or_else(|| TestError::new(format!("the build did not produce {name}")))
    }

    /// Returns the id of an image, or `None` if the engine does not have it.
    pub fn image_id(&self, name: &str) -> Result<Option<String>> {
        self.call("image", async |docker| {
            match docker.inspect_image(name, None::<InspectImageOptions>).await {
                Ok(image) => Ok(image.id),
                Err(bollard::errors::Error::DockerResponseServerError { status_code: 404, .. }) => Ok(None),
                Err(error) => Err(error),
            }
        })
    }

    /// Adds a tag to an image.
    pub fn tag(&self, image: &str, repository: &str, tag: &str) -> Result {
        let options = TagImageOptionsBuilder::new().repo(repository).tag(tag).build();
        self.call("tag", async |docker| docker.tag_image(image, Some(options)).await)
    }

    /// Removes an image, or only the given tag if the image has other tags. Fails if the image is in use.
    pub fn remove_image(&self, image: &str) -> Result {
        let options = RemoveImageOptionsBuilder::new().build();
        self.call("rmi", async |docker| docker.remove_image(image, Some(options), None).await).map(drop)
    }

    /// Returns the ids of all images.
    pub fn image_ids(&self) -> Result<Vec<String>> {
        let options = ListImagesOptionsBuilder::new().build();
        let images = self.call("images", async |docker| docker.list_images(Some(options)).await)?;
        Ok(images.into_iter().map(|image| image.id).collect())
    }

    /// Returns the engine's description of an image and its history.
    pub fn describe_image(&self, image: &str) -> Result<Value> {
        let details = self.call("image", async |docker| {
            Ok((
                docker.inspect_image(image, None::<InspectImageOptions>).await?,
                docker.image_history(image).await?,
            ))
        })?;
        Ok(serde_json::json!({ "image": details.0, "history": details.1 }))
    }

    /// Pushes an image to the registry that `repository` names.
    pub fn push(&self, repository: &str, tag: &str) -> Result {
        let options = PushImageOptionsBuilder::new().tag(tag).build();
        self.call("push", async |docker| {
            let mut progress = docker.push_image(repository, Some(options), None);
            while let Some(line) = progress.next().await {
                line?;
            }
            Ok(())
        })
    }

    pub fn pause_container(&self, container: &str) -> Result {
        self.call("pause", async |docker| docker.pause_container(container).await)
    }

    pub fn remove_volume(&self, name: &str) -> Result {
        self.call("remove a volume", async |docker| {
            docker.remove_volume(name, None::<bollard::query_parameters::RemoveVolumeOptions>).await
        })
    }

    /// Creates a volume and returns its directory.
    pub fn create_volume(&self, name: &str, labels: HashMap<String, String>) -> Result<PathBuf> {
        let request =
            VolumeCreateRequest { name: Some(name.to_owned()), labels: Some(labels), ..Default::default() };
        Ok(self.call("volume create", async |docker| docker.create_volume(request).await)?.mountpoint.into())
    }

    /// Returns the names of all volumes.
    pub fn volumes(&self) -> Result<Vec<String>> {
        let options = ListVolumesOptionsBuilder::new().build();
        let response = self.call("volumes", async |docker| docker.list_volumes(Some(options)).await)?;
        Ok(response.volumes.unwrap_or_default().into_iter().map(|volume| volume.name).collect())
    }
}

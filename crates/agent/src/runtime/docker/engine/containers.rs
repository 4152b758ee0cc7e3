//! Container requests that several modules make.

use std::collections::HashMap;
use std::time::Duration;

use bollard::models::{ContainerCreateBody, ContainerInspectResponse, ContainerSummary, ExecConfig};
use bollard::query_parameters::{CreateContainerOptionsBuilder, ListContainersOptionsBuilder};

use super::{Engine, EngineError, QUICK_TIMEOUT, SLOW_TIMEOUT};

impl Engine {
    /// Lists the containers that have all of `labels`, including those that do not run.
    pub(crate) async fn list_containers(
        &self,
        labels: &[String],
        timeout: Duration,
    ) -> Result<Vec<ContainerSummary>, EngineError> {
        let filters = HashMap::from([("label", labels.to_vec())]);
        let options = ListContainersOptionsBuilder::new().all(true).filters(&filters).build();
        self.call(timeout, |docker| async move { docker.list_containers(Some(options)).await }).await
    }

    pub(crate) async fn inspect_container(
        &self,
        id: &str,
        timeout: Duration,
    ) -> Result<ContainerInspectResponse, EngineError> {
        self.call(timeout, |docker| async move { docker.inspect_container(id, None).await }).await
    }

    /// Returns the ID of the new container.
    pub(crate) async fn create_container(
        &self,
        name: Option<&str>,
        body: ContainerCreateBody,
    ) -> Result<String, EngineError> {
        let options = name.map(|name| CreateContainerOptionsBuilder::new().name(name).build());
        Ok(self
            .call(SLOW_TIMEOUT, |docker| async move { docker.create_container(options, body).await })
            .await?
            .id)
    }

    pub(crate) async fn start_container(&self, id: &str) -> Result<(), EngineError> {
        self.call(SLOW_TIMEOUT, |docker| async move { docker.start_container(id, None).await })
            .await
            .map(drop)
    }

    /// Returns the ID of the new exec session.
    pub(crate) async fn create_exec(&self, id: &str, config: ExecConfig) -> Result<String, EngineError> {
        Ok(self.call(QUICK_TIMEOUT, |docker| async move { docker.create_exec(id, config).await }).await?.id)
    }
}

//! A short-lived container whose standard streams are attached to the server. Its image has no files.

use std::io;
use std::pin::Pin;

use bollard::container::LogOutput;
use bollard::models::ContainerCreateBody;
use bollard::query_parameters::AttachContainerOptionsBuilder;
use futures_util::TryStreamExt;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncWrite, Lines};
use tokio::time::timeout;
use tokio_util::io::StreamReader;

use super::own_program::EMPTY_IMAGE;
use crate::runtime::docker::DockerRuntime;
use crate::runtime::docker::engine::{Engine, SLOW_TIMEOUT};

pub(in crate::runtime::docker) struct AttachedContainer {
    pub(in crate::runtime::docker) input: Pin<Box<dyn AsyncWrite + Send>>,
    output: Lines<Pin<Box<dyn AsyncBufRead + Send>>>,
}

impl AttachedContainer {
    /// Starts a container that has no network. The engine removes the container when it exits.
    pub(in crate::runtime::docker) async fn start(
        runtime: &DockerRuntime,
        mut body: ContainerCreateBody,
    ) -> io::Result<Self> {
        body.image = Some(EMPTY_IMAGE.to_owned());
        body.labels = Some(runtime.tool_labels());
        body.network_disabled = Some(true);
        body.open_stdin = Some(true);
        body.stdin_once = Some(true);
        let host_config = body.host_config.get_or_insert_default();
        host_config.auto_remove = Some(true);
        host_config.network_mode = Some("none".to_owned());
        let engine = &runtime.engine;
        runtime.images.ensure_empty(EMPTY_IMAGE).await?;
        let id = engine.create_container(None, body).await?;
        let result = Self::attach_and_start(engine, &id).await;
        if result.is_err() {
            // Ignore errors, because the engine may already be removing the container.
            let _ = engine.discard_container(&id).await;
        }
        result
    }

    async fn attach_and_start(engine: &Engine, id: &str) -> io::Result<Self> {
        let options =
            AttachContainerOptionsBuilder::new().stream(true).stdin(true).stdout(true).stderr(true).build();
        let streams = engine
            .call(SLOW_TIMEOUT, |docker| async move { docker.attach_container(id, Some(options)).await })
            .await?;
        let output: Pin<Box<dyn AsyncBufRead + Send>> = Box::pin(StreamReader::new(
            streams.output.map_ok(LogOutput::into_bytes).map_err(io::Error::other),
        ));
        engine.start_container(id).await?;
        Ok(Self { input: streams.input, output: output.lines() })
    }

    pub(super) async fn read_line(&mut self) -> io::Result<String> {
        timeout(SLOW_TIMEOUT, self.output.next_line())
            .await??
            .ok_or_else(|| io::Error::other("it exited early"))
    }
}

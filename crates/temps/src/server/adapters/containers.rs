//! Adapters that expose this node's container engine, images, volumes and build logs to the API.

use std::sync::Arc;

use async_trait::async_trait;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use temps_agent::builder::BuildLogs;
use temps_agent::images::{FindError, FoundImage, ImageManager, LoginError};
use temps_agent::logs::{LogLine, Until};
use temps_agent::runtime::docker::{Advice, DockerRuntime};
use temps_api::backends::{self, FindImageError, LoginCheck, ResolvedImage};
use temps_core::command::NewLogin;
use temps_core::model::{DeploymentId, EnvironmentId};
use temps_wire::proto::{EngineWarning, InstanceLogLine};

/// Looks up images in this node's Docker engine. Holds `None` on nodes that run local processes.
pub(crate) struct ImageAdapter(pub(crate) Option<Arc<ImageManager>>);

#[async_trait]
impl backends::Images for ImageAdapter {
    async fn find(&self, reference: &str, pull: bool) -> Result<ResolvedImage, FindImageError> {
        match self.0.as_ref().ok_or(FindImageError::NoContainers)?.find(reference, pull).await {
            Ok(FoundImage { id, named, warning }) => {
                Ok(ResolvedImage { id, has_external_name: Some(named), warning })
            }
            Err(error @ (FindError::NotFound(_) | FindError::InvalidReference(_))) => {
                Err(FindImageError::NotFound(error.to_string()))
            }
            Err(error @ FindError::Transient(_)) => Err(FindImageError::Unavailable(error.to_string())),
        }
    }

    async fn check_login(&self, host: &str, login: &NewLogin) -> LoginCheck {
        let Some(images) = &self.0 else {
            return LoginCheck::Unknown("this node has no container engine".to_owned());
        };
        match images.check_login(host, login).await {
            Ok(()) => LoginCheck::Accepted,
            Err(LoginError::Refused(reason)) => LoginCheck::Refused(reason),
            Err(LoginError::Unreachable(reason)) => LoginCheck::Unknown(reason),
        }
    }
}

/// Lists the volumes of this node's Docker engine. Holds `None` on nodes that run local processes.
pub(crate) struct EngineVolumes(pub(crate) Option<Arc<DockerRuntime>>);

#[async_trait]
impl backends::Volumes for EngineVolumes {
    async fn list(&self, environment: EnvironmentId) -> Option<Vec<String>> {
        self.0.as_ref()?.volumes_of(environment).await.ok()
    }
}

pub(crate) struct EngineAdvice(pub(crate) Arc<DockerRuntime>);

#[async_trait]
impl backends::EngineCheck for EngineAdvice {
    async fn warnings(&self) -> Option<Vec<EngineWarning>> {
        let advice = self.0.advice().await.ok()?;
        Some(advice.into_iter().map(|Advice { text, fix }| EngineWarning { text, fix }).collect())
    }
}

/// Holds `None` on nodes that run local processes.
pub(crate) struct BuildLogAdapter(pub(crate) Option<BuildLogs>);

impl backends::BuildLogs for BuildLogAdapter {
    fn lines(
        &self,
        deployment: DeploymentId,
        follow: bool,
        tail: u32,
    ) -> Option<BoxStream<'static, InstanceLogLine>> {
        let logs = self.0.as_ref().filter(|logs| logs.has_log(deployment))?;
        let until = if follow { Until::Exited } else { Until::Now };
        let tail = match tail {
            0 => usize::MAX,
            tail => usize::try_from(tail).unwrap_or(usize::MAX),
        };
        let lines = logs.lines(deployment, tail, until);
        // End the stream at the first read error.
        let lines = lines
            .take_while(|line| std::future::ready(line.is_ok()))
            .filter_map(|line| async { line.ok().map(|line| line_to_proto(0, line)) });
        Some(lines.boxed())
    }
}

pub(crate) fn line_to_proto(instance: u64, line: LogLine) -> InstanceLogLine {
    InstanceLogLine {
        instance,
        wall_ms: line.at,
        stream: temps_wire::states::LogStream::from(line.source).into(),
        text: line.bytes,
    }
}

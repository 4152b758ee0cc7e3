//! Builds with the legacy builder, for engines without BuildKit.

use std::collections::HashMap;
use std::io;

use bollard::auth::DockerCredentials;
use bollard::body_try_stream;
use bollard::errors::Error;
use bollard::models::BuildInfo;
use bollard::query_parameters::BuildImageOptions;
use futures_util::StreamExt;

use super::DockerBuilder;
use super::buildkit::BuildRequest;
use super::context::BuildContext;
use super::log::BuildLog;
use crate::images::long_timeout_client;

impl DockerBuilder {
    pub(super) async fn run_legacy_builder(
        &self,
        request: &BuildRequest<'_>,
        logins: Option<HashMap<String, DockerCredentials>>,
        context: BuildContext,
        log: &mut BuildLog,
    ) -> Result<(), Error> {
        let docker = long_timeout_client(&self.engine).await.map_err(io::Error::from)?;
        let options = BuildImageOptions {
            dockerfile: request.dockerfile.to_owned(),
            labels: Some(request.labels.clone()),
            buildargs: Some(request.options.args.clone().into_iter().collect()),
            target: request.options.target.clone().unwrap_or_default(),
            pull: (request.pull && request.must_pull()).then(|| "1".to_owned()),
            nocache: request.no_cache,
            rm: true,
            forcerm: true,
            ..BuildImageOptions::default()
        };
        let mut messages =
            Box::pin(docker.build_image(options, logins, Some(body_try_stream(context.chunks))));
        while let Some(message) = messages.next().await {
            handle_build_info(message?, log);
        }
        Ok(())
    }
}

/// Records one progress message from the legacy builder.
fn handle_build_info(info: BuildInfo, log: &mut BuildLog) {
    if let Some(text) = info.stream {
        log.write(&text);
    }
    if let Some(status) = info.status
        && info.progress_detail.is_none_or(|detail| detail.current.is_none())
    {
        // A base image is being pulled. Log its status lines, but not its progress bars.
        let line = match info.id {
            Some(id) => format!("{id}: {status}"),
            None => status,
        };
        log.write_status(&line);
    }
    if let Some(id) = info.aux.and_then(|aux| aux.id) {
        log.steps.set_image(id);
    }
}

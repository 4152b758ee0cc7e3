//! Builds with BuildKit, which is built into the Docker engine, so no other program is needed. BuildKit runs
//! steps in parallel, and supports `RUN --mount`, `COPY --chmod` and, since Docker 23, heredocs.

mod base_layers;
mod context_server;
mod grpc;
mod progress;
mod session;
mod triggers;

use std::collections::HashMap;
use std::io;

use bollard::errors::Error;
use bollard::models::ErrorDetail;
use futures_util::StreamExt;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use hyper::{Method, Response};
use serde::Deserialize;
use serde_json::Value;
use temps_core::model::BuildOptions;

use self::progress::ProgressParser;
use super::cache::CacheKeys;
use super::context::BuildContext;
use super::log::BuildLog;
use crate::http_client;
use crate::images::ImageManager;
use crate::runtime::docker::Engine;

use context_server::{ChunkStream, ContextServer};

pub(crate) use self::base_layers::fetch_base_layers;
pub(super) use self::session::{Session, SessionCredentials};
pub(crate) use self::triggers::{Triggers, read_triggers};

/// Maximum length of one line of the engine's response. A line can carry a chunk of a build step's output.
const MAX_LINE_BYTES: usize = 16 << 20;
const MAX_ERROR_BODY_BYTES: usize = 64 << 10;

/// Build argument that sets the namespace of `RUN --mount=type=cache` caches.
const CACHE_NAMESPACE_ARG: &str = "BUILDKIT_CACHE_MOUNT_NS";

/// One JSON line of the engine's response.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ResponseLine {
    id: String,
    aux: Value,
    #[serde(rename = "errorDetail")]
    error_detail: Option<ErrorDetail>,
    /// Deprecated since API 1.48 in favor of `errorDetail`.
    error: Option<String>,
}

impl ResponseLine {
    fn error_message(&self) -> Option<String> {
        let detail = self.error_detail.as_ref().and_then(|detail| detail.message.as_ref());
        detail.into_iter().chain(&self.error).find(|message| !message.is_empty()).cloned()
    }
}

pub(super) struct BuildRequest<'a> {
    pub(super) dockerfile: &'a str,
    pub(super) labels: &'a HashMap<String, String>,
    pub(super) options: &'a BuildOptions,
    pub(super) cache: CacheKeys,
    pub(super) is_preview: bool,
    pub(super) no_cache: bool,
    /// Whether to pull base images from their registry even if the engine has them.
    pub(super) pull: bool,
    /// Whether the engine fetches the context from a URL instead of reading it from the request body.
    pub(super) remote_context: bool,
}

impl BuildRequest<'_> {
    /// Whether the build fails if a base image cannot be pulled, instead of using the node's copy.
    pub(super) fn must_pull(&self) -> bool {
        self.no_cache || self.options.pull
    }

    fn uri(&self, session: &Session, context_server: Option<&ContextServer>) -> Result<String, Error> {
        let mut query = vec![
            ("version", "2".to_owned()),
            ("session", session.id().to_owned()),
            ("dockerfile", self.dockerfile.to_owned()),
            ("labels", serde_json::to_string(self.labels)?),
            ("rm", "1".to_owned()),
            ("extrahosts", self.cache.extra_host.clone()),
        ];
        let mut args = self.options.args.clone();
        args.insert(CACHE_NAMESPACE_ARG.to_owned(), self.cache.mount_namespace.clone());
        query.push(("buildargs", serde_json::to_string(&args)?));
        if let Some(context_server) = context_server {
            query.push(("remote", context_server.url.clone()));
        }
        if let Some(target) = &self.options.target {
            query.push(("target", target.clone()));
        }
        if self.no_cache {
            query.push(("nocache", "1".to_owned()));
        }
        if self.pull {
            query.push(("pull", "1".to_owned()));
        }
        let query = serde_urlencoded::to_string(query).map_err(io_error)?;
        Ok(format!("/build?{query}"))
    }
}

/// Builds an image and logs the progress. The image ID is recorded in `log.steps`.
pub(super) async fn build(
    engine: &Engine,
    images: &ImageManager,
    session: &Session,
    build_request: &BuildRequest<'_>,
    context: BuildContext,
    log: &mut BuildLog,
) -> Result<(), Error> {
    let (server, chunks) = if build_request.remote_context {
        (Some(context_server::serve(context.chunks).await?), futures_util::stream::empty().boxed())
    } else {
        (None, context.chunks)
    };
    let uri = build_request.uri(session, server.as_ref())?;
    let mut progress = ProgressParser::new(images, build_request);
    let on_line = |line: ResponseLine| {
        match line.id.as_str() {
            "moby.buildkit.trace" => progress
                .handle_message(line.aux.as_str().unwrap_or_default(), log)
                .map_err(|error| Error::DockerStreamError { error })?,
            "moby.image.id" => log.steps.set_image(line.aux["ID"].as_str().unwrap_or_default()),
            _ => {}
        }
        Ok(())
    };
    send_build(engine, &uri, chunks, on_line).await
}

/// Requests a build, and passes each line of the response to `on_line`.
async fn send_build(
    engine: &Engine,
    uri: &str,
    chunks: ChunkStream,
    on_line: impl FnMut(ResponseLine) -> Result<(), Error>,
) -> Result<(), Error> {
    let (mut sender, connection) = engine.open_connection(None).await?;
    // Dropping this future closes the connection, which makes the engine cancel the build.
    let request_future = async {
        let request = engine
            .new_request(Method::POST, uri)
            .await
            .map_err(io::Error::from)?
            .header("content-type", "application/x-tar")
            .body(StreamBody::new(chunks.map(|chunk| chunk.map(Frame::data))))
            .map_err(io_error)?;
        let response = sender.send_request(request).await.map_err(io_error)?;
        if !response.status().is_success() {
            return Err(response_error(response).await);
        }
        read_progress(response, on_line).await
    };
    http_client::drive(connection, request_future).await
}

async fn response_error(response: Response<hyper::body::Incoming>) -> Error {
    let status_code = response.status().as_u16();
    let body = http_body_util::Limited::new(response.into_body(), MAX_ERROR_BODY_BYTES).collect().await;
    let bytes = body.map(http_body_util::Collected::to_bytes).unwrap_or_default();
    let json: Value = serde_json::from_slice(&bytes).unwrap_or_default();
    let message = json["message"].as_str().map(str::to_owned);
    let message = message.unwrap_or_else(|| String::from_utf8_lossy(&bytes).into_owned());
    Error::DockerResponseServerError { status_code, message }
}

async fn read_progress(
    response: Response<hyper::body::Incoming>,
    mut on_line: impl FnMut(ResponseLine) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut body = response.into_body();
    let mut buf = Vec::new();
    while let Some(frame) = body.frame().await {
        let Ok(data) = frame.map_err(io_error)?.into_data() else { continue };
        buf.extend_from_slice(&data);
        while let Some(end) = buf.iter().position(|byte| *byte == b'\n') {
            let line: Vec<u8> = buf.drain(..=end).collect();
            handle_line(&line, &mut on_line)?;
        }
        if buf.len() > MAX_LINE_BYTES {
            return Err(io_error("a line in the engine's response is too long"));
        }
    }
    handle_line(&buf, on_line)
}

fn handle_line(line: &[u8], mut on_line: impl FnMut(ResponseLine) -> Result<(), Error>) -> Result<(), Error> {
    if line.iter().all(u8::is_ascii_whitespace) {
        return Ok(());
    }
    let line: ResponseLine = serde_json::from_slice(line)?;
    if let Some(error) = line.error_message() {
        return Err(Error::DockerStreamError { error });
    }
    on_line(line)
}

fn io_error(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    Error::from(io::Error::other(error))
}

#[cfg(test)]
mod tests {
    use super::ResponseLine;

    #[test]
    fn reads_build_error_from_either_field() {
        for (line, expected) in [
            (r#"{"errorDetail":{"message":"failed"},"error":"failed"}"#, Some("failed")),
            (r#"{"errorDetail":{"code":1,"message":"failed"}}"#, Some("failed")),
            (r#"{"errorDetail":{"message":"failed"},"error":""}"#, Some("failed")),
            (r#"{"error":"failed"}"#, Some("failed")),
            (r#"{"id":"moby.image.id","aux":{"ID":"sha256:0"},"error":""}"#, None),
        ] {
            let response: ResponseLine = serde_json::from_str(line).unwrap();
            assert_eq!(response.error_message().as_deref(), expected, "{line}");
        }
    }
}

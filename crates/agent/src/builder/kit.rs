//! Builds with BuildKit, which is a part of Docker's engine. It takes the request of the older builder, runs steps side by side, and knows
//! `RUN --mount` and `COPY --chmod`, and heredocs from version 23 on. No other program is needed.

mod progress;
mod session;
mod source;

use std::collections::HashMap;
use std::io;
use std::path::Path;

use bollard::errors::Error;
use futures_util::StreamExt;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use hyper::client::conn::http1;
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use serde_json::Value;
use temps_core::model::BuildOptions;
use tokio::net::UnixStream;

use self::progress::Progress;
use super::cache::Cache;
use super::context::Context;
use super::log::BuildLog;

use self::source::Source;

pub(super) use self::session::{Answers, Session};

/// The longest line of an answer, in bytes: a part of a step's output.
const LINE_MAX: usize = 16 << 20;
/// How much of a refusal is read, in bytes.
const REFUSAL_MAX: usize = 64 << 10;

/// By this argument BuildKit keeps the caches of `RUN --mount=type=cache` apart.
const CACHES: &str = "BUILDKIT_CACHE_MOUNT_NS";

/// One line of the engine's answer.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Line {
    id: String,
    aux: Value,
    error: Option<String>,
}

/// What an engine is asked for.
pub(super) struct Wanted<'a> {
    pub(super) dockerfile: &'a str,
    pub(super) labels: &'a HashMap<String, String>,
    pub(super) options: &'a BuildOptions,
    pub(super) cache: Cache,
    /// The engine fetches the source, and does not read it from the request.
    pub(super) fetches: bool,
}

impl Wanted<'_> {
    fn path(&self, session: &Session, source: Option<&Source>) -> Result<String, Error> {
        let mut query = vec![
            ("version", "2".to_owned()),
            ("session", session.id().to_owned()),
            ("dockerfile", self.dockerfile.to_owned()),
            ("labels", serde_json::to_string(self.labels)?),
            ("rm", "1".to_owned()),
            ("extrahosts", self.cache.host.clone()),
        ];
        let mut args = self.options.args.clone();
        args.insert(CACHES.to_owned(), self.cache.mounts.clone());
        query.push(("buildargs", serde_json::to_string(&args)?));
        if let Some(source) = source {
            query.push(("remote", source.url.clone()));
        }
        if let Some(target) = &self.options.target {
            query.push(("target", target.clone()));
        }
        if self.options.pull {
            query.push(("pull", "1".to_owned()));
        }
        let query = serde_urlencoded::to_string(query).map_err(broken)?;
        Ok(format!("/build?{query}"))
    }
}

/// Has an image built, and writes down what happens. The image is in `log.steps`.
pub(super) async fn build(
    socket: &Path,
    session: &Session,
    wanted: &Wanted<'_>,
    context: Context,
    log: &mut BuildLog,
) -> Result<(), Error> {
    let stream = UnixStream::connect(socket).await?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(broken)?;
    // It ends with this, and the engine then ends what nobody waits for.
    let connection = connection;
    let asking = async {
        let (source, parts) = if wanted.fetches {
            (Some(source::serve(context.parts).await?), futures_util::stream::empty().boxed())
        } else {
            (None, context.parts)
        };
        let parts = parts.map(|part| part.map(Frame::data));
        let request = Request::builder()
            .method(Method::POST)
            .uri(wanted.path(session, source.as_ref())?)
            .header("host", "docker")
            .header("content-type", "application/x-tar")
            .body(StreamBody::new(parts))
            .map_err(broken)?;
        let response = sender.send_request(request).await.map_err(broken)?;
        if !response.status().is_success() {
            return Err(refusal(response).await);
        }
        follow(response, log).await
    };
    tokio::pin!(asking);
    tokio::pin!(connection);
    let mut is_open = true;
    loop {
        tokio::select! {
            done = &mut asking => return done,
            _ = &mut connection, if is_open => is_open = false,
        }
    }
}

async fn refusal(response: Response<hyper::body::Incoming>) -> Error {
    let status_code = response.status().as_u16();
    let body = http_body_util::Limited::new(response.into_body(), REFUSAL_MAX).collect().await;
    let text = body.map(http_body_util::Collected::to_bytes).unwrap_or_default();
    let told: Value = serde_json::from_slice(&text).unwrap_or_default();
    let message = told["message"].as_str().map(str::to_owned);
    let message = message.unwrap_or_else(|| String::from_utf8_lossy(&text).into_owned());
    Error::DockerResponseServerError { status_code, message }
}

async fn follow(response: Response<hyper::body::Incoming>, log: &mut BuildLog) -> Result<(), Error> {
    let mut body = response.into_body();
    let mut progress = Progress::default();
    let mut text = Vec::new();
    while let Some(frame) = body.frame().await {
        let Ok(data) = frame.map_err(broken)?.into_data() else { continue };
        text.extend_from_slice(&data);
        while let Some(end) = text.iter().position(|byte| *byte == b'\n') {
            let line: Vec<u8> = text.drain(..=end).collect();
            take(&line, &mut progress, log)?;
        }
        if text.len() > LINE_MAX {
            return Err(broken("the engine's answer has a line without an end"));
        }
    }
    take(&text, &mut progress, log)
}

fn take(line: &[u8], progress: &mut Progress, log: &mut BuildLog) -> Result<(), Error> {
    if line.iter().all(u8::is_ascii_whitespace) {
        return Ok(());
    }
    let line: Line = serde_json::from_slice(line)?;
    if let Some(error) = line.error {
        return Err(Error::DockerStreamError { error });
    }
    match line.id.as_str() {
        "moby.buildkit.trace" => progress
            .take(line.aux.as_str().unwrap_or_default(), log)
            .map_err(|error| Error::DockerStreamError { error })?,
        "moby.image.id" => log.steps.built_whole(line.aux["ID"].as_str().unwrap_or_default()),
        _ => {}
    }
    Ok(())
}

fn broken(why: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    Error::from(io::Error::other(why))
}

//! Asks BuildKit which `ONBUILD` instructions it would run for an image, without running them.
//!
//! An inspection of the image cannot tell. It may show another variant from the image's index than BuildKit picks,
//! and with containerd it hides the configuration of an image that lacks layers.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::time::Duration;

use bollard::auth::DockerCredentials;
use bollard::errors::Error;
use hyper::Method;
use hyper::client::conn::http2;
use hyper_util::rt::TokioExecutor;
use prost::Message;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::{Session, SessionCredentials, grpc, io_error};
use crate::builder::ARCHITECTURE;
use crate::http_client;
use crate::runtime::docker::Engine;

const SOLVE_METHOD: &str = "/moby.buildkit.v1.Control/Solve";
const RESOLVE_METHOD: &str = "/moby.buildkit.v1.frontend.LLBBridge/ResolveImageConfig";
/// BuildKit may have to download the image's index, manifest and configuration.
const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Triggers {
    pub(crate) instructions: Vec<String>,
    /// Whether BuildKit took the image from the classic image store, without asking its registry.
    pub(crate) is_local: bool,
}

/// Without a frontend or a definition, this starts a build that only waits for the calls of its client.
#[derive(Clone, PartialEq, Message)]
struct SolveRequest {
    #[prost(string, tag = "1")]
    build_id: String,
    #[prost(string, tag = "5")]
    session: String,
    #[prost(message, optional, tag = "8")]
    cache: Option<()>,
    /// Keeps the build out of the engine's history.
    #[prost(bool, tag = "11")]
    is_internal: bool,
}

#[derive(Clone, PartialEq, Message)]
struct ResolveRequest {
    #[prost(string, tag = "1")]
    reference: String,
    #[prost(message, optional, tag = "2")]
    platform: Option<Platform>,
}

#[derive(Clone, PartialEq, Message)]
struct Platform {
    #[prost(string, tag = "1")]
    architecture: String,
    #[prost(string, tag = "2")]
    os: String,
}

#[derive(Clone, PartialEq, Message)]
struct ResolveResponse {
    #[prost(string, tag = "1")]
    digest: String,
    #[prost(bytes = "vec", tag = "2")]
    config: Vec<u8>,
}

#[derive(Deserialize)]
struct Image {
    config: Option<Config>,
    #[serde(flatten)]
    others: BTreeMap<String, IgnoredAny>,
}

#[derive(Default, Deserialize)]
struct Config {
    #[serde(rename = "OnBuild")]
    on_build: Option<Vec<String>>,
    #[serde(flatten)]
    others: BTreeMap<String, IgnoredAny>,
}

pub(crate) async fn read_triggers(
    engine: &Engine,
    reference: &str,
    logins: HashMap<String, DockerCredentials>,
) -> Result<Triggers, Error> {
    let credentials = SessionCredentials { logins, ..SessionCredentials::default() };
    let session = Session::open(engine, credentials).await?;
    let response = tokio::time::timeout(TIMEOUT, resolve(engine, &session, reference)).await;
    let response = response
        .map_err(|_| refusal(format!("the registry did not respond for {}s", TIMEOUT.as_secs())))??;
    let instructions = parse(&response.config)
        .ok_or_else(|| refusal("its configuration is invalid or ambiguous; use another image".to_owned()))?;
    Ok(Triggers { instructions, is_local: response.digest.is_empty() })
}

async fn resolve(engine: &Engine, session: &Session, reference: &str) -> Result<ResolveResponse, Error> {
    let request = engine.new_request(Method::POST, "/grpc").await.map_err(io::Error::from)?;
    let stream = grpc::upgrade(engine, request).await?.map_err(|status| {
        refusal(format!(
            "the container engine does not show its `ONBUILD` instructions ({status}); let any proxy in front of its socket pass `POST /grpc`"
        ))
    })?;
    let (sender, connection) = http2::handshake(TokioExecutor::new(), stream).await.map_err(io_error)?;
    let id = session.id();
    let solve =
        SolveRequest { build_id: id.to_owned(), session: id.to_owned(), cache: Some(()), is_internal: true };
    let platform = Platform { architecture: ARCHITECTURE.to_owned(), os: "linux".to_owned() };
    let request = ResolveRequest { reference: full_name(reference), platform: Some(platform) };
    // The engine cancels the build when its call is dropped.
    let exchange = async {
        tokio::select! {
            result = grpc::call::<()>(sender.clone(), id, SOLVE_METHOD, solve) => {
                result.and(Err(io_error("BuildKit ended the request early")))
            }
            result = grpc::call(sender.clone(), id, RESOLVE_METHOD, request) => result,
        }
    };
    http_client::drive(connection, exchange).await
}

/// Returns `None` if the engine might find other triggers. It ignores the case of keys, and merges repeated ones.
fn parse(json: &[u8]) -> Option<Vec<String>> {
    let has_alias = |keys: &BTreeMap<String, IgnoredAny>, name: &str| {
        keys.keys().any(|key| !key.is_ascii() || key.eq_ignore_ascii_case(name))
    };
    let image: Image = serde_json::from_slice(json).ok()?;
    let config = image.config.unwrap_or_default();
    let is_ambiguous = has_alias(&image.others, "config") || has_alias(&config.others, "OnBuild");
    (!is_ambiguous).then(|| config.on_build.unwrap_or_default())
}

/// Adds the default registry to an image's name, as a Dockerfile frontend does.
fn full_name(reference: &str) -> String {
    let is_host = |name: &str| {
        name == "localhost" || name.contains(|c: char| c == '.' || c == ':' || c.is_ascii_uppercase())
    };
    let path = match reference.split_once('/') {
        Some(("docker.io" | "index.docker.io", path)) => path,
        Some((host, _)) if is_host(host) => return reference.to_owned(),
        _ => reference,
    };
    format!("docker.io/{}{path}", if path.contains('/') { "" } else { "library/" })
}

fn refusal(error: String) -> Error {
    Error::DockerStreamError { error }
}

#[cfg(test)]
mod tests {
    use super::{full_name, parse};

    #[test]
    fn configuration_must_have_only_one_reading() {
        for (json, expected) in [
            (
                r#"{"config":{"Env":[],"OnBuild":["a"]},"container_config":{"OnBuild":["b"]}}"#,
                Some(vec!["a"]),
            ),
            (r#"{"config":{"OnBuild":null}}"#, Some(vec![])),
            (r#"{"os":"linux"}"#, Some(vec![])),
            (r#"{"config":{"onbuild":["a"]}}"#, None),
            (r#"{"config":{},"Config":{"OnBuild":["a"]}}"#, None),
            (r#"{"config":{"OnBuild":["a"]},"config":{}}"#, None),
            ("", None),
        ] {
            let expected = expected.map(|triggers| triggers.into_iter().map(str::to_owned).collect());
            assert_eq!(parse(json.as_bytes()), expected, "{json}");
        }
    }

    #[test]
    fn adds_the_default_registry() {
        for (name, expected) in [
            ("node:22.1", "docker.io/library/node:22.1"),
            ("index.docker.io/node:22", "docker.io/library/node:22"),
            ("team/app:1", "docker.io/team/app:1"),
            ("registry:5000/app:1", "registry:5000/app:1"),
        ] {
            assert_eq!(full_name(name), expected);
        }
    }
}

//! Checks registry credentials as `docker login` does: the engine tries them, with its own proxy and TLS settings.

use std::error::Error;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1;
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use temps_core::command::NewLogin;
use tokio::net::UnixStream;

use super::ImageManager;
use super::logins::server_address;
use crate::runtime::docker::Engine;

/// Shorter than a client's timeout, so that an unreachable registry gives a warning instead of an error.
const TIMEOUT: Duration = Duration::from_secs(5);
const MAX_BODY_BYTES: usize = 64 << 10;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LoginError {
    /// The registry rejected the credentials.
    Refused(String),
    /// The engine or the registry gave no verdict.
    Unreachable(String),
}

impl ImageManager {
    /// Tries to log in to the registry at `host`. The engine stores nothing.
    ///
    /// # Errors
    /// See [`LoginError`].
    pub async fn check_login(&self, host: &str, login: &NewLogin) -> Result<(), LoginError> {
        let credentials = json!({ "username": login.user, "password": login.password.0, "serveraddress": server_address(host) });
        let (status, body) = tokio::time::timeout(TIMEOUT, post_auth(&self.engine, &credentials))
            .await
            .map_err(|_| {
                LoginError::Unreachable(format!("{host} did not respond within {} s", TIMEOUT.as_secs()))
            })?
            .map_err(|error| {
                LoginError::Unreachable(format!("the container engine is not responding: {error}"))
            })?;
        if status.is_success() {
            return Ok(());
        }
        let message = body["message"].as_str().map_or_else(|| status.to_string(), str::to_owned);
        // The engine reports most refusals as its own error 500.
        let is_refusal = |word| message.to_ascii_lowercase().contains(word);
        if status == StatusCode::UNAUTHORIZED || ["unauthorized", "denied:"].into_iter().any(is_refusal) {
            return Err(LoginError::Refused(message));
        }
        Err(LoginError::Unreachable(message))
    }
}

/// Calls the engine's `/auth`, which bollard does not offer.
async fn post_auth(
    engine: &Engine,
    credentials: &Value,
) -> Result<(StatusCode, Value), Box<dyn Error + Send + Sync>> {
    let stream = UnixStream::connect(engine.socket()).await?;
    let prefix = engine.path_prefix().await?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let request = Request::post(format!("{prefix}/auth"))
        .header("host", "docker")
        .header("content-type", "application/json")
        .body(Full::new(Bytes::from(credentials.to_string())))?;
    // The connection ends when `sender` is dropped.
    let exchange = async move {
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = Limited::new(body, MAX_BODY_BYTES).collect().await?.to_bytes();
        Ok((head.status, serde_json::from_slice(&body).unwrap_or_default()))
    };
    tokio::join!(exchange, connection).0
}

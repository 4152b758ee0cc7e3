//! Checks registry credentials as `docker login` does: the engine tries them, with its own proxy and TLS settings.

use std::time::Duration;

use hyper::{Method, StatusCode};
use serde_json::json;
use temps_core::command::NewLogin;
use temps_core::text::docker::DockerMessage;

use super::ImageManager;
use super::logins::server_address;

/// Shorter than a client's timeout, so that an unreachable registry gives a warning instead of an error.
const TIMEOUT: Duration = Duration::from_secs(5);
const MAX_RESPONSE_BYTES: usize = 64 << 10;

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
        let (status, body) = tokio::time::timeout(
            TIMEOUT,
            self.engine.call_raw(Method::POST, "/auth", credentials.to_string(), MAX_RESPONSE_BYTES),
        )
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
        if status == StatusCode::UNAUTHORIZED || DockerMessage::LoginRefused.matches(&message) {
            return Err(LoginError::Refused(message));
        }
        Err(LoginError::Unreachable(message))
    }
}

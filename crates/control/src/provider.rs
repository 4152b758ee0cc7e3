//! Client for a DNS or hosting provider. Calls the provider's HTTP API or runs a user-supplied program.

use std::collections::BTreeMap;
use std::process::Stdio;

use bytes::Bytes;
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};
use serde_json::Value;
use temps_core::model::Redacted;
use temps_core::text::parse::dns;
use temps_identity::seal::{DNS_PURPOSE, Seal};

use crate::request::{self, OutboundRequest};
use crate::resolve::SystemResolver;

pub(crate) const HETZNER_API_URL: &str = "https://api.hetzner.cloud/v1";
const MAX_RESPONSE_BYTES: usize = 1 << 20;
/// Provider settings are redacted from the program's output if their values are at least this many bytes
/// long.
const MIN_BYTES_TO_REDACT: usize = 8;

/// A provider with its decrypted settings.
pub(crate) struct Provider {
    pub(crate) name: String,
    settings: BTreeMap<String, String>,
}

impl Provider {
    pub(crate) fn open(seal: &Seal, name: &str, secret: &Redacted) -> Result<Self, String> {
        let plaintext = seal.open(DNS_PURPOSE, secret).map_err(|e| e.to_string())?;
        let settings = serde_json::from_str(&plaintext)
            .map_err(|_| "the provider's settings are corrupt; set them again")?;
        Ok(Self { name: name.to_owned(), settings })
    }

    #[cfg(test)]
    pub(crate) fn with_settings(name: &str, settings: &[(&str, &str)]) -> Self {
        let settings = settings.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        Self { name: name.to_owned(), settings }
    }

    /// Returns a setting's value, or an empty string if it is not set.
    pub(crate) fn setting(&self, name: &str) -> &str {
        self.settings.get(name).map(String::as_str).unwrap_or_default()
    }

    /// Returns the API base URL: the `url` setting, or else `default_url`.
    pub(crate) fn api_url(&self, default_url: &str) -> String {
        let configured_url = self.setting("url");
        if configured_url.is_empty() { default_url } else { configured_url }.trim_end_matches('/').to_owned()
    }

    /// Calls the provider's JSON API, authenticating with the `token` setting.
    pub(crate) async fn call_json(
        &self,
        method: Method,
        url: &str,
        body: Option<Value>,
    ) -> Result<(StatusCode, Value), String> {
        let auth_header = HeaderValue::from_str(&format!("Bearer {}", self.setting("token")));
        let auth_header = auth_header.map_err(|_| "the token is not a valid header value")?;
        let headers = HeaderMap::from_iter([(AUTHORIZATION, auth_header)]);
        let body = body.map_or_else(Bytes::new, |body| body.to_string().into());
        let response = self.fetch(method, url, headers, "application/json", body).await?;
        Ok((response.status(), serde_json::from_slice(response.body()).unwrap_or_default()))
    }

    /// Sends a request to the provider's API.
    pub(crate) async fn fetch(
        &self,
        method: Method,
        url: &str,
        headers: HeaderMap,
        content_type: &'static str,
        body: Bytes,
    ) -> Result<Response<Vec<u8>>, String> {
        // Only tests set `url`, to point at a local mock server.
        let allow_private = !self.setting("url").is_empty();
        let (root_cert, resolver) = (None, &SystemResolver);
        let outbound =
            OutboundRequest { method, content_type, url, root_cert, allow_private, resolver, headers, body };
        request::fetch(outbound, MAX_RESPONSE_BYTES).await.map_err(|error| error.reason)
    }

    /// Sends a GET, or a POST if there is a `body`. Any status other than 2xx is an error.
    pub(crate) async fn call(&self, url: &str, body: Option<Value>) -> Result<Value, String> {
        let method = if body.is_some() { Method::POST } else { Method::GET };
        let (status, response) = self.call_json(method, url, body).await?;
        let message = response.pointer("/error/message").unwrap_or(&response["message"]);
        if status.is_success() { Ok(response) } else { Err(api_error(status, message)) }
    }

    /// Runs the user's program, which must be at the same path on every node. No shell interprets the
    /// arguments.
    pub(crate) async fn run_program(&self, arguments: &[&str]) -> Result<(), String> {
        let program = self.setting("run");
        // Validate the path again, because an older version may have stored the setting without this check.
        if !program.starts_with('/') {
            return Err(format!("the `run` setting must be the absolute path of a program, not {program:?}"));
        }
        let variables = self.settings.iter().filter(|(name, _)| dns::is_variable(name));
        let output = tokio::process::Command::new(program)
            .args(arguments)
            .envs(variables)
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .output()
            .await
            .map_err(|e| format!("{program}: {e}"))?;
        if output.status.success() {
            return Ok(());
        }
        // Redact secrets: a script that uses `set -x` prints its tokens, and this error appears in
        // notifications and is visible to read-only users.
        let secrets =
            self.settings.iter().filter(|(name, value)| *name != "run" && value.len() >= MIN_BYTES_TO_REDACT);
        let stderr = secrets
            .fold(String::from_utf8_lossy(&output.stderr).into_owned(), |stderr, (_, value)| {
                stderr.replace(value, "[hidden]")
            });
        Err(format!("{program} failed: {}", stderr.trim().chars().take(200).collect::<String>()))
    }
}

pub(crate) fn api_error(status: StatusCode, message: &Value) -> String {
    match message.as_str() {
        Some(message) => format!("{message} ({status})"),
        None => format!("the server returned {status}"),
    }
}

//! Connects to the cluster that the settings select.

use std::time::Duration;

use temps_identity::token::ApiToken;
use temps_wire::client::Client;

use crate::exit::{Code, Failure};
use crate::settings::{Origin, Settings};

/// Creates a client for the configured cluster. The client connects lazily.
pub(crate) fn client_from_settings(settings: &Settings) -> Result<Client, Failure> {
    let (token, endpoints) = (token_from_settings(settings)?, settings.endpoints().value);
    if endpoints.is_empty() {
        return Err(settings.not_logged_in_error());
    }
    Ok(connect(endpoints, &token, settings))
}

pub(crate) fn token_from_settings(settings: &Settings) -> Result<ApiToken, Failure> {
    let token = settings.token()?.ok_or_else(|| settings.not_logged_in_error())?;
    parse_token(&token.value, &token.origin)
}

pub(crate) fn connect(endpoints: Vec<String>, token: &ApiToken, settings: &Settings) -> Client {
    let client = temps_deploy::connection::connect(endpoints, token).with_version_check();
    // `TEMPS_PATIENCE` overrides the retry timeout. It is not listed in the help because only tests and
    // fail-fast scripts need it.
    match settings
        .env_vars
        .get("TEMPS_PATIENCE")
        .and_then(|text| temps_core::text::parse::duration::parse(&text).ok())
    {
        Some(millis) => client.with_retry_timeout(Duration::from_millis(millis)),
        None => client,
    }
}

/// Parses an API token. `origin` appears in the error message.
pub(crate) fn parse_token(text: &str, origin: &Origin) -> Result<ApiToken, Failure> {
    text.parse().map_err(|error| {
        Failure::new(Code::Forbidden, format!("the token from {origin} is invalid: {error}"))
    })
}

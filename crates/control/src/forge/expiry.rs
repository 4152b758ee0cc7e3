//! Finds out when a repository's access token expires. GitHub sends the expiry time with each response, while
//! GitLab needs a separate request. Errors are ignored, and leave the expiry time unknown.

use std::time::{Duration, Instant};

use http::{HeaderMap, Method};
use jiff::Timestamp;
use temps_core::model::{Forge, Millis};
use temps_ledger::wall_clock;

use super::ForgeClient;
use super::rate_limit::RateLimit;
use super::transport::ApiRequest;

const GITHUB_HEADER: &str = "github-authentication-token-expiration";
/// Expiry times less than this far in the future are ignored. For fine-grained tokens, GitHub has been known
/// to send the current time instead of the expiry time.
const MIN_REMAINING: Millis = 60 * 60 * 1_000;
const GITLAB_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);

#[derive(Default)]
pub(super) struct TokenExpiry {
    expires_at: Option<Millis>,
    requested_at: Option<Instant>,
}

impl ForgeClient {
    /// Returns when the token expires, in Unix milliseconds. Sends at most one request a day.
    pub(crate) async fn token_expiry(&self) -> Option<Millis> {
        let TokenExpiry { mut expires_at, requested_at } = *self.expiry.lock().await;
        if self.forge == Forge::Gitlab && requested_at.is_none_or(|at| at.elapsed() >= GITLAB_INTERVAL) {
            expires_at = self.request_gitlab_expiry().await.or(expires_at);
            *self.expiry.lock().await = TokenExpiry { expires_at, requested_at: Some(Instant::now()) };
        }
        expires_at
    }

    pub(super) async fn observe_expiry(&self, headers: &HeaderMap) {
        let time = headers.get(GITHUB_HEADER).and_then(|value| parse(value.to_str().ok()?));
        // Ignore the expiry of a GitHub App's tokens, because this client renews them automatically.
        if self.app.is_none() && time.is_some_and(|time| time > wall_clock() + MIN_REMAINING) {
            self.expiry.lock().await.expires_at = time;
        }
    }

    async fn request_gitlab_expiry(&self) -> Option<Millis> {
        let url = format!("{}/personal_access_tokens/self", self.address.api);
        let request = ApiRequest { method: Method::GET, url: &url, body: None, etag: None };
        // Use a separate `RateLimit`, so that throttling of this endpoint does not delay other requests.
        let response = self.send(&request, self.token.as_deref()?, &RateLimit::default()).await.ok()?;
        parse(&format!("{} 00:00:00 UTC", response.body["expires_at"].as_str()?))
    }
}

/// Parses `2030-01-31 17:00:00 UTC` or `2030-01-31 17:00:00 +0500`.
fn parse(text: &str) -> Option<Millis> {
    let time = Timestamp::strptime("%Y-%m-%d %H:%M:%S %z", text.replace("UTC", "+0000")).ok()?;
    Millis::try_from(time.as_millisecond()).ok()
}

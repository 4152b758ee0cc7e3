//! API client for forges (Git hosts such as GitHub): lists open pull requests, sets commit statuses, and
//! maintains one comment per preview.
//!
//! What a client remembers (rate limits, ETags, installation tokens, its account) only saves requests. A new
//! leader starts without it.

mod address;
mod app;
mod comments;
mod deployments;
mod expiry;
mod pulls;
mod rate_limit;
mod reports;
mod transport;

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::StatusCode;
use http::header::{AUTHORIZATION, HeaderName};
use temps_core::model::{Forge, Redacted, Repository, RepositorySecret};
use temps_identity::seal::{CHANNEL_PURPOSE, Seal};
use tokio::sync::Mutex;

use address::Address;
use app::GithubApp;
use expiry::TokenExpiry;
use pulls::PageCache;
use rate_limit::RateLimit;

pub(crate) use pulls::PullListing;
pub(crate) use reports::RefusedCommit;

/// The user name that Bitbucket's git server requires with an access token.
const BITBUCKET_ACCESS_TOKEN_USER: &str = "x-token-auth";

/// API client for one connection of a repository.
pub(crate) struct ForgeClient {
    forge: Forge,
    address: Address,
    /// The encrypted credentials, which identify the connection.
    connection: Redacted,
    user: Option<String>,
    token: Option<String>,
    app: Option<GithubApp>,
    /// The name under which the forge shows this client's comments, once it is known.
    account: parking_lot::Mutex<Option<String>>,
    root_cert: Option<String>,
    allow_private: bool,
    rate_limit: RateLimit,
    expiry: Mutex<TokenExpiry>,
    pull_pages: Mutex<PageCache>,
}

#[derive(Debug)]
pub(crate) struct ForgeError {
    pub(crate) reason: String,
    pub(crate) kind: ErrorKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ErrorKind {
    /// The same request may succeed later.
    Temporary,
    /// The server responded with an error that may or may not be specific to this request.
    Unexpected,
    /// The forge accepts no request for this long.
    RateLimited(Duration),
    /// The forge would refuse the same request again.
    Refused(StatusCode),
    /// The status and the comment have arrived, but GitHub did not accept the deployment record.
    Unrecorded,
}

impl ForgeError {
    fn temporary(reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), kind: ErrorKind::Temporary }
    }

    pub(crate) fn is_refusal(&self) -> bool {
        matches!(self.kind, ErrorKind::Refused(_))
    }

    pub(crate) fn is_temporary(&self) -> bool {
        matches!(self.kind, ErrorKind::Temporary | ErrorKind::RateLimited(_))
    }

    fn is_not_found(&self) -> bool {
        self.kind == ErrorKind::Refused(StatusCode::NOT_FOUND)
    }
}

impl ForgeClient {
    /// Decrypts the repository's credentials. Sends no request.
    pub(crate) fn open(seal: &Seal, repository: &Repository) -> Result<Self, String> {
        let plaintext = seal.open(CHANNEL_PURPOSE, &repository.secret).map_err(|error| error.to_string())?;
        let secret: RepositorySecret = serde_json::from_str(&plaintext)
            .map_err(|_| "the repository credentials are corrupt; reconnect the repository")?;
        let address = Address::new(repository.forge, &repository.url, repository.api_url.as_deref())
            .ok_or("the repository URL is invalid; reconnect the repository")?;
        let app = repository.app_id.as_deref().zip(secret.app_key.as_deref());
        Ok(Self {
            forge: repository.forge,
            address,
            connection: repository.secret.clone(),
            app: app.map(|(id, key)| GithubApp::new(id, key)).transpose()?,
            account: parking_lot::Mutex::default(),
            user: secret.user,
            token: secret.token,
            root_cert: repository.root_cert.clone(),
            allow_private: repository.allow_private,
            rate_limit: RateLimit::default(),
            expiry: Mutex::default(),
            pull_pages: Mutex::default(),
        })
    }

    /// Whether the repository has not been connected again since this client was opened.
    pub(crate) fn is_for(&self, repository: &Repository) -> bool {
        self.connection == repository.secret
    }

    pub(crate) fn clone_url(&self) -> &url::Url {
        &self.address.clone_url
    }

    pub(crate) fn server_path(&self) -> &str {
        &self.address.server_path
    }

    /// Returns the user name and password for git, if the repository has credentials.
    pub(crate) async fn git_login(&self) -> Result<Option<(String, String)>, ForgeError> {
        let user = match (self.forge, self.user.as_deref()) {
            (Forge::Bitbucket, None) => BITBUCKET_ACCESS_TOKEN_USER,
            // The API wants an API token with the account's email address, which git refuses.
            (Forge::Bitbucket, Some(user)) if user.contains('@') => "x-bitbucket-api-token-auth",
            (_, Some(user)) => user,
            // GitHub Apps need this name. Most other servers ignore it.
            (_, None) => "x-access-token",
        };
        Ok(self.current_token().await?.map(|token| (user.to_owned(), token)))
    }

    async fn current_token(&self) -> Result<Option<String>, ForgeError> {
        match &self.app {
            Some(app) => app.installation_token(self).await.map(Some),
            None => Ok(self.token.clone()),
        }
    }

    /// Returns the header that presents `token` to the API.
    fn auth_header(&self, token: &str) -> (HeaderName, String) {
        match (self.forge, self.user.as_deref()) {
            (Forge::Gitlab, _) => (HeaderName::from_static("private-token"), token.to_owned()),
            (Forge::Forgejo, _) => (AUTHORIZATION, format!("token {token}")),
            (Forge::Bitbucket, Some(user)) if user != BITBUCKET_ACCESS_TOKEN_USER => {
                (AUTHORIZATION, format!("Basic {}", STANDARD.encode(format!("{user}:{token}"))))
            }
            (Forge::Github | Forge::Bitbucket | Forge::Git, _) => (AUTHORIZATION, format!("Bearer {token}")),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;

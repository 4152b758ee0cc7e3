//! Authenticates as a GitHub App: signs a JSON Web Token with the app's key, and exchanges it for a token of
//! the app's installation on the repository.

use std::time::{Duration, Instant};

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{RSA_PKCS1_SHA256, RsaKeyPair};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::Method;
use jiff::Timestamp;
use parking_lot::Mutex;
use rustls_pki_types::PrivateKeyDer;
use rustls_pki_types::pem::PemObject;
use serde_json::{Value, json};

use super::rate_limit::RateLimit;
use super::transport::ApiRequest;
use super::{ErrorKind, ForgeClient, ForgeError};

/// An installation token is valid for an hour. It is renewed early, because git uses one for up to 30 minutes.
const RENEW_AFTER: Duration = Duration::from_secs(25 * 60);
/// Until this age, the old token is used if the renewal fails.
const MAX_TOKEN_AGE: Duration = Duration::from_secs(55 * 60);
/// GitHub accepts a JWT that expires within ten minutes. Both limits leave a minute for clock drift.
const JWT_BACKDATE_SECS: i64 = 60;
const JWT_LIFETIME_SECS: i64 = 9 * 60;

pub(super) struct GithubApp {
    id: String,
    key: RsaKeyPair,
    /// The installation token, and when it was issued.
    token: Mutex<Option<(String, Instant)>>,
    /// The app's own limit. Git still gets tokens while the installation's limit is reached.
    rate_limit: RateLimit,
}

impl GithubApp {
    pub(super) fn new(id: &str, pem: &str) -> Result<Self, String> {
        let key = match PrivateKeyDer::from_pem_slice(pem.as_bytes()) {
            Ok(PrivateKeyDer::Pkcs1(der)) => RsaKeyPair::from_der(der.secret_pkcs1_der()).ok(),
            Ok(PrivateKeyDer::Pkcs8(der)) => RsaKeyPair::from_pkcs8(der.secret_pkcs8_der()).ok(),
            _ => None,
        };
        let key =
            key.ok_or("the app's private key is not a valid RSA key; generate one in the app's settings")?;
        Ok(Self { id: id.to_owned(), key, token: Mutex::default(), rate_limit: RateLimit::default() })
    }

    pub(super) async fn installation_token(&self, client: &ForgeClient) -> Result<String, ForgeError> {
        if let Some(token) = self.token_younger_than(RENEW_AFTER) {
            return Ok(token);
        }
        match self.request_token(client).await {
            Ok(token) => {
                *self.token.lock() = Some((token.clone(), Instant::now()));
                Ok(token)
            }
            Err(error) => self.token_younger_than(MAX_TOKEN_AGE).ok_or_else(|| ForgeError {
                reason: format!("cannot authenticate as GitHub App {}: {}", self.id, error.reason),
                // This says nothing about the request that needed the token.
                kind: if matches!(error.kind, ErrorKind::RateLimited(_)) {
                    error.kind
                } else {
                    ErrorKind::Temporary
                },
            }),
        }
    }

    /// Drops a token that GitHub no longer accepts.
    pub(super) fn forget(&self, rejected_token: &str) {
        self.token.lock().take_if(|(token, _)| token == rejected_token);
    }

    #[cfg(test)]
    pub(super) fn age_token(&self, by: Duration) {
        self.token.lock().as_mut().unwrap().1 -= by;
    }

    fn token_younger_than(&self, age: Duration) -> Option<String> {
        self.token.lock().clone().filter(|(_, issued_at)| issued_at.elapsed() < age).map(|(token, _)| token)
    }

    async fn request_token(&self, client: &ForgeClient) -> Result<String, ForgeError> {
        let jwt = self.sign_jwt()?;
        let url = format!("{}/installation", client.address.repository);
        let request = ApiRequest { method: Method::GET, url: &url, body: None, etag: None };
        let installation = match client.send(&request, &jwt, &self.rate_limit).await {
            Err(error) if error.is_not_found() => {
                return Err(ForgeError::temporary(
                    "the app is not installed on this repository; check the app ID, and install the app",
                ));
            }
            result => result?.body,
        };
        client.set_account(installation["app_slug"].as_str().map(|slug| format!("{slug}[bot]")));
        let id = installation["id"].as_u64();
        let id = id.ok_or_else(|| ForgeError::temporary("the response has no installation ID"))?;
        let url = format!("{}/app/installations/{id}/access_tokens", client.address.api);
        let request = ApiRequest { method: Method::POST, url: &url, body: Some(json!({})), etag: None };
        let response = client.send(&request, &jwt, &self.rate_limit).await?.body;
        let token = response["token"].as_str().map(str::to_owned);
        token.ok_or_else(|| ForgeError::temporary("the response has no token"))
    }

    fn sign_jwt(&self) -> Result<String, ForgeError> {
        let now = Timestamp::now().as_second();
        // An app ID is a number, and a client ID is a string.
        let issuer = self.id.parse::<u64>().map_or_else(|_| json!(self.id), Value::from);
        let header = json!({ "alg": "RS256", "typ": "JWT" });
        let claims = json!({ "iss": issuer, "iat": now - JWT_BACKDATE_SECS, "exp": now + JWT_LIFETIME_SECS });
        let message = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        let mut signature = vec![0; self.key.public_modulus_len()];
        self.key
            .sign(&RSA_PKCS1_SHA256, &SystemRandom::new(), message.as_bytes(), &mut signature)
            .map_err(|_| ForgeError::temporary("signing with the private key failed"))?;
        Ok(format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature)))
    }
}

//! Session authentication and CSRF protection for the dashboard.
//!
//! The session secret is stored in a host-only, `HttpOnly` cookie. Each form carries a CSRF token derived
//! from that secret. Other sites can neither read nor guess the token. If the browser reports a form's
//! origin, the origin must be this host.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::FromRequestParts;
use axum::response::{IntoResponse, Redirect, Response};
use http::header::{COOKIE, SET_COOKIE};
use http::request::Parts;
use http::{HeaderMap, Method, StatusCode};
use sha2::{Digest, Sha256};
use temps_core::model::{ClusterState, Role, SESSION_COOKIE};
use temps_identity::token::SessionSecret;
use temps_wire::serve::PeerAddress;
use tonic::Status;

use super::forms::{FormContext, Notice};
use crate::auth::caller::Caller;
use crate::auth::scope::Scope;
use crate::auth::sessions;
use crate::context::ApiContext;

/// Extractor for the session of a signed-in user.
#[derive(Clone)]
pub(super) struct Session {
    /// The context for reading the page's data; see [`ApiContext::for_read_request`].
    pub(super) context: ApiContext,
    pub(super) caller: Caller,
    pub(super) forms: FormContext,
    /// The result of the form that has led to this page.
    pub(super) notice: Option<Notice>,
    /// The log index that this node had applied before any of the page's data was read.
    pub(super) log_index: u64,
}

impl Session {
    /// Runs one of the [`Operations`](crate::operations::Operations) as the session's user.
    pub(super) fn call<'a, R, F>(&'a self, operation: fn(&'a ApiContext, Caller, R) -> F, request: R) -> F {
        operation(&self.context, self.caller.clone(), request)
    }

    /// Returns the session as the next request has it, after its secret has been replaced.
    pub(super) fn with_secret(&self, secret: &SessionSecret) -> Self {
        let forms = FormContext { csrf_token: derive_csrf_token(secret), ..self.forms.clone() };
        Self { forms, ..self.clone() }
    }

    /// Returns the state to an admin of the cluster, for stored settings that the API's lists leave out.
    pub(super) fn state_for_admin(&self) -> Result<Arc<ClusterState>, Status> {
        self.context.authorize(
            &self.caller,
            Role::Admin,
            Scope::Cluster,
            "changing the cluster's settings",
        )?;
        Ok(self.context.ledger.state())
    }
}

impl FromRequestParts<ApiContext> for Session {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, context: &ApiContext) -> Result<Self, Response> {
        let log_index = context.ledger.state().index;
        let session = match session_secret(&parts.headers)
            .filter(|secret| sessions::is_from_this_cluster(context, secret))
        {
            Some(secret) => {
                let (page, sealed_notice) = Notice::split_from(&parts.uri);
                let refused = parts.extensions.get().cloned();
                let forms = FormContext { csrf_token: derive_csrf_token(&secret), page, refused };
                let context = context.for_read_request().await;
                sessions::authenticate_session(&context, &secret, client_address(parts)).await.map(|caller| {
                    let session = Self { context, caller, forms, notice: None, log_index };
                    let notice =
                        parts.extensions.get().cloned().or_else(|| Notice::open(&session, sealed_notice));
                    Self { notice, ..session }
                })
            }
            None => None,
        };
        session.ok_or_else(|| {
            if parts.uri.path() == super::LIVE_PATH {
                // Status 204 tells the browser to stop reconnecting. The page's script then checks why the
                // stream ended.
                return StatusCode::NO_CONTENT.into_response();
            }
            // After sign-in, redirect back only to GET requests, so that signing in never replays an action.
            let path = parts.uri.path_and_query().filter(|_| parts.method == Method::GET);
            let path = path.map_or("/", |path| path.as_str());
            let next_query = serde_urlencoded::to_string([("next", path)]).unwrap_or_default();
            Redirect::to(&format!("/sign-in?{next_query}")).into_response()
        })
    }
}

pub(crate) fn client_address(parts: &Parts) -> Option<IpAddr> {
    parts.extensions.get::<PeerAddress>().and_then(|address| address.0)
}

pub(crate) fn session_secret(headers: &HeaderMap) -> Option<SessionSecret> {
    cookie(headers, SESSION_COOKIE)?.parse().ok()
}

pub(super) fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let cookies = headers.get_all(COOKIE).iter().filter_map(|value| value.to_str().ok());
    let mut cookie_pairs =
        cookies.flat_map(|value| value.split(';')).filter_map(|pair| pair.trim().split_once('='));
    cookie_pairs.find(|(own_name, _)| *own_name == name).map(|(_, value)| value)
}

fn derive_csrf_token(secret: &SessionSecret) -> String {
    hex::encode(Sha256::new().chain_update(b"temps form ").chain_update(secret.reveal()).finalize())
}

/// Sets the session cookie and redirects to `next`.
pub(super) fn sign_in_response(secret: &SessionSecret, next: &str) -> Response {
    let cookie = format!("{SESSION_COOKIE}={}; Path=/; Secure; HttpOnly; SameSite=Lax", secret.reveal());
    redirect_with_cookie(&cookie, next)
}

/// Clears the session cookie and redirects to `next`.
pub(super) fn sign_out_response(next: &str) -> Response {
    redirect_with_cookie(
        &format!("{SESSION_COOKIE}=; Path=/; Secure; HttpOnly; SameSite=Lax; Max-Age=0"),
        next,
    )
}

fn redirect_with_cookie(cookie: &str, next: &str) -> Response {
    ([(SET_COOKIE, cookie)], Redirect::to(safe_redirect_path(next))).into_response()
}

/// Returns `next` if it is a local path. Returns `/` for anything else, such as `//elsewhere.example`.
pub(super) fn safe_redirect_path(next: &str) -> &str {
    let is_local = next.starts_with('/')
        && !next.starts_with("//")
        && !next.contains(|c: char| c == '\\' || c.is_control() || !c.is_ascii());
    if is_local { next } else { "/" }
}

#[cfg(test)]
mod tests {
    use super::safe_redirect_path;

    #[test]
    fn prevents_open_redirects() {
        for (next, expected) in [
            ("/deployments/7?all=1", "/deployments/7?all=1"),
            ("//elsewhere.example/", "/"),
            ("https://elsewhere.example/", "/"),
            ("/\\elsewhere.example", "/"),
            ("/\t/elsewhere.example", "/"),
            ("/\n/elsewhere.example", "/"),
            ("", "/"),
        ] {
            assert_eq!(safe_redirect_path(next), expected, "{next}");
        }
    }
}

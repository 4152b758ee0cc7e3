//! Checks a response against the request that caused it.

use std::convert::Infallible;

use bytes::Bytes;
use http::{StatusCode, header};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Empty};

use super::record::{AppResponse, Cause, Failure};
use crate::error::format_chain;

pub(super) type RequestBody = UnsyncBoxBody<Bytes, Infallible>;

pub(super) type RequestResult<T> = std::result::Result<T, Failure>;

/// The version and project that an application reports in its response headers.
pub(super) struct AppIdentity {
    pub(super) version: String,
    pub(super) project: String,
}

impl AppIdentity {
    /// Converts the identity into the result of a request that this application served.
    pub(super) fn into_response(self, is_error: bool) -> AppResponse {
        AppResponse { version: self.version, project: self.project, is_error }
    }
}

/// A complete response, with the identity of the application that sent it.
pub(super) struct Reply {
    pub(super) status: StatusCode,
    pub(super) app: Option<AppIdentity>,
    pub(super) body: Bytes,
}

pub(super) const REQUEST_NUMBER_HEADER: header::HeaderName = header::HeaderName::from_static("x-number");

/// Returns the identity in the response headers, or `None` if no application sent the response.
pub(super) fn app_identity(headers: &http::HeaderMap) -> Option<AppIdentity> {
    let header_text = |name| headers.get(name).and_then(|value| value.to_str().ok()).map(str::to_owned);
    Some(AppIdentity {
        version: header_text("x-version")?,
        project: header_text("x-project").unwrap_or_default(),
    })
}

pub(super) fn check_reply(
    reply: Reply,
    is_expected: impl Fn(&str, &[u8]) -> bool,
) -> RequestResult<AppResponse> {
    let Reply { status, app, body } = reply;
    let body_prefix = || String::from_utf8_lossy(&body[..body.len().min(120)]).into_owned();
    let Some(app) = app else {
        return Err(Failure::new(
            Cause::Platform,
            format!("status {status} did not come from the application: {}", body_prefix()),
        ));
    };
    if status.is_server_error() {
        return Ok(app.into_response(true));
    }
    if !is_expected(&app.version, &body) {
        return Err(Failure::new(
            Cause::Body,
            format!("unexpected body (status {status}, {} bytes): {}", body.len(), body_prefix()),
        ));
    }
    Ok(app.into_response(false))
}

/// Checks the response of an application that names its version in the page instead of a header.
pub(super) fn check_page(reply: &Reply) -> RequestResult<AppResponse> {
    let page = String::from_utf8_lossy(&reply.body);
    let Some((_, rest)) = page.split_once("release-").filter(|_| reply.status == StatusCode::OK) else {
        let detail = format!("expected a page with a version (status {}): {page:.120}", reply.status);
        return Err(Failure::new(Cause::Body, detail));
    };
    let number: String = rest.chars().take_while(char::is_ascii_digit).collect();
    Ok(AppResponse { version: format!("release-{number}"), ..AppResponse::default() })
}

pub(super) fn reset_failure(error: &hyper::Error) -> Failure {
    Failure::new(Cause::Reset, format_chain(error))
}

pub(super) fn empty_body() -> RequestBody {
    Empty::new().boxed_unsync()
}

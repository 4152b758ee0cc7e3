//! Sends API requests, follows redirects and paging links, and classifies errors.
//!
//! Every request carries a token, so none goes to another origin than the API's.

use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, ETAG, IF_NONE_MATCH, LINK, LOCATION};
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use serde_json::Value;
use temps_core::model::Forge;
use url::Url;

use super::rate_limit::RateLimit;
use super::{ErrorKind, ForgeClient, ForgeError};
use crate::request::{self, OutboundRequest};
use crate::resolve::SystemResolver;

/// Maximum response size. Large enough for 100 pull requests with all their details.
const MAX_RESPONSE_BYTES: usize = 8 << 20;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const MAX_REDIRECTS: usize = 5;
/// Maximum length of the server's text in an error, in characters.
const MAX_MESSAGE_CHARS: usize = 200;

pub(super) struct ApiRequest<'a> {
    pub(super) method: Method,
    pub(super) url: &'a str,
    pub(super) body: Option<Value>,
    /// Makes the request conditional.
    pub(super) etag: Option<&'a HeaderValue>,
}

/// A successful response, or a 304.
pub(super) struct ApiResponse {
    /// The URL after redirects.
    url: Url,
    status: StatusCode,
    headers: HeaderMap,
    pub(super) body: Value,
}

/// One page of a list.
pub(super) struct Page {
    pub(super) items: Vec<Value>,
    /// URL of the next page.
    pub(super) next: Option<String>,
    pub(super) etag: Option<HeaderValue>,
}

impl ForgeClient {
    pub(super) async fn get(&self, url: &str) -> Result<Value, ForgeError> {
        Ok(self.call(ApiRequest { method: Method::GET, url, body: None, etag: None }).await?.body)
    }

    pub(super) async fn write(&self, method: Method, url: &str, body: Value) -> Result<Value, ForgeError> {
        Ok(self.call(ApiRequest { method, url, body: Some(body), etag: None }).await?.body)
    }

    pub(super) async fn delete(&self, url: &str) -> Result<(), ForgeError> {
        self.call(ApiRequest { method: Method::DELETE, url, body: None, etag: None }).await.map(drop)
    }

    pub(super) async fn page(&self, url: &str) -> Result<Page, ForgeError> {
        self.page_if_changed(url, None).await?.ok_or_else(not_a_list)
    }

    /// Returns `None` if the page still has this ETag.
    pub(super) async fn page_if_changed(
        &self,
        url: &str,
        etag: Option<&HeaderValue>,
    ) -> Result<Option<Page>, ForgeError> {
        let ApiResponse { url, status, headers, mut body } =
            self.call(ApiRequest { method: Method::GET, url, body: None, etag }).await?;
        if status == StatusCode::NOT_MODIFIED {
            return Ok(None);
        }
        let (link, items) = match self.forge {
            Forge::Bitbucket => {
                (body["next"].as_str().map(str::to_owned), body.get_mut("values").map(Value::take))
            }
            _ => (next_link(&headers).map(str::to_owned), Some(body)),
        };
        let Some(Value::Array(items)) = items else { return Err(not_a_list()) };
        let next = link.map(|link| next_page_url(&url, &link)).transpose()?;
        Ok(Some(Page { items, next, etag: headers.get(ETAG).cloned() }))
    }

    async fn call(&self, request: ApiRequest<'_>) -> Result<ApiResponse, ForgeError> {
        let token = self.current_token().await?.unwrap_or_default();
        self.send(&request, &token, &self.rate_limit).await
    }

    /// Sends a request with `token`, unless that token's rate limit is reached.
    pub(super) async fn send(
        &self,
        request: &ApiRequest<'_>,
        token: &str,
        rate_limit: &RateLimit,
    ) -> Result<ApiResponse, ForgeError> {
        let mut url = Url::parse(request.url).map_err(|_| ForgeError::temporary("the API URL is invalid"))?;
        for _ in 0..=MAX_REDIRECTS {
            rate_limit.check()?;
            let outbound = OutboundRequest {
                method: request.method.clone(),
                content_type: "application/json",
                url: url.as_str(),
                root_cert: self.root_cert.as_deref(),
                allow_private: self.allow_private,
                resolver: &SystemResolver,
                headers: self.headers(request, token)?,
                body: request.body.as_ref().map_or_else(Bytes::new, |body| body.to_string().into()),
            };
            let response = request::fetch(outbound, MAX_RESPONSE_BYTES);
            let response = tokio::time::timeout(REQUEST_TIMEOUT, response).await;
            let response = response.map_err(|_| ForgeError::temporary("the request to the API timed out"))?;
            let (head, bytes) = response.map_err(|error| ForgeError::temporary(error.reason))?.into_parts();
            let (status, headers) = (head.status, head.headers);
            if let Some(target) = redirect_target(&url, status, &headers)? {
                url = target;
                continue;
            }
            let body = serde_json::from_slice::<Value>(&bytes).ok();
            if status.is_success() || status == StatusCode::NOT_MODIFIED {
                rate_limit.observe(status, &headers, "");
                self.observe_expiry(&headers).await;
                if body.is_none() && !bytes.is_empty() {
                    return Err(ForgeError::temporary(
                        "the response is not valid JSON; check the API address",
                    ));
                }
                return Ok(ApiResponse { url, status, headers, body: body.unwrap_or_default() });
            }
            let message = error_message(body.as_ref(), &bytes, token);
            rate_limit.observe(status, &headers, &message);
            rate_limit.check()?;
            if let Some(app) = self.app.as_ref().filter(|_| status == StatusCode::UNAUTHORIZED) {
                app.forget(token);
            }
            return Err(classify(status, body.as_ref(), &message));
        }
        Err(ForgeError::temporary(format!("the API redirected more than {MAX_REDIRECTS} times")))
    }

    fn headers(&self, request: &ApiRequest<'_>, token: &str) -> Result<HeaderMap, ForgeError> {
        let (name, value) = self.auth_header(token);
        let value = HeaderValue::from_str(&value)
            .map_err(|_| ForgeError::temporary("the token is not a valid header value"))?;
        let accept =
            if self.forge == Forge::Github { "application/vnd.github+json" } else { "application/json" };
        let mut headers = HeaderMap::from_iter([(name, value), (ACCEPT, HeaderValue::from_static(accept))]);
        headers.extend(request.etag.map(|etag| (IF_NONE_MATCH, etag.clone())));
        Ok(headers)
    }
}

fn not_a_list() -> ForgeError {
    ForgeError::temporary("the response is not a list; check the forge type and the API address")
}

/// Returns where to repeat the request, if the response is a redirect. Forges redirect writes to a renamed
/// repository with 301, too, so the method stays the same.
fn redirect_target(url: &Url, status: StatusCode, headers: &HeaderMap) -> Result<Option<Url>, ForgeError> {
    let location = headers.get(LOCATION).filter(|_| matches!(status.as_u16(), 301 | 302 | 307 | 308));
    match location.and_then(|location| url.join(location.to_str().ok()?).ok()) {
        Some(target) if target.origin() != url.origin() => Err(ForgeError::temporary(format!(
            "the API redirects to {}, and the token is never sent to another server; connect the repository with its new address",
            target.origin().ascii_serialization()
        ))),
        target => Ok(target),
    }
}

/// Returns the target of the `Link` header's `next` relation (RFC 8288).
fn next_link(headers: &HeaderMap) -> Option<&str> {
    let values = headers.get_all(LINK).iter().filter_map(|value| value.to_str().ok());
    let mut links = values.flat_map(|value| value.split('<')).filter_map(|link| link.split_once('>'));
    let is_next = |parameter: &str| parameter.trim().replace('"', "").eq_ignore_ascii_case("rel=next");
    links.find(|(_, parameters)| parameters.split([';', ',']).any(is_next)).map(|(target, _)| target)
}

/// A self-hosted forge links to its configured public address, which can differ from the connected one. Only
/// the query of such a link is used.
fn next_page_url(current: &Url, link: &str) -> Result<String, ForgeError> {
    let target =
        current.join(link).map_err(|_| ForgeError::temporary("the link to the next page is invalid"))?;
    if target.origin() == current.origin() {
        return Ok(target.into());
    }
    let mut next = current.clone();
    next.set_query(target.query());
    Ok(next.into())
}

/// Returns the server's explanation of an error, without the token.
fn error_message(body: Option<&Value>, bytes: &[u8], token: &str) -> String {
    let message = body.and_then(|body| body["message"].as_str().or(body["error"]["message"].as_str()));
    let text = message.map_or_else(|| String::from_utf8_lossy(bytes).into_owned(), str::to_owned);
    let text = if token.is_empty() { text } else { text.replace(token, "***") };
    temps_core::text::sanitize(text.trim(), MAX_MESSAGE_CHARS)
}

fn classify(status: StatusCode, body: Option<&Value>, message: &str) -> ForgeError {
    let explanation = match status {
        StatusCode::UNAUTHORIZED => "the token is invalid or has expired",
        StatusCode::FORBIDDEN => "the token lacks permission for this request",
        StatusCode::NOT_FOUND => "not found, or the token has no access",
        _ => "the request failed",
    };
    let detail = if message.is_empty() { String::new() } else { format!(": {message}") };
    let kind = match status.as_u16() {
        // Only the forge itself responds in JSON. A proxy in front of it may return 403 or 404 while it is down.
        400 | 403 | 404 | 405 | 410 | 422 | 423 if body.is_some() => ErrorKind::Refused(status),
        401 | 502..=504 => ErrorKind::Temporary,
        _ => ErrorKind::Unexpected,
    };
    ForgeError { reason: format!("{explanation} ({}{detail})", status.as_u16()), kind }
}

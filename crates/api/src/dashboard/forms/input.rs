//! The names and values that a browser submitted.

use std::collections::BTreeMap;

use axum::body::{Body, to_bytes};
use http::HeaderMap;
use http::header::{CONTENT_TYPE, HOST, ORIGIN};
use http::request::Parts;
use http::uri::{Authority, Uri};
use serde::{Deserialize, Serialize};
use tonic::Status;

/// Maximum form size. Large enough for a certificate and its key, or for a secret file and its confirmation.
const MAX_FORM_BYTES: usize = 256 << 10;

/// The session's CSRF token.
pub(super) const TOKEN_FIELD: &str = "form:token";
/// A random value for each page, which makes the idempotency key of a form differ from that of an earlier one.
pub(super) const NONCE_FIELD: &str = "form:nonce";
/// The page that showed the form.
pub(super) const PAGE_FIELD: &str = "form:page";
/// Distinguishes the form from the others on its page.
pub(super) const ID_FIELD: &str = "form:id";

/// A submitted form. It may come from an unauthenticated client.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(in crate::dashboard) struct Input(BTreeMap<String, Vec<String>>);

impl Input {
    pub(in crate::dashboard) async fn read(parts: &Parts, body: Body) -> Result<Self, Status> {
        if !is_same_origin(&parts.uri, &parts.headers) {
            return Err(Status::permission_denied("the form was sent from another site"));
        }
        if parts.headers.get(CONTENT_TYPE).is_none_or(|value| value != "application/x-www-form-urlencoded") {
            return Err(Status::invalid_argument("this path only accepts dashboard forms"));
        }
        let body = to_bytes(body, MAX_FORM_BYTES).await;
        let body = body.map_err(|_| Status::invalid_argument("the form data is too large or incomplete"))?;
        Ok(url::form_urlencoded::parse(&body).collect())
    }

    /// Returns the values of a field. Only a group of checkboxes has several.
    pub(super) fn all(&self, name: &str) -> &[String] {
        self.0.get(name).map_or(&[], Vec::as_slice)
    }

    /// Returns the value of a field, or an empty string if it is missing.
    pub(in crate::dashboard) fn get(&self, name: &str) -> &str {
        self.all(name).first().map_or("", String::as_str)
    }

    /// Returns the keys of the fields that are named `NAME.KEY`.
    pub(super) fn keys_of<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.keys().filter_map(move |field| field.strip_prefix(name)?.strip_prefix('.'))
    }

    /// Removes a field with all its keys, and returns their values.
    pub(super) fn take(&mut self, name: &str) -> Vec<String> {
        let is_part = |field: &String, _: &mut Vec<String>| field.split('.').next() == Some(name);
        self.0.extract_if(.., is_part).flat_map(|(_, values)| values).collect()
    }
}

impl<N: AsRef<str>, V: AsRef<str>> FromIterator<(N, V)> for Input {
    fn from_iter<I: IntoIterator<Item = (N, V)>>(pairs: I) -> Self {
        let mut fields = BTreeMap::<_, Vec<_>>::new();
        for (name, value) in pairs {
            // Browsers submit line endings as CRLF.
            fields.entry(name.as_ref().to_owned()).or_default().push(value.as_ref().replace("\r\n", "\n"));
        }
        Self(fields)
    }
}

/// Whether the form was submitted from this host. Also `true` if the browser reports no origin.
fn is_same_origin(uri: &Uri, headers: &HeaderMap) -> bool {
    if headers.get("sec-fetch-site").is_some_and(|site| site != "same-origin" && site != "none") {
        return false;
    }
    let Some(origin) = headers.get(ORIGIN) else { return true };
    // HTTP/2 sends the host as the URI authority instead of a `Host` header.
    let host_header = headers.get(HOST).and_then(|host| host.to_str().ok());
    let host = uri.authority().map(Authority::as_str).or(host_header);
    let (Ok(origin), Some(host)) = (origin.to_str(), host) else { return false };
    origin.strip_prefix("https://").is_some_and(|origin| origin.eq_ignore_ascii_case(host))
}

#[cfg(test)]
mod tests {
    use http::{HeaderMap, HeaderName, HeaderValue, Uri};

    use super::is_same_origin;

    #[test]
    fn rejects_cross_origin_forms() {
        let check_with_uri = |uri: &'static str, headers: &[(&'static str, &'static str)], expected: bool| {
            let headers: HeaderMap = headers
                .iter()
                .map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)))
                .collect();
            assert_eq!(is_same_origin(&Uri::from_static(uri), &headers), expected, "{uri} {headers:?}");
        };
        let check =
            |headers: &[(&'static str, &'static str)], expected| check_with_uri("/code", headers, expected);
        check(&[("host", "n1:7400")], true);
        check(&[("host", "n1:7400"), ("origin", "https://n1:7400")], true);
        check(&[("host", "n1:7400"), ("origin", "https://n1")], false);
        check(&[("host", "n1:7400"), ("origin", "http://n1:7400")], false);
        check(&[("host", "n1:7400"), ("origin", "null")], false);
        check(&[("host", "n1:7400"), ("sec-fetch-site", "cross-site")], false);
        check(&[("host", "n1:7400"), ("sec-fetch-site", "same-origin")], true);
        check_with_uri("https://n1:7400/code", &[("origin", "https://n1:7400")], true);
        check_with_uri("https://n1:7400/code", &[("origin", "https://n2:7400")], false);
    }
}

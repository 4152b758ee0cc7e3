//! Header sanitization, and the headers that edges exchange.
//!
//! Hop-by-hop headers are removed. Of the headers that identify the client, a trusted proxy may set a few.
//! Headers that start with `temps-` are internal to edges: they are never accepted from or sent to clients
//! and applications.

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use temps_core::model::SESSION_COOKIE;

use super::connections::Client;
use crate::routing::access::LOGIN_COOKIE_PREFIX;
use crate::upstream::forwarded_headers::{is_accepted_from_proxy, is_forwarding_header};

pub(crate) const ENVIRONMENT_HEADER: HeaderName = HeaderName::from_static("temps-environment");
/// Name of the target process, for connections to an internal host name.
pub(crate) const PROCESS_HEADER: HeaderName = HeaderName::from_static("temps-process");
pub(crate) const RELEASE_HEADER: HeaderName = HeaderName::from_static("temps-release");
/// Marks the value of [`RELEASE_HEADER`] as a list of releases.
pub(crate) const RELEASE_LIST_PREFIX: &str = "one-of=";
pub(crate) const CLIENT_HOST: HeaderName = HeaderName::from_static("temps-host");
pub(crate) const NO_LOCAL_INSTANCE: HeaderName = HeaderName::from_static("temps-not-here");
pub(crate) const FAILED_HEADER: HeaderName = HeaderName::from_static("temps-failed");
/// Sent by an edge whose access log is enabled. The peer responds with a header of the same name that holds
/// the release, the instance and the number of failed attempts.
pub(crate) const ANSWERED_BY: HeaderName = HeaderName::from_static("temps-answered-by");
/// Value of the [`FAILED_HEADER`] header: the request failed, and at most one instance may have received it.
pub(crate) const FAILED_ONCE: &str = "once";
/// Value of the [`FAILED_HEADER`] and [`FAILURE_CAUSE`] headers: the instance was being stopped.
pub(crate) const INSTANCE_STOPPED: &str = "cut";
/// Gives the cause of a [`FAILED_ONCE`] failure.
pub(crate) const FAILURE_CAUSE: HeaderName = HeaderName::from_static("temps-cause");

/// Connection-level features that a client requested.
#[derive(Debug, Default)]
pub(crate) struct RequestOptions {
    /// The protocol to upgrade to.
    pub(crate) upgrade: Option<HeaderValue>,
    /// Whether the client waits for `100 Continue` before sending the body.
    pub(crate) expects_continue: bool,
}

/// Sanitizes a client's request headers for the application. Does not add the forwarding headers.
pub(crate) fn sanitize_request(headers: &mut HeaderMap, client: &Client) -> RequestOptions {
    let mut options = RequestOptions::default();
    let is_accepted = |name: &str| client.trusted_proxies.is_some() && is_accepted_from_proxy(name);
    let is_removed = |name: &str| {
        is_hop_by_hop(name) || is_reserved(name) || (is_forwarding_header(name) && !is_accepted(name))
    };
    // Return early if no header has to be removed. One scan of the header names is cheaper than the lookups
    // below.
    let mut has_cookies = false;
    let needs_cleaning = headers.keys().any(|name| {
        has_cookies |= name == header::COOKIE;
        name != header::HOST && (name == header::EXPECT || is_removed(name.as_str()))
    });
    if !needs_cleaning {
        if has_cookies {
            merge_cookies(headers);
        }
        return options;
    }
    let mut accepts_trailers = false;
    if headers.contains_key(header::UPGRADE) && connection_has_token(headers, "upgrade") {
        let protocol = headers.get(header::UPGRADE).cloned();
        // Clients may not negotiate HTTP/2 with the application.
        options.upgrade = protocol.filter(|p| !p.as_bytes().eq_ignore_ascii_case(b"h2c"));
    }
    if let Some(te) = headers.get(header::TE) {
        accepts_trailers = contains_token(te, "trailers");
    }
    if let Some(expect) = headers.remove(header::EXPECT) {
        options.expects_continue = expect.as_bytes().eq_ignore_ascii_case(b"100-continue");
    }
    remove_connection_headers(headers);
    remove_matching(headers, is_removed);
    merge_cookies(headers);
    if accepts_trailers {
        headers.insert(header::TE, HeaderValue::from_static("trailers"));
    }
    if let Some(protocol) = &options.upgrade {
        headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(header::UPGRADE, protocol.clone());
    }
    options
}

pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    headers
        .get(header::CONTENT_TYPE)
        .is_some_and(|content_type| content_type.as_bytes().starts_with(b"application/grpc"))
}

/// Sanitizes a peer edge's request headers for the application. The first edge has already sanitized the
/// client's headers.
pub(crate) fn sanitize_peer_request(headers: &mut HeaderMap) -> RequestOptions {
    let upgrade = headers.get(header::UPGRADE).cloned();
    let accepts_trailers = headers.get(header::TE).is_some_and(|te| contains_token(te, "trailers"));
    remove_matching(headers, |name| is_hop_by_hop(name) || name.starts_with("temps-") || name == "expect");
    if accepts_trailers {
        headers.insert(header::TE, HeaderValue::from_static("trailers"));
    }
    if let Some(protocol) = &upgrade {
        headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(header::UPGRADE, protocol.clone());
    }
    RequestOptions { upgrade, expects_continue: false }
}

/// Sanitizes an application's response headers for the client.
pub(crate) fn sanitize_response(headers: &mut HeaderMap) {
    let is_removed = |name: &str| is_hop_by_hop(name) || name.starts_with("temps-");
    if !headers.keys().any(|name| name == header::SET_COOKIE || is_removed(name.as_str())) {
        return;
    }
    // If both headers are present, `Content-Length` must be ignored.
    if headers.contains_key(header::TRANSFER_ENCODING) {
        headers.remove(header::CONTENT_LENGTH);
    }
    remove_connection_headers(headers);
    remove_matching(headers, is_removed);
    if headers.get_all(header::SET_COOKIE).iter().any(sets_session_cookie) {
        let other_cookies =
            headers.get_all(header::SET_COOKIE).iter().filter(|value| !sets_session_cookie(value));
        let other_cookies: Vec<HeaderValue> = other_cookies.cloned().collect();
        headers.remove(header::SET_COOKIE);
        for value in other_cookies {
            headers.append(header::SET_COOKIE, value);
        }
    }
}

/// Removes trailers that affect framing, client identity or authorization. The edge checks only the headers,
/// so an application that reads these fields from trailers could be misled (RFC 9110, section 6.5.1).
pub(crate) fn sanitize_trailers(trailers: &mut HeaderMap) {
    remove_matching(trailers, |name| {
        is_hop_by_hop(name) || is_reserved(name) || is_forwarding_header(name) || is_forbidden_trailer(name)
    });
}

fn is_forbidden_trailer(name: &str) -> bool {
    matches!(
        name,
        "authorization"
            | "cache-control"
            | "content-encoding"
            | "content-length"
            | "content-range"
            | "content-type"
            | "cookie"
            | "expect"
            | "host"
            | "location"
            | "max-forwards"
            | "range"
            | "set-cookie"
            | "trailer"
    )
}

/// Merges all cookies into one header and removes the dashboard's session cookie and the login cookies.
///
/// HTTP/2 clients may send each cookie in a separate header, but applications read only one (RFC 9113,
/// section 8.2.3). Browsers send cookies to every port of a host, so an application that shares a node's host
/// name would otherwise see the session.
fn merge_cookies(headers: &mut HeaderMap) {
    let has_session = |value: &HeaderValue| value.as_bytes().split(|b| *b == b';').any(is_session_pair);
    let values = headers.get_all(header::COOKIE);
    if values.iter().count() < 2 && !values.iter().any(has_session) {
        return;
    }
    let mut merged_cookies = Vec::new();
    for value in headers.get_all(header::COOKIE) {
        let pairs = value.as_bytes().split(|b| *b == b';').map(<[u8]>::trim_ascii);
        for pair in pairs.filter(|pair| !pair.is_empty() && !is_session_pair(pair)) {
            merged_cookies.extend_from_slice(if merged_cookies.is_empty() { b"" } else { b"; " });
            merged_cookies.extend_from_slice(pair);
        }
    }
    headers.remove(header::COOKIE);
    if let Ok(value) = HeaderValue::from_bytes(&merged_cookies)
        && !value.is_empty()
    {
        headers.insert(header::COOKIE, value);
    }
}

fn sets_session_cookie(line: &HeaderValue) -> bool {
    is_session_pair(line.as_bytes())
}

fn is_session_pair(pair: &[u8]) -> bool {
    let name = pair.split(|b| *b == b'=').next().unwrap_or_default();
    let name = name.trim_ascii();
    name.eq_ignore_ascii_case(SESSION_COOKIE.as_bytes()) || name.starts_with(LOGIN_COOKIE_PREFIX.as_bytes())
}

pub(crate) fn remove_matching(headers: &mut HeaderMap, should_remove: impl Fn(&str) -> bool) {
    // Usually nothing matches, so this does not allocate.
    let names: Vec<HeaderName> =
        headers.keys().filter(|name| should_remove(name.as_str())).cloned().collect();
    for name in names {
        headers.remove(name);
    }
}

fn is_hop_by_hop(name: &str) -> bool {
    matches!(
        name,
        "connection"
            | "keep-alive"
            | "proxy-connection"
            | "proxy-authenticate"
            | "proxy-authorization"
            | "te"
            | "transfer-encoding"
            | "upgrade"
            | "http2-settings"
    )
}

/// Whether a header is stripped from all requests, even those from trusted proxies. This applies to internal
/// headers, and to names that some servers confuse with other headers.
fn is_reserved(name: &str) -> bool {
    if name.contains('_') {
        let name = name.replace('_', "-");
        return is_reserved(&name)
            || is_forwarding_header(&name)
            || is_hop_by_hop(&name)
            || matches!(&*name, "content-length" | "host");
    }
    name == "proxy" || name.starts_with("temps-")
}

/// Whether a comma-separated list contains `token`, ignoring case.
pub(crate) fn contains_token(value: &HeaderValue, token: &str) -> bool {
    value.to_str().is_ok_and(|value| value.split(',').any(|part| part.trim().eq_ignore_ascii_case(token)))
}

fn connection_has_token(headers: &HeaderMap, token: &str) -> bool {
    headers.get_all(header::CONNECTION).iter().any(|value| contains_token(value, token))
}

/// Removes the headers listed in `Connection`. Headers that identify the client are kept, so that a client
/// cannot strip the ones that a proxy added.
fn remove_connection_headers(headers: &mut HeaderMap) {
    let Some(first_value) = headers.get(header::CONNECTION) else { return };
    let common_values = [&b"keep-alive"[..], b"close", b"Keep-Alive", b"upgrade", b"Upgrade"];
    if common_values.contains(&first_value.as_bytes())
        && headers.get_all(header::CONNECTION).iter().count() == 1
    {
        return;
    }
    let listed_names: Vec<HeaderName> = headers
        .get_all(header::CONNECTION)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .filter_map(|name| HeaderName::try_from(name.trim()).ok())
        .filter(|name| {
            *name != header::HOST && *name != header::CONTENT_LENGTH && *name != header::CONNECTION
        })
        .filter(|name| !is_forwarding_header(name.as_str()))
        .collect();
    for name in listed_names {
        headers.remove(name);
    }
}

#[cfg(test)]
mod tests {
    use super::{sanitize_request, sanitize_response, sanitize_trailers};
    use crate::client::connections::Client;
    use http::header::{HeaderMap, HeaderName, HeaderValue};
    use std::net::Ipv4Addr;
    use std::sync::Arc;

    fn client() -> Client {
        Client::new(Ipv4Addr::LOCALHOST.into(), "http", &Arc::from([]))
    }

    fn header_map(lines: &[(&'static str, &'static str)]) -> HeaderMap {
        lines.iter().map(|(n, v)| (HeaderName::from_static(n), HeaderValue::from_static(v))).collect()
    }

    fn sorted_lines(headers: &HeaderMap) -> Vec<String> {
        let mut lines: Vec<_> =
            headers.iter().map(|(n, v)| format!("{n}: {}", v.to_str().unwrap())).collect();
        lines.sort();
        lines
    }

    #[test]
    fn removes_forbidden_trailers() {
        let mut trailers = header_map(&[
            ("host", "b.test"),
            ("authorization", "Bearer 1"),
            ("cookie", "a=1"),
            ("x-forwarded-for", "9.9.9.9"),
            ("x_real_ip", "9.9.9.9"),
            ("temps-release", "1"),
            ("content_length", "1"),
            ("transfer-encoding", "chunked"),
            ("content-digest", "sha-256=:Zm9v:"),
            ("grpc-status", "0"),
        ]);
        sanitize_trailers(&mut trailers);
        assert_eq!(sorted_lines(&trailers), ["content-digest: sha-256=:Zm9v:", "grpc-status: 0"]);
    }

    #[test]
    fn allows_upgrade_to_websocket_but_not_h2c() {
        let mut headers = header_map(&[
            ("connection", "keep-alive, Upgrade"),
            ("upgrade", "websocket"),
            ("te", "trailers, gzip"),
        ]);
        let options = sanitize_request(&mut headers, &client());
        assert!(options.upgrade.is_some());
        assert_eq!(sorted_lines(&headers), ["connection: upgrade", "te: trailers", "upgrade: websocket"]);

        let mut headers = header_map(&[
            ("connection", "Upgrade, HTTP2-Settings"),
            ("upgrade", "h2c"),
            ("http2-settings", "x"),
        ]);
        assert!(sanitize_request(&mut headers, &client()).upgrade.is_none());
        assert!(headers.is_empty());

        let mut headers = header_map(&[("upgrade", "websocket")]);
        assert!(
            sanitize_request(&mut headers, &client()).upgrade.is_none(),
            "the Connection header does not list upgrade"
        );
    }

    #[test]
    fn application_cannot_read_or_set_dashboard_session() {
        let mut headers =
            header_map(&[("cookie", "a=1; __Host-temps=secret; b=2"), ("cookie", "__Host-temps=more")]);
        sanitize_request(&mut headers, &client());
        assert_eq!(sorted_lines(&headers), ["cookie: a=1; b=2"]);
        let mut headers = header_map(&[("cookie", "a=1;b=2; __Host-temps2=x")]);
        sanitize_request(&mut headers, &client());
        assert_eq!(sorted_lines(&headers), ["cookie: a=1;b=2; __Host-temps2=x"]);
        let mut headers =
            header_map(&[("cookie", "a=1"), ("cookie", "b=2; c=3;"), ("cookie", ""), ("cookie", "d=4")]);
        sanitize_request(&mut headers, &client());
        assert_eq!(sorted_lines(&headers), ["cookie: a=1; b=2; c=3; d=4"]);
        let mut headers =
            header_map(&[("set-cookie", "a=1"), ("set-cookie", "__Host-temps=mine; Path=/; Secure")]);
        headers.append("set-cookie", HeaderValue::from_static("b=2"));
        sanitize_response(&mut headers);
        assert_eq!(sorted_lines(&headers), ["set-cookie: a=1", "set-cookie: b=2"]);
    }

    #[test]
    fn strips_internal_headers_from_responses() {
        let mut headers = header_map(&[
            ("temps-not-here", "1"),
            ("connection", "close"),
            ("keep-alive", "timeout=5"),
            ("x-app", "1"),
        ]);
        sanitize_response(&mut headers);
        assert_eq!(sorted_lines(&headers), ["x-app: 1"]);
    }
}

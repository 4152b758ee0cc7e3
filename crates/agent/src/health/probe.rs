//! Runs a single health check over HTTP/1.1, or over HTTP/2 if the application supports only HTTP/2.
//!
//! A check resembles real traffic: it uses the same port and the application's own `Host`. Only the expected
//! status passes, possibly after a [redirect]. Readiness is derived from the results elsewhere.

mod grpc;
mod redirect;
mod tls;

use std::io;
use std::net::SocketAddr;
use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper::header::HeaderName;
use hyper::{Response, StatusCode, header};
use temps_core::model::{Health, Protocol};
use temps_core::text;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

use super::body::{Body, MAX_BODY_BYTES};
use crate::http_client;

use redirect::{Redirect, RedirectChain};

/// Lets applications recognize health checks in their logs.
const USER_AGENT: &str = concat!("temps-health/", env!("CARGO_PKG_VERSION"));
/// How long to wait for the body of a response whose status code has already failed the health check.
const FAILED_BODY_TIMEOUT: Duration = Duration::from_millis(500);
/// Minimum delay between attempts to connect to an application that is not listening yet.
const MIN_CONNECT_DELAY: Duration = Duration::from_millis(5);
/// A `Location` header is truncated to this many characters in a check result.
const MAX_LOCATION_CHARS: usize = 200;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CheckResult {
    /// Whether the response had the expected status.
    pub(crate) passed: bool,
    /// User-facing description. Identical responses produce identical text.
    pub(crate) text: String,
}

/// A response that failed a health check because of its status code. Its body may contain secrets.
pub(super) struct UnexpectedResponse {
    /// The request's URL, without the query, which may contain a session ID.
    pub(super) url: String,
    pub(super) status: u16,
    pub(super) body: Body,
}

/// Retries connecting until the application listens. Returns `None` if `deadline` passes first.
pub(crate) async fn wait_for_listener(
    address: SocketAddr,
    deadline: std::time::Instant,
) -> Option<TcpStream> {
    let start = Instant::now();
    let connect_loop = async {
        loop {
            if let Ok(stream) = TcpStream::connect(address).await {
                return stream;
            }
            // Back off for applications that start slowly. The backoff adds at most 2% to the time until the
            // listener is detected.
            tokio::time::sleep((start.elapsed() / 50).clamp(MIN_CONNECT_DELAY, 20 * MIN_CONNECT_DELAY)).await;
        }
    };
    timeout_at(deadline.into(), connect_loop).await.ok()
}

/// Runs one check, over `connection` if given, otherwise over a new connection.
pub(crate) async fn check(
    address: SocketAddr,
    connection: Option<TcpStream>,
    host: &str,
    health: &Health,
    protocol: Protocol,
) -> CheckResult {
    check_keeping_response(address, connection, host, health, protocol).await.0
}

/// Like [`check`], but also returns the last response if its status code was unexpected.
pub(super) async fn check_keeping_response(
    address: SocketAddr,
    connection: Option<TcpStream>,
    host: &str,
    health: &Health,
    protocol: Protocol,
) -> (CheckResult, Option<UnexpectedResponse>) {
    let deadline = Instant::now() + Duration::from_millis(health.timeout);
    let target = Target { address, scheme: "http", host, path: &health.path };
    let (mut result, mut next_redirect, mut response) =
        check_target(target, connection, health, protocol, deadline).await;
    let Some(mut chain) = RedirectChain::new(host, health) else { return (result, response) };
    while let Some(redirect) = next_redirect {
        let target = match chain.follow(&redirect) {
            Ok((scheme, host, path)) => Target { address, scheme, host, path },
            Err(reason) => {
                result.text = format!("{}: {reason}", result.text);
                break;
            }
        };
        (result, next_redirect, response) = check_target(target, None, health, protocol, deadline).await;
    }
    (chain.annotate(result), response)
}

/// Where one request of a check goes.
#[derive(Clone, Copy)]
struct Target<'a> {
    address: SocketAddr,
    /// The value of `X-Forwarded-Proto`. The connection itself is never encrypted, as with the edge's.
    scheme: &'a str,
    /// The value of the `Host` header.
    host: &'a str,
    path: &'a str,
}

/// Sends one request of a health check. Returns the result, any redirect to follow, and the response itself
/// if its status code was unexpected.
async fn check_target(
    target: Target<'_>,
    connection: Option<TcpStream>,
    health: &Health,
    protocol: Protocol,
    deadline: Instant,
) -> (CheckResult, Option<Redirect>, Option<UnexpectedResponse>) {
    let Target { address, scheme, host, path } = target;
    let failed_result = |text| CheckResult { passed: false, text };
    // Set as soon as the response head arrives with the expected status.
    let received_status = OnceLock::new();
    let response_result =
        timeout_at(deadline, send_check(target, connection, health, protocol, deadline, &received_status))
            .await;
    let speaks_grpc = protocol == Protocol::Http2
        && match &response_result {
            Ok(Ok(response)) => grpc::is_grpc_response(response.headers()),
            Ok(Err(failure)) => matches!(failure, CheckFailure::NotHttp(_)),
            Err(_) => false,
        };
    if speaks_grpc && let Ok(Some(result)) = timeout_at(deadline, grpc::check(address, host)).await {
        return (result, None, None);
    }
    let (mut redirect, mut unexpected) = (None, None);
    let result = match response_result {
        Ok(Ok(response)) => {
            redirect = Redirect::from_response(&response);
            let mut result = evaluate_response(&response, health.expect);
            let may_require_tls = !result.passed && may_ask_for_tls(&response);
            if may_require_tls && tls::speaks_tls(address).await {
                result.text = format!("{}: {}", result.text, tls_hint(address));
            }
            unexpected = (!result.passed).then(|| UnexpectedResponse {
                url: format!("{scheme}://{host}{}", path.split('?').next().unwrap_or(path)),
                status: response.status().as_u16(),
                body: response.into_body(),
            });
            result
        }
        Ok(Err(CheckFailure::NotHttp(text))) => failed_result(match protocol {
            _ if tls::speaks_tls(address).await => format!("not HTTP: {}", tls_hint(address)),
            Protocol::Http1 if tls::speaks_http2(address).await => format!(
                "not HTTP/1.1: port {} speaks only HTTP/2; set `protocol = \"h2c\"` for its process in temps.toml",
                address.port()
            ),
            Protocol::Http1 | Protocol::Http2 => text,
        }),
        Ok(Err(CheckFailure::Other(text))) => failed_result(text),
        Err(_) => {
            let timeout = text::duration(health.timeout);
            failed_result(match received_status.get() {
                Some(status) => format!(
                    "answered {status}, but the response did not finish within {timeout}; use a health check path with a short response"
                ),
                None => format!("no response within {timeout}"),
            })
        }
    };
    (result, redirect, unexpected)
}

fn evaluate_response(response: &Response<Body>, expected_status: u16) -> CheckResult {
    let status = response.status().as_u16();
    if status == expected_status {
        return CheckResult { passed: true, text: format!("answered {status}") };
    }
    let redirect_suffix = match response.headers().get(header::LOCATION) {
        Some(location) => format!(" to {}", sanitize_location(location.as_bytes())),
        None => String::new(),
    };
    let hint = if status == 404 { "; if there is no such page, set `path` in [health]" } else { "" };
    CheckResult {
        passed: false,
        text: format!("answered {status}{redirect_suffix}, expected {expected_status}{hint}"),
    }
}

/// Whether the response suggests that the port expects TLS. A TLS server responds to plain HTTP with status
/// 400, and a body that is empty or mentions HTTPS, SSL or TLS. Callers should try a TLS handshake only after
/// such a response, because a plain HTTP server would log an error for each handshake.
fn may_ask_for_tls(response: &Response<Body>) -> bool {
    if response.status() != StatusCode::BAD_REQUEST {
        return false;
    }
    let body = String::from_utf8_lossy(&response.body().bytes).to_lowercase();
    let mut words = body.split(|c: char| !c.is_ascii_alphabetic() && c != ':');
    body.is_empty() || words.any(|word| matches!(word, "https" | "ssl" | "tls"))
}

fn sanitize_location(location: &[u8]) -> String {
    let text = String::from_utf8_lossy(location);
    // Drop a long query as a whole, because a truncated secret in it could not be masked.
    let shown = text.split('?').next().filter(|_| text.len() > MAX_LOCATION_CHARS).unwrap_or(&text);
    shown.chars().filter(|c| !c.is_control()).take(MAX_LOCATION_CHARS).collect()
}

fn tls_hint(address: SocketAddr) -> String {
    format!("port {} speaks TLS, but the application must serve plain HTTP", address.port())
}

/// A user-facing reason why a check got no usable response.
enum CheckFailure {
    /// The connection was established, but no valid HTTP response arrived.
    NotHttp(String),
    Other(String),
}

async fn send_check(
    Target { address, scheme, host, path }: Target<'_>,
    connection: Option<TcpStream>,
    health: &Health,
    protocol: Protocol,
    deadline: Instant,
    received_status: &OnceLock<u16>,
) -> Result<Response<Body>, CheckFailure> {
    let handle_response = |response| finish_response(response, health.expect, deadline, received_status);
    let request = http_client::get(protocol, host, path)
        .header(header::USER_AGENT, USER_AGENT)
        .header(header::ACCEPT, "*/*")
        .header("x-forwarded-proto", scheme)
        .body(Empty::<Bytes>::new())
        .map_err(|error| {
            format!("cannot build a health check request with path {path:?} and host {host:?}: {error}")
        })
        .map_err(CheckFailure::Other)?;

    let stream = match connection {
        Some(stream) => stream,
        None => TcpStream::connect(address).await.map_err(|error| connect_failure(address.port(), &error))?,
    };
    http_client::send(stream, protocol, request, handle_response)
        .await
        .map_err(|error| http_failure(&error))?
}

/// Reads the response body. A check passes only once the body is complete or [`MAX_BODY_BYTES`] have arrived.
async fn finish_response(
    response: Response<Incoming>,
    expected_status: u16,
    deadline: Instant,
    received_status: &OnceLock<u16>,
) -> Result<Response<Body>, CheckFailure> {
    let (head, incoming) = response.into_parts();
    let status = head.status.as_u16();
    let mut body = Body::default();
    if status == expected_status {
        let _ = received_status.set(status);
        if read_body(incoming, |_| {}).await.is_err_and(|error| is_truncated(&error)) {
            return Err(CheckFailure::Other(format!("answered {status}, but the response was truncated")));
        }
    } else {
        let header_text = |name: HeaderName| {
            head.headers
                .get(name)
                .and_then(|value| value.to_str().ok())
                .unwrap_or_default()
                .to_ascii_lowercase()
        };
        body.content_type = header_text(header::CONTENT_TYPE);
        body.encoding = header_text(header::CONTENT_ENCODING);
        // Limit the wait for the body, so that a slow body cannot make the check time out or use up the time
        // needed to follow a redirect.
        let timeout = FAILED_BODY_TIMEOUT.min(deadline.saturating_duration_since(Instant::now()) / 4);
        let read = read_body(incoming, |bytes| body.bytes.extend_from_slice(bytes));
        body.is_complete = matches!(tokio::time::timeout(timeout, read).await, Ok(Ok(true)));
    }
    Ok(Response::from_parts(head, body))
}

/// Passes up to [`MAX_BODY_BYTES`] to `consume`. Returns whether the body has ended before that limit.
async fn read_body(mut body: Incoming, mut consume: impl FnMut(&[u8])) -> hyper::Result<bool> {
    let mut remaining_bytes = MAX_BODY_BYTES;
    while let Some(frame) = body.frame().await {
        let Ok(mut data) = frame?.into_data() else { continue };
        data.truncate(remaining_bytes);
        consume(&data);
        remaining_bytes -= data.len();
        if remaining_bytes == 0 {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Whether the connection closed before the whole body arrived.
fn is_truncated(error: &hyper::Error) -> bool {
    has_cause(error, io::ErrorKind::UnexpectedEof)
}

fn has_cause(error: &hyper::Error, kind: io::ErrorKind) -> bool {
    std::iter::successors(std::error::Error::source(error), |cause| cause.source())
        .any(|cause| cause.downcast_ref::<io::Error>().is_some_and(|e| e.kind() == kind))
}

/// Returns the health check message for a refused connection.
pub(crate) fn connection_refused_message(port: u16) -> String {
    format!("connection refused on port {port}")
}

fn connect_failure(port: u16, error: &io::Error) -> CheckFailure {
    CheckFailure::Other(match error.kind() {
        io::ErrorKind::ConnectionRefused => connection_refused_message(port),
        _ => format!("cannot connect to port {port}: {error}"),
    })
}

fn http_failure(error: &hyper::Error) -> CheckFailure {
    CheckFailure::NotHttp(if error.is_parse() {
        format!("not HTTP: {error}")
    } else {
        no_response_message(error)
    })
}

fn no_response_message(error: &hyper::Error) -> String {
    if has_cause(error, io::ErrorKind::ConnectionReset) {
        return "the connection was reset without a response".to_owned();
    }
    if error.is_incomplete_message() || error.is_canceled() || error.is_closed() {
        return "the connection was closed without a response".to_owned();
    }
    format!("no response: {error}")
}

#[cfg(test)]
mod tests;

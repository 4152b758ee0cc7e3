//! HTTP requests whose response is read in chunks, because it may be too large for memory. Addresses are
//! checked as for all other requests, and redirects are left to the caller.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http::header::LOCATION;
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use url::Url;

use crate::request::{self, ConnectionTask, OutboundRequest};
use crate::resolve::{self, SystemResolver};

/// How long a server may send nothing.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

pub struct DownloadRequest<'a> {
    pub url: &'a Url,
    pub headers: &'a [(String, String)],
    /// The content type and body of a POST request. `None` sends a GET request.
    pub body: Option<(&'static str, Bytes)>,
    /// Root certificate in PEM to trust in addition to the system roots.
    pub root_cert: Option<&'a str>,
    /// Whether the server may have a private address and may be reached without TLS.
    pub allow_private: bool,
}

/// A response whose headers have arrived. The caller limits how much of the body it reads.
pub struct Download {
    pub status: u16,
    /// The target, if the response is a redirect.
    pub redirect: Option<Url>,
    body: Incoming,
    _connection: ConnectionTask,
}

impl Download {
    /// Sends a request.
    ///
    /// # Errors
    /// A human-readable reason why there is no response.
    pub async fn start(request: DownloadRequest<'_>) -> Result<Self, String> {
        let DownloadRequest { url, headers, body, root_cert, allow_private } = request;
        let parse_header = |(name, value): &(String, String)| {
            Some((HeaderName::try_from(name).ok()?, HeaderValue::try_from(value).ok()?))
        };
        let headers: Option<HeaderMap> = headers.iter().map(parse_header).collect();
        let method = if body.is_some() { Method::POST } else { Method::GET };
        let (content_type, body) = body.unwrap_or_default();
        let outbound = OutboundRequest {
            method,
            content_type,
            url: url.as_str(),
            root_cert,
            allow_private,
            resolver: &SystemResolver,
            headers: headers.ok_or("a request header is invalid")?,
            body,
        };
        let response = tokio::time::timeout(IDLE_TIMEOUT, request::open(outbound, u64::MAX)).await;
        let (response, connection) =
            response.map_err(|_| "the server did not respond in time")?.map_err(|error| error.reason)?;
        let location = response.headers().get(LOCATION).filter(|_| response.status().is_redirection());
        Ok(Self {
            status: response.status().as_u16(),
            redirect: location.and_then(|location| url.join(location.to_str().ok()?).ok()),
            body: response.into_body(),
            _connection: connection,
        })
    }

    /// Returns the next part of the body, or `None` at its end.
    ///
    /// # Errors
    /// A human-readable reason why the body is incomplete.
    pub async fn next_chunk(&mut self) -> Result<Option<Bytes>, String> {
        let frame = tokio::time::timeout(IDLE_TIMEOUT, self.body.frame()).await;
        let frame = frame.map_err(|_| "the server stopped sending")?.transpose();
        let frame = frame.map_err(|error| format!("the connection ended unexpectedly: {error}"))?;
        Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
    }
}

/// Resolves a host for a program that makes its own connections. Returns `None` if the host has a private
/// address.
///
/// # Errors
/// A human-readable reason why the lookup failed.
pub async fn public_addresses(host: &str, port: u16) -> Result<Option<Vec<SocketAddr>>, String> {
    let addresses = resolve::resolve(&SystemResolver, host, port, true).await?;
    Ok(addresses.iter().all(|address| resolve::is_public(address.ip())).then_some(addresses))
}

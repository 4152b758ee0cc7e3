//! HTTP client that sends requests to an instance as if they came from an anonymous visitor.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper::header::{self, HeaderMap, HeaderName};
use hyper::{Response, StatusCode};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use temps_core::model::Protocol;
use tokio::net::TcpStream;

use crate::http_client;

/// Lets applications recognize these requests in their logs.
const USER_AGENT: &str = concat!("temps-assets/", env!("CARGO_PKG_VERSION"));
/// An IP address reserved for documentation (RFC 5737). It keeps applications from treating these requests as
/// coming from a trusted local client.
const FAKE_CLIENT_IP: &str = "192.0.2.1";

const PAGE_TIMEOUT: Duration = Duration::from_secs(5);
const ASSET_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of bytes of a page that are searched for links.
const MAX_PAGE_BYTES: usize = 2 << 20;
const MAX_HEADER_BYTES: usize = 8 * 1024;

/// Characters that browsers percent-encode in a path.
const PATH_ENCODE_SET: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'#')
    .add(b'%')
    .add(b'<')
    .add(b'>')
    .add(b'?')
    .add(b'\\')
    .add(b'^')
    .add(b'`')
    .add(b'{')
    .add(b'|')
    .add(b'}');

const ARCHIVED_HEADERS: [&str; 12] = [
    "access-control-allow-origin",
    "cache-control",
    "content-disposition",
    "content-security-policy",
    "content-type",
    "cross-origin-embedder-policy",
    "cross-origin-opener-policy",
    "cross-origin-resource-policy",
    "service-worker-allowed",
    "timing-allow-origin",
    "x-content-type-options",
    "x-robots-tag",
];

/// HTTP client for one instance. Does not follow redirects or send credentials.
#[derive(Debug)]
pub(crate) struct AssetClient {
    pub(crate) address: SocketAddr,
    pub(crate) host: String,
    pub(crate) protocol: Protocol,
}

#[derive(Debug)]
pub(super) struct Page {
    /// Empty if the response is not HTML.
    pub(super) html: String,
    pub(super) location: Option<String>,
}

#[derive(Debug)]
pub(super) enum AssetResponse {
    Public {
        headers: Vec<(String, String)>,
        body: Vec<u8>,
    },
    /// The file is served, but the response must not be shared with other clients.
    Private,
    /// The response does not match the file.
    NotServed,
}

impl AssetClient {
    pub(super) async fn fetch_page(&self, path: &str) -> io::Result<Page> {
        let body_limit =
            |response: &Response<()>| if is_html(response.headers()) { MAX_PAGE_BYTES } else { 0 };
        let (response, body) =
            tokio::time::timeout(PAGE_TIMEOUT, self.get(path, "text/html", body_limit)).await??;
        let location = response.headers().get(header::LOCATION).and_then(|value| value.to_str().ok());
        Ok(Page { html: String::from_utf8_lossy(&body).into_owned(), location: location.map(str::to_owned) })
    }

    pub(super) async fn fetch_status(&self, path: &str) -> io::Result<StatusCode> {
        let read = |response: Response<Incoming>| std::future::ready(Ok(response.status()));
        tokio::time::timeout(PAGE_TIMEOUT, self.send(path, "text/html", read)).await?
    }

    /// Fetches an asset that is expected to be `size` bytes long.
    pub(super) async fn fetch_asset(&self, path: &str, size: u64) -> io::Result<AssetResponse> {
        let size = usize::try_from(size).map_err(io::Error::other)?;
        let (response, body) =
            tokio::time::timeout(ASSET_TIMEOUT, self.get(path, "*/*", |_| size + 1)).await??;
        let status = response.status();
        let headers = response.headers();
        let matches_file =
            body.len() == size && !is_html(headers) && !headers.contains_key(header::CONTENT_ENCODING);
        if status != StatusCode::OK || !matches_file {
            return Ok(AssetResponse::NotServed);
        }
        if is_private(headers) {
            return Ok(AssetResponse::Private);
        }
        let archived_headers = ARCHIVED_HEADERS
            .iter()
            .flat_map(|name| headers.get_all(*name).iter().map(move |value| (name, value)));
        let archived_headers = archived_headers.filter(|(_, value)| value.len() <= MAX_HEADER_BYTES);
        let archived_headers = archived_headers
            .filter_map(|(name, value)| Some(((*name).to_owned(), value.to_str().ok()?.to_owned())));
        Ok(AssetResponse::Public { headers: archived_headers.collect(), body })
    }

    /// Sends a GET request. `body_limit` returns the number of body bytes after which reading stops.
    async fn get(
        &self,
        path: &str,
        accept: &str,
        body_limit: impl FnOnce(&Response<()>) -> usize,
    ) -> io::Result<(Response<()>, Vec<u8>)> {
        self.send(path, accept, |response| read_response(response, body_limit)).await
    }

    async fn send<T, F: Future<Output = io::Result<T>>>(
        &self,
        path: &str,
        accept: &str,
        read: impl FnOnce(Response<Incoming>) -> F,
    ) -> io::Result<T> {
        let path = utf8_percent_encode(path, PATH_ENCODE_SET);
        let request = http_client::get(self.protocol, &self.host, &path.to_string())
            .header(header::USER_AGENT, USER_AGENT)
            .header(header::ACCEPT, accept)
            .header("x-forwarded-proto", "https")
            .header("x-forwarded-for", FAKE_CLIENT_IP)
            .header("x-real-ip", FAKE_CLIENT_IP)
            .body(Empty::<Bytes>::new())
            .map_err(io::Error::other)?;
        let stream = TcpStream::connect(self.address).await?;
        http_client::send(stream, self.protocol, request, read).await.map_err(io::Error::other)?
    }
}

async fn read_response(
    response: Response<Incoming>,
    body_limit: impl FnOnce(&Response<()>) -> usize,
) -> io::Result<(Response<()>, Vec<u8>)> {
    let (head, mut body_stream) = response.into_parts();
    if head.status.is_server_error() || head.status == StatusCode::TOO_MANY_REQUESTS {
        return Err(io::Error::other(format!("the application responded with {}", head.status)));
    }
    let response = Response::from_parts(head, ());
    let max_bytes = body_limit(&response);
    let mut body = Vec::new();
    while body.len() < max_bytes
        && let Some(frame) = body_stream.frame().await
    {
        body.extend_from_slice(frame.map_err(io::Error::other)?.data_ref().map_or(&[], |data| data));
    }
    Ok((response, body))
}

fn is_html(headers: &HeaderMap) -> bool {
    header_values(headers, &header::CONTENT_TYPE).any(|content_type| content_type.contains("html"))
}

/// Whether the headers forbid a shared cache from serving the response to other clients.
fn is_private(headers: &HeaderMap) -> bool {
    headers.contains_key(header::SET_COOKIE)
        || header_values(headers, &header::CACHE_CONTROL)
            .any(|directive| directive.starts_with("private") || directive == "no-store")
        || header_values(headers, &header::VARY)
            .any(|name| !matches!(name.as_str(), "accept-encoding" | "origin" | ""))
}

fn header_values(headers: &HeaderMap, name: &HeaderName) -> impl Iterator<Item = String> {
    let raw_values = headers.get_all(name).iter().flat_map(|line| line.as_bytes().split(|b| *b == b','));
    raw_values.map(|item| String::from_utf8_lossy(item).trim().to_ascii_lowercase())
}

//! Requests to an instance as an anonymous visitor from the internet would make them.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper::client::conn::{http1, http2};
use hyper::header::{self, HeaderMap, HeaderName};
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioExecutor, TokioIo};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use temps_core::model::Protocol;
use tokio::net::TcpStream;
use tokio_util::task::AbortOnDropHandle;

/// How applications recognise these requests in their logs.
const USER_AGENT: &str = concat!("temps-assets/", env!("CARGO_PKG_VERSION"));
/// An address for documentation (RFC 5737). An application that trusts local clients must not take this one for local.
const STRANGER: &str = "192.0.2.1";

const PAGE_LIMIT: Duration = Duration::from_secs(5);
const ASSET_LIMIT: Duration = Duration::from_secs(30);
/// So much of a page is searched for links.
const PAGE_BYTES: usize = 2 << 20;
const HEADER_BYTES_MAX: usize = 8 * 1024;

/// What browsers escape in a path.
const ESCAPED: &AsciiSet = &CONTROLS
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

/// The response headers that are archived with an asset.
const KEPT: [&str; 12] = [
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

/// A client of one instance. It follows no redirect and sends no credentials.
#[derive(Debug)]
pub(crate) struct Visitor {
    pub(crate) address: SocketAddr,
    pub(crate) host: String,
    pub(crate) protocol: Protocol,
}

#[derive(Debug)]
pub(super) struct Page {
    /// Empty if the response is something else.
    pub(super) html: String,
    pub(super) location: Option<String>,
}

#[derive(Debug)]
pub(super) enum Fetched {
    Public {
        headers: Vec<(String, String)>,
        body: Vec<u8>,
    },
    /// The file is served, but the response is for this client alone.
    Private,
    /// The response is not the file.
    NotServed,
}

impl Visitor {
    pub(super) async fn page(&self, path: &str) -> io::Result<Page> {
        let most = |response: &Response<()>| if is_html(response.headers()) { PAGE_BYTES } else { 0 };
        let (response, body) = tokio::time::timeout(PAGE_LIMIT, self.get(path, "text/html", most)).await??;
        let location = response.headers().get(header::LOCATION).and_then(|value| value.to_str().ok());
        Ok(Page { html: String::from_utf8_lossy(&body).into_owned(), location: location.map(str::to_owned) })
    }

    /// Requests a file of so many bytes.
    pub(super) async fn asset(&self, path: &str, bytes: u64) -> io::Result<Fetched> {
        let bytes = usize::try_from(bytes).map_err(io::Error::other)?;
        let (response, body) =
            tokio::time::timeout(ASSET_LIMIT, self.get(path, "*/*", |_| bytes + 1)).await??;
        let (status, headers) = (response.status(), response.headers());
        let is_file =
            body.len() == bytes && !is_html(headers) && !headers.contains_key(header::CONTENT_ENCODING);
        if status != StatusCode::OK || !is_file {
            return Ok(Fetched::NotServed);
        }
        if is_private(headers) {
            return Ok(Fetched::Private);
        }
        let kept = KEPT.iter().flat_map(|name| headers.get_all(*name).iter().map(move |value| (name, value)));
        let kept = kept.filter(|(_, value)| value.len() <= HEADER_BYTES_MAX);
        let kept =
            kept.filter_map(|(name, value)| Some(((*name).to_owned(), value.to_str().ok()?.to_owned())));
        Ok(Fetched::Public { headers: kept.collect(), body })
    }

    /// The response, and its body until it has `most` bytes.
    async fn get(
        &self,
        path: &str,
        accept: &str,
        most: impl FnOnce(&Response<()>) -> usize,
    ) -> io::Result<(Response<()>, Vec<u8>)> {
        let path = utf8_percent_encode(path, ESCAPED);
        let request = match self.protocol {
            Protocol::Http1 => Request::get(path.to_string())
                .header(header::HOST, &self.host)
                .header(header::CONNECTION, "close"),
            Protocol::Http2 => Request::get(format!("http://{}{path}", self.host)),
        };
        let request = request
            .header(header::USER_AGENT, USER_AGENT)
            .header(header::ACCEPT, accept)
            .header("x-forwarded-proto", "https")
            .header("x-forwarded-for", STRANGER)
            .header("x-real-ip", STRANGER)
            .body(Empty::<Bytes>::new())
            .map_err(io::Error::other)?;
        let io = TokioIo::new(TcpStream::connect(self.address).await?);
        let (response, _connection) = if self.protocol == Protocol::Http2 {
            let (mut sender, connection) =
                http2::handshake(TokioExecutor::new(), io).await.map_err(io::Error::other)?;
            let connection = AbortOnDropHandle::new(tokio::spawn(connection));
            (sender.send_request(request).await, connection)
        } else {
            let (mut sender, connection) = http1::handshake(io).await.map_err(io::Error::other)?;
            let connection = AbortOnDropHandle::new(tokio::spawn(connection));
            (sender.send_request(request).await, connection)
        };
        let (head, mut incoming) = response.map_err(io::Error::other)?.into_parts();
        if head.status.is_server_error() || head.status == StatusCode::TOO_MANY_REQUESTS {
            return Err(io::Error::other(format!("the application responded with {}", head.status)));
        }
        let response = Response::from_parts(head, ());
        let (most, mut body) = (most(&response), Vec::new());
        while body.len() < most
            && let Some(frame) = incoming.frame().await
        {
            body.extend_from_slice(frame.map_err(io::Error::other)?.data_ref().map_or(&[], |data| data));
        }
        Ok((response, body))
    }
}

fn is_html(headers: &HeaderMap) -> bool {
    items(headers, &header::CONTENT_TYPE).any(|kind| kind.contains("html"))
}

/// Whether a shared cache must not give the response to everybody.
fn is_private(headers: &HeaderMap) -> bool {
    headers.contains_key(header::SET_COOKIE)
        || items(headers, &header::CACHE_CONTROL)
            .any(|rule| rule.starts_with("private") || rule == "no-store")
        || items(headers, &header::VARY)
            .any(|name| !matches!(name.as_str(), "accept-encoding" | "origin" | ""))
}

fn items(headers: &HeaderMap, name: &HeaderName) -> impl Iterator<Item = String> {
    let lines = headers.get_all(name).iter().flat_map(|line| line.as_bytes().split(|b| *b == b','));
    lines.map(|item| String::from_utf8_lossy(item).trim().to_ascii_lowercase())
}

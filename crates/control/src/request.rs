//! HTTP client for servers outside the cluster. Checks resolved addresses before connecting, never follows
//! redirects, and limits response sizes.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HOST, RETRY_AFTER, USER_AGENT};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimeParser;
use rustls::ClientConfig;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;
use url::{Host, Position, Url};

use crate::resolve::{self, Resolver};

/// Maximum number of bytes to read from a server, excluding any expected body. Legitimate response headers
/// are far smaller.
const MAX_RESPONSE_READ_BYTES: u64 = 256 << 10;
/// Maximum bytes to read from the body of an error response.
const MAX_ERROR_BODY_BYTES: usize = 4 << 10;
/// Timeout for reading an error response's body, counted from the end of the headers.
const ERROR_BODY_TIMEOUT: Duration = Duration::from_secs(1);

/// Timeout for reading a full response body, counted from the end of the headers.
const BODY_TIMEOUT: Duration = Duration::from_secs(20);

const PRODUCT: &str = concat!("temps/", env!("CARGO_PKG_VERSION"));

/// Drives a connection, and closes it on drop.
pub(crate) type ConnectionTask = AbortOnDropHandle<hyper::Result<()>>;

#[derive(Debug)]
pub(crate) struct SendError {
    pub(crate) reason: String,
    /// Delay that the receiver requested with `Retry-After`.
    pub(crate) retry_after: Option<Duration>,
}

impl SendError {
    pub(crate) fn new(reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), retry_after: None }
    }
}

pub(crate) struct OutboundRequest<'a> {
    pub(crate) method: Method,
    pub(crate) content_type: &'static str,
    pub(crate) url: &'a str,
    /// Root certificate in PEM to trust in addition to the system roots.
    pub(crate) root_cert: Option<&'a str>,
    pub(crate) allow_private: bool,
    pub(crate) resolver: &'a dyn Resolver,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

/// Sends a request. Any 2xx response counts as success.
pub(crate) async fn send(outbound: OutboundRequest<'_>) -> Result<(), SendError> {
    let (response, _connection) = open(outbound, MAX_RESPONSE_READ_BYTES).await?;
    if response.status().is_success() {
        return Ok(());
    }
    Err(status_error(&read_body(response, MAX_ERROR_BODY_BYTES, ERROR_BODY_TIMEOUT).await))
}

/// Sends a request and returns the response with the full body, which must be shorter than `max_body` bytes.
pub(crate) async fn fetch(
    outbound: OutboundRequest<'_>,
    max_body: usize,
) -> Result<Response<Vec<u8>>, SendError> {
    let (response, _connection) = open(outbound, MAX_RESPONSE_READ_BYTES + max_body as u64).await?;
    let response = read_body(response, max_body, BODY_TIMEOUT).await;
    if response.body().len() >= max_body {
        return Err(SendError::new(format!("the response is larger than {max_body} bytes")));
    }
    Ok(response)
}

/// Reads as much of the body as arrives within the limits.
async fn read_body(response: Response<Incoming>, max_body: usize, timeout: Duration) -> Response<Vec<u8>> {
    let (head, mut body) = response.into_parts();
    let mut buf = Vec::new();
    // The status determines the outcome, so a truncated or stalled body is not an error.
    let read = async {
        while buf.len() < max_body {
            let Some(Ok(frame)) = body.frame().await else { break };
            buf.extend(frame.data_ref().into_iter().flatten());
        }
    };
    let _ = tokio::time::timeout(timeout, read).await;
    Response::from_parts(head, buf)
}

/// Sends a request and returns once the response head has arrived. Reads at most `max_read` bytes in total.
pub(crate) async fn open(
    outbound: OutboundRequest<'_>,
    max_read: u64,
) -> Result<(Response<Incoming>, ConnectionTask), SendError> {
    // The URL may contain a secret, so error messages show only its host.
    let url =
        Url::parse(outbound.url).map_err(|_| SendError::new("the URL is invalid; configure a valid URL"))?;
    let use_tls = match (url.scheme(), outbound.allow_private) {
        ("https", _) => true,
        ("http", true) => false,
        _ => return Err(SendError::new("the URL must start with https://")),
    };
    let host = match url.host() {
        Some(Host::Domain(name)) => name.to_owned(),
        Some(Host::Ipv4(ip)) => ip.to_string(),
        Some(Host::Ipv6(ip)) => ip.to_string(),
        None => return Err(SendError::new("the URL has no host")),
    };
    let port = url.port_or_known_default().unwrap_or(443);
    let addresses = resolve::resolve(outbound.resolver, &host, port, outbound.allow_private)
        .await
        .map_err(SendError::new)?;
    let stream = connect(&host, &addresses).await.map_err(SendError::new)?;
    let request = build_request(&url, &outbound)
        .ok_or_else(|| SendError::new("the URL contains characters that are not valid in an HTTP request"))?;
    let response = if use_tls {
        let config = tls_config(outbound.root_cert).map_err(SendError::new)?;
        let name = ServerName::try_from(host.clone());
        let name = name.map_err(|_| SendError::new(format!("{host} is not a valid TLS server name")))?;
        let tls_stream = TlsConnector::from(config).connect(name, stream).await;
        let tls_stream =
            tls_stream.map_err(|e| SendError::new(format!("TLS handshake with {host} failed: {e}")))?;
        send_on_stream(tls_stream, request, max_read).await
    } else {
        send_on_stream(stream, request, max_read).await
    };
    response.map_err(|e| SendError::new(format!("the connection to {host} ended unexpectedly: {e}")))
}

/// Parses `Retry-After`, which holds a number of seconds or a date.
pub(crate) fn retry_after(headers: &HeaderMap, now: Timestamp) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?;
    text.parse().map(Duration::from_secs).ok().or_else(|| {
        let time = DateTimeParser::new().parse_timestamp(text).ok()?;
        Some(Duration::try_from(time.duration_since(now)).unwrap_or_default())
    })
}

/// Returns the host of `url`, with its port unless that is the scheme's default.
pub(crate) fn host_header(url: &Url) -> &str {
    &url[Position::BeforeHost..Position::AfterPort]
}

fn build_request(url: &Url, outbound: &OutboundRequest<'_>) -> Option<Request<Full<Bytes>>> {
    let target = &url[Position::BeforePath..Position::AfterQuery];
    let request = Request::builder().method(outbound.method.clone()).uri(target);
    let mut request = request.body(Full::from(outbound.body.clone())).ok()?;
    let headers = request.headers_mut();
    headers.extend(outbound.headers.clone());
    headers.insert(HOST, HeaderValue::from_str(host_header(url)).ok()?);
    if !outbound.content_type.is_empty() {
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(outbound.content_type));
    }
    headers.insert(USER_AGENT, HeaderValue::from_static(PRODUCT));
    Some(request)
}

/// Connects to the first address that accepts a connection.
async fn connect(host: &str, addresses: &[SocketAddr]) -> Result<TcpStream, String> {
    let mut last_error = format!("cannot resolve {host}");
    for address in addresses {
        match tokio::time::timeout(Duration::from_secs(4), TcpStream::connect(address)).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(e)) => last_error = format!("cannot connect to {host} ({address}): {e}"),
            Err(_) => last_error = format!("cannot connect to {host} ({address}): timed out"),
        }
    }
    Err(last_error)
}

/// Builds a TLS config that trusts the system roots and, optionally, `root_cert`.
pub(crate) fn tls_config(root_cert: Option<&str>) -> Result<Arc<ClientConfig>, String> {
    let mut roots = temps_bucket::system_roots();
    if let Some(pem) = root_cert {
        for certificate in CertificateDer::pem_slice_iter(pem.as_bytes()) {
            let add_result =
                certificate.ok().and_then(|certificate| Arc::make_mut(&mut roots).add(certificate).ok());
            add_result.ok_or("the root certificate is invalid")?;
        }
    }
    let mut config = ClientConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()
        .map_err(|e| e.to_string())?
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

/// Sends the request on `stream`.
async fn send_on_stream<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    stream: S,
    request: Request<Full<Bytes>>,
    max_read: u64,
) -> Result<(Response<Incoming>, ConnectionTask), hyper::Error> {
    // Limit the bytes read, so that an endless response (such as a stream of 1xx responses) cannot exhaust
    // resources.
    let (reader, writer) = tokio::io::split(stream);
    let stream = tokio::io::join(reader.take(max_read), writer);
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let connection = AbortOnDropHandle::new(tokio::spawn(connection));
    let response = sender.send_request(request).await?;
    Ok((response, connection))
}

fn status_error(response: &Response<Vec<u8>>) -> SendError {
    let status = response.status();
    if status.is_redirection() {
        return SendError::new(format!(
            "the server returned {status}, and redirects are not followed; configure the redirect's target URL instead"
        ));
    }
    let body: String = String::from_utf8_lossy(response.body()).chars().filter(|c| !c.is_control()).collect();
    let detail = if body.trim().is_empty() { String::new() } else { format!(": {}", body.trim()) };
    let is_throttled = matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE);
    let retry_after = retry_after(response.headers(), Timestamp::now()).filter(|_| is_throttled);
    SendError { reason: format!("the server returned {status}{detail}"), retry_after }
}

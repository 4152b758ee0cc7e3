//! Sends requests to an S3-compatible store, and retries them. Redirects are not followed.
//!
//! The endpoint may have a private IP address, because stores are often on the local network. This is safe
//! because only admins can set an endpoint.

use std::io;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt;
use http::header::USER_AGENT;
use http::{Response, request};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::{ClientConfig, RootCertStore};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::responses::parse_error;
use super::upload::Upload;
use crate::{Error, ErrorKind, root_cause};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
const KEEPALIVE: Duration = Duration::from_secs(15);
/// A transfer fails after this long without progress. Its total duration is not limited.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Delays between attempts. Retries are needed because even a healthy store fails a few requests.
const RETRY_DELAYS_MS: [u64; 4] = [250, 1_000, 2_000, 4_000];
/// No retry starts once this much time has passed since a request's first failure.
const RETRY_WINDOW: Duration = Duration::from_secs(30);
const MAX_ERROR_BYTES: usize = 64 << 10;

type Body = UnsyncBoxBody<Bytes, io::Error>;

#[derive(Debug)]
pub(super) struct HttpClient(Client<HttpsConnector<HttpConnector>, Body>);

impl HttpClient {
    pub(super) fn new() -> Result<Self, String> {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_keepalive(Some(KEEPALIVE));
        tcp.set_keepalive_interval(Some(KEEPALIVE));
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        let tls = ClientConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .with_root_certificates(system_roots())
            .with_no_client_auth();
        Ok(Self(Client::builder(TokioExecutor::new()).build(HttpsConnector::from((tcp, tls)))))
    }

    /// Sends a request once, without retries. Any status other than 2xx is an error.
    pub(super) async fn send(
        &self,
        request: request::Builder,
        upload: Option<&Upload>,
    ) -> Result<Response<Incoming>, Error> {
        let progress = Arc::new(Notify::new());
        let body = upload.map_or_else(Body::default, |upload| {
            let progress = Arc::clone(&progress);
            let chunks = upload.chunks().inspect_ok(move |_| progress.notify_one());
            Body::new(StreamBody::new(chunks.map_ok(Frame::data)))
        });
        let request = request.header(USER_AGENT, concat!("temps/", env!("CARGO_PKG_VERSION")));
        let request = request.body(body).map_err(|error| Error::other(error.to_string()))?;
        let host = request.uri().authority().map(ToString::to_string).unwrap_or_default();
        let stall = async { while timeout(IDLE_TIMEOUT, progress.notified()).await.is_ok() {} };
        let response = tokio::select! {
            response = self.0.request(request) => response.map_err(|error| {
                let step = if error.is_connect() { "cannot connect to" } else { "lost the connection to" };
                unavailable(format!("{step} {host}: {}", root_cause(&error)))
            })?,
            () = stall => return Err(unavailable(format!("{host} does not respond"))),
        };
        if response.status().is_success() {
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        Err(parse_error(&head, &read_body(body, MAX_ERROR_BYTES).await.unwrap_or_default()))
    }
}

pub(super) async fn read_body(mut body: Incoming, max_bytes: usize) -> Result<Vec<u8>, Error> {
    let mut content = Vec::new();
    while let Some(frame) =
        timeout(IDLE_TIMEOUT, body.frame()).await.map_err(|_| unavailable("the store stopped sending"))?
    {
        let frame = frame.map_err(|e| unavailable(format!("the response is cut off: {}", root_cause(&e))))?;
        content.extend_from_slice(&frame.into_data().unwrap_or_default());
        if content.len() > max_bytes {
            return Err(Error::other(format!("the response is larger than {max_bytes} bytes")));
        }
    }
    Ok(content)
}

/// Retries a request after transient errors. This is safe because all requests of this crate are idempotent.
pub(super) async fn with_retries<T, F>(attempt: impl Fn() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    let (mut delays, mut first_failure) = (RETRY_DELAYS_MS.into_iter(), None);
    loop {
        let error = match attempt().await {
            Err(error) if error.kind == ErrorKind::Unavailable => error,
            result => return result,
        };
        let time_left = RETRY_WINDOW.saturating_sub(first_failure.get_or_insert_with(Instant::now).elapsed());
        match delays.next().map(|delay| Duration::from_millis(delay).max(error.retry_after)) {
            Some(delay) if delay <= time_left => sleep(delay).await,
            _ => return Err(error),
        }
    }
}

fn unavailable(reason: impl Into<String>) -> Error {
    Error::new(ErrorKind::Unavailable, reason)
}

/// Returns the root certificates of the system, or those in `SSL_CERT_FILE`. They are read once.
#[must_use]
pub fn system_roots() -> Arc<RootCertStore> {
    static ROOTS: LazyLock<Arc<RootCertStore>> = LazyLock::new(|| {
        let mut roots = RootCertStore::empty();
        #[cfg(not(target_os = "macos"))]
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        #[cfg(target_os = "macos")]
        {
            use rustls::pki_types::{CertificateDer, pem::PemObject};
            let file = std::env::var_os("SSL_CERT_FILE").unwrap_or_else(|| "/etc/ssl/cert.pem".into());
            roots.add_parsable_certificates(
                CertificateDer::pem_file_iter(file).into_iter().flatten().flatten(),
            );
        }
        Arc::new(roots)
    });
    Arc::clone(&ROOTS)
}

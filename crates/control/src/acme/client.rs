//! HTTP client for the ACME library. Unlike the library's own, it keeps `Retry-After` when the server asks to
//! slow down (RFC 8555, section 6.6).

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient, Problem};
use jiff::Timestamp;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;

use crate::request::retry_after;

pub(super) struct AcmeClient(Client<HttpsConnector<HttpConnector>, BodyWrapper<Bytes>>);

/// The server refused a request and named the time for the next one.
#[derive(Debug)]
pub(super) struct Throttled {
    reason: String,
    pub(super) retry_after: Duration,
}

impl AcmeClient {
    /// Trusts only `root_cert` (PEM) if it is given, and otherwise the system's roots.
    pub(super) fn new(root_cert: Option<&str>) -> Result<Self, String> {
        let (builder, provider) = (HttpsConnectorBuilder::new(), Arc::new(default_provider()));
        let builder = match root_cert {
            None => {
                builder.with_provider_and_platform_verifier(provider).map_err(|error| error.to_string())?
            }
            Some(pem) => {
                let mut roots = RootCertStore::empty();
                roots.add_parsable_certificates(CertificateDer::pem_slice_iter(pem.as_bytes()).flatten());
                if roots.is_empty() {
                    return Err("the root certificate is invalid; set it again".to_owned());
                }
                let config =
                    ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
                let config = config.map_err(|error| error.to_string())?;
                builder.with_tls_config(config.with_root_certificates(roots).with_no_client_auth())
            }
        };
        let connector = builder.https_only().enable_http1().enable_http2().build();
        Ok(Self(Client::builder(TokioExecutor::new()).build(connector)))
    }
}

impl HttpClient for AcmeClient {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let response = HttpClient::request(&self.0, request);
        Box::pin(async move {
            let mut response = response.await?;
            let status = response.parts.status;
            let is_throttled =
                matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE);
            let delay = retry_after(&response.parts.headers, Timestamp::now());
            let Some(retry_after) = delay.filter(|_| is_throttled) else {
                return Ok(response);
            };
            let body = response.body.into_bytes().await.unwrap_or_default();
            let detail = serde_json::from_slice::<Problem>(&body).ok().and_then(|problem| problem.detail);
            let reason = detail.unwrap_or_else(|| format!("the ACME server returned {status}"));
            Err(Error::Other(Box::new(Throttled { reason, retry_after })))
        })
    }
}

impl fmt::Display for Throttled {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.reason)
    }
}

impl std::error::Error for Throttled {}

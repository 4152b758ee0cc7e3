//! TLS for clients: certificate selection, ACME challenges, HTTPS redirects and HSTS.

use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{Entry, HeaderValue, STRICT_TRANSPORT_SECURITY};
use http::{Request, Response, Uri};
use rustls::ServerConfig;
use rustls::server::{Acceptor, ClientHello};
use temps_identity::tls::HTTP2;
use tokio::net::TcpStream;
use tokio_rustls::LazyConfigAcceptor;
use tracing::{debug, warn};

use super::Client;
use super::certificates::{ACME_ALPN, ServerCert, challenge_config};
use super::proxy_protocol::read_client_address;
use crate::client::connections;
use crate::client::responses::body::ResponseBody;
use crate::client::responses::local_reply::LocalReply;
use crate::routing::lookup::RouteLookup;
use crate::upstream::forwarded_headers::FORWARDED_PROTO;
use crate::upstream::read_ahead::ReadAhead;
use crate::worker::Worker;

/// The TLS configuration selected for a handshake.
enum CertSelection {
    Certificate(Arc<ServerCert>),
    /// An ACME challenge. No requests follow the handshake.
    AcmeChallenge(Arc<ServerConfig>),
    NoCertificate(Arc<ServerConfig>),
}

/// Serves one client connection over TLS.
pub(crate) async fn serve(worker: Rc<Worker>, mut stream: TcpStream, peer: IpAddr) {
    let Some(admitted_connection) = connections::admit(&worker, peer) else { return };
    let handshake = async {
        let Some((ip, buffered)) = read_client_address(&worker, &mut stream, peer).await else {
            return Ok(None);
        };
        let stream = ReadAhead::new(stream, buffered);
        let pending_handshake = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
        let selection = select_certificate(&worker, &pending_handshake.client_hello());
        Ok::<_, std::io::Error>(match selection {
            CertSelection::Certificate(cert) => {
                let stream = pending_handshake.into_stream(Arc::clone(&cert.config)).await?;
                Some((stream, ip, cert))
            }
            CertSelection::AcmeChallenge(config) | CertSelection::NoCertificate(config) => {
                drop(pending_handshake.into_stream(config).await?);
                None
            }
        })
    };
    let result = tokio::select! {
        biased;
        result = tokio::time::timeout(worker.limits.head_timeout, handshake) => result,
        () = admitted_connection.connection.wait_for_close() => return,
    };
    let (stream, ip, cert) = match result {
        Ok(Ok(Some(accepted_stream))) => accepted_stream,
        Ok(Ok(None)) => return,
        Ok(Err(error)) => return debug!(%error, "client TLS handshake failed"),
        Err(_) => return debug!("client TLS handshake timed out"),
    };
    let is_http2 = stream.get_ref().1.alpn_protocol() == Some(HTTP2);
    let mut client = Client::new(ip, "https", &worker.shared.trusted_proxies);
    client.cert = Some(cert);
    connections::serve_connection(
        worker,
        stream,
        Bytes::new(),
        is_http2,
        Rc::new(client),
        admitted_connection,
    )
    .await;
}

fn select_certificate(worker: &Worker, hello: &ClientHello<'_>) -> CertSelection {
    let keyring = worker.keyring();
    // SNI names are ASCII and have no trailing dot.
    let host = hello.server_name().map(str::to_ascii_lowercase).unwrap_or_default();
    if hello.alpn().is_some_and(|mut protocols| protocols.any(|protocol| protocol == ACME_ALPN)) {
        if let Some(authorization) = worker.challenge(&host, |_| true) {
            match challenge_config(&host, &authorization) {
                Ok(config) => return CertSelection::AcmeChallenge(config),
                Err(reason) => warn!(host, reason, "cannot create ACME challenge certificate"),
            }
        }
        return CertSelection::NoCertificate(keyring.no_cert_config());
    }
    let cert = match hello.server_name() {
        Some(_) => keyring.find(&host),
        // Some proxies send no SNI and do not verify the name. The host is checked on each request instead.
        None => keyring.fallback(),
    };
    match cert {
        Some(cert) => CertSelection::Certificate(Arc::clone(cert)),
        None => CertSelection::NoCertificate(keyring.no_cert_config()),
    }
}

/// Path prefix of ACME HTTP-01 challenges, followed by the token (RFC 8555, section 8.3).
pub(crate) const ACME_CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";

/// Path prefix at which the edge proves which cluster it belongs to, followed by a short nonce.
pub(in crate::client) const CLUSTER_PROOF_PATH: &str = "/.well-known/temps-cluster/";
pub(in crate::client) const MAX_NONCE_BYTES: usize = 64;

/// Returns the local reply for challenges, misdirected requests and HTTPS redirects.
pub(crate) fn challenge_or_redirect<B>(
    worker: &Worker,
    client: &Client,
    lookup: &RouteLookup<'_>,
    request: &Request<B>,
) -> Option<LocalReply> {
    let (host, uri) = (lookup.host, request.uri());
    if let Some(token) = uri.path().strip_prefix(ACME_CHALLENGE_PATH)
        && let Some(authorization) = worker.challenge(host, |challenge| challenge.token == token)
    {
        return Some(LocalReply::Challenge(authorization));
    }
    if let Some(nonce) = uri.path().strip_prefix(CLUSTER_PROOF_PATH)
        && nonce.len() <= MAX_NONCE_BYTES
        && worker.has_host(host)
    {
        return Some(LocalReply::Challenge(worker.shared.tls.cluster_proof(nonce)));
    }
    if let Some(cert) = &client.cert {
        return (!cert.covers(host)).then_some(LocalReply::Misdirected);
    }
    let port = worker.https_port?;
    // If a trusted proxy has already terminated TLS, do not redirect.
    if client.trusted_proxies.is_some()
        && request.headers().get(FORWARDED_PROTO).is_some_and(|proto| proto == "https")
    {
        return None;
    }
    let keyring = worker.keyring();
    if keyring.is_empty() || !worker.with_route(lookup, |route| route.redirect_to_https).unwrap_or(false) {
        return None;
    }
    keyring.find(host).and_then(|_| https_location(host, port, uri)).map(LocalReply::Redirect)
}

/// Adds the HSTS header unless the application has set one.
pub(crate) fn add_hsts(response: &mut Response<ResponseBody>, seconds: u64) {
    if let Entry::Vacant(entry) = response.headers_mut().entry(STRICT_TRANSPORT_SECURITY)
        && let Ok(value) = HeaderValue::try_from(format!("max-age={seconds}"))
    {
        entry.insert(value);
    }
}

/// Builds the same URL with HTTPS on `port`.
fn https_location(host: &str, port: u16, uri: &Uri) -> Option<HeaderValue> {
    let path = uri.path_and_query().map_or("/", http::uri::PathAndQuery::as_str);
    let port = if port == 443 { String::new() } else { format!(":{port}") };
    // The path may have UTF-8, which a header value accepts only as bytes.
    HeaderValue::try_from(format!("https://{host}{port}{path}").into_bytes()).ok()
}

#[cfg(test)]
mod tests {
    use super::https_location;

    #[test]
    fn redirects_a_target_with_raw_utf8() {
        let location = https_location("a.test", 443, &"/?q=é".parse().unwrap()).unwrap();
        assert_eq!(location.as_bytes(), "https://a.test/?q=é".as_bytes());
    }
}

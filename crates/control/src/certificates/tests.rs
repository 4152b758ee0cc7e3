use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, SerialNumber};
use rustls::ServerConfig;
use rustls::pki_types::PrivatePkcs8KeyDer;
use serde_json::{Value, json};
use temps_core::command::{AcmeUpdate, Command};
use temps_core::model::{
    Acme, Certificate, CertificateId, CertificateOrigin, ClusterState, Millis, NodeId, Redacted,
};
use temps_ledger::{Ledger, MemoryLedger, wall_clock};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufStream};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use super::{CertificateManager, MINUTE, backoff, shortest_pause};
use crate::Duty;
use crate::testing::{HANG_TIMEOUT, seal, write};

const DAY: Millis = 24 * 60 * 60 * 1_000;
const RATE_LIMITED_NAME: &str = "limited.example.com";
/// The server accepts orders for this name, and fails their challenges before it responds.
const UNREACHABLE_NAME: &str = "unreachable.example.com";

/// A mock ACME server that creates accounts and suggests renewal windows. It records each order and then
/// rejects it. Debian's Pebble has neither renewal windows nor rate limits.
struct MockAcmeServer {
    port: u16,
    root_cert: String,
    orders: mpsc::UnboundedReceiver<Value>,
    renewal_queries: mpsc::UnboundedReceiver<String>,
}

impl MockAcmeServer {
    /// `window` is the suggested renewal window, in days from now.
    async fn start(window: (i64, i64)) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let cert = CertificateParams::new(vec!["localhost".to_owned()]).unwrap().self_signed(&key).unwrap();
        let (chain, key) = (cert.der().clone(), PrivatePkcs8KeyDer::from(key.serialize_der()));
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![chain], key.into())
            .unwrap();
        let acceptor = TlsAcceptor::from(Arc::new(config));
        let (order_tx, orders) = mpsc::unbounded_channel();
        let (query_tx, renewal_queries) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (acceptor, order_tx, query_tx) = (acceptor.clone(), order_tx.clone(), query_tx.clone());
                tokio::spawn(async move {
                    let Ok(stream) = acceptor.accept(stream).await else { return };
                    let mut stream = BufStream::new(stream);
                    while let Some((path, body)) = read_request(&mut stream).await {
                        let response = respond(port, window, &path, &body, &order_tx, &query_tx);
                        if stream.write_all(response.as_bytes()).await.is_err()
                            || stream.flush().await.is_err()
                        {
                            return;
                        }
                    }
                });
            }
        });
        Self { port, root_cert: cert.pem(), orders, renewal_queries }
    }

    fn acme_settings(&self) -> Acme {
        let directory = format!("https://localhost:{}/directory", self.port);
        Acme {
            directory,
            contact: None,
            root_cert: Some(self.root_cert.clone()),
            account: None,
            external_account: None,
            profile: None,
            dns: None,
        }
    }
}

async fn read_request<S: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin>(
    stream: &mut BufStream<S>,
) -> Option<(String, String)> {
    let mut line = String::new();
    stream.read_line(&mut line).await.ok()?;
    let path = line.split(' ').nth(1)?.to_owned();
    let mut length = 0;
    loop {
        line.clear();
        stream.read_line(&mut line).await.ok()?;
        match line.trim_end().split_once(": ") {
            Some((name, value)) if name.eq_ignore_ascii_case("content-length") => {
                length = value.parse().ok()?
            }
            Some(_) => {}
            None => break,
        }
    }
    let mut body = vec![0; length];
    stream.read_exact(&mut body).await.ok()?;
    Some((path, String::from_utf8(body).ok()?))
}

fn respond(
    port: u16,
    window: (i64, i64),
    path: &str,
    body: &str,
    order_tx: &mpsc::UnboundedSender<Value>,
    query_tx: &mpsc::UnboundedSender<String>,
) -> String {
    let url = |path: &str| format!("https://localhost:{port}/{path}");
    let date_in_days = |days: i64| {
        let time = jiff::Timestamp::now() + jiff::SignedDuration::from_hours(24 * days);
        time.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
    };
    let challenge = |kind: &str| {
        let error = json!({ "detail": "connection refused" });
        json!({ "type": kind, "url": url("challenge"), "token": "dG9rZW4", "status": "invalid", "error": error })
    };
    let (status, body) = match path {
        "/authorization" => (
            "200 OK",
            json!({
                "identifier": { "type": "dns", "value": UNREACHABLE_NAME }, "status": "pending",
                "challenges": [challenge("http-01"), challenge("tls-alpn-01")],
            }),
        ),
        "/challenge" => ("200 OK", challenge("http-01")),
        "/directory" => (
            "200 OK",
            json!({
                "newNonce": url("nonce"), "newAccount": url("account"), "newOrder": url("order"),
                "renewalInfo": url("renewal"),
            }),
        ),
        "/nonce" => ("200 OK", json!({})),
        "/account" => ("201 Created", json!({ "status": "valid" })),
        "/order" => {
            let jws: Value = serde_json::from_str(body).unwrap();
            let order = decode_payload(jws["payload"].as_str().unwrap());
            let problem =
                |kind| json!({ "type": format!("urn:ietf:params:acme:error:{kind}"), "detail": "not today" });
            let _ = order_tx.send(order.clone());
            match order["identifiers"][0]["value"].as_str() {
                Some(UNREACHABLE_NAME) => (
                    "201 Created",
                    json!({ "status": "pending", "authorizations": [url("authorization")], "finalize": url("finalize") }),
                ),
                Some(RATE_LIMITED_NAME) => ("429 Too Many Requests", problem("rateLimited")),
                _ => ("403 Forbidden", problem("unauthorized")),
            }
        }
        path => {
            let _ = query_tx.send(path.to_owned());
            let (start, end) = (date_in_days(window.0), date_in_days(window.1));
            ("200 OK", json!({ "suggestedWindow": { "start": start, "end": end } }))
        }
    };
    let body = body.to_string();
    // A response to HEAD has no body.
    let body = if path == "/nonce" { "" } else { body.as_str() };
    format!(
        "HTTP/1.1 {status}\r\nReplay-Nonce: bm9uY2U\r\nLocation: {}\r\nRetry-After: 90\r\n\
         Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        url("account/1"),
        body.len()
    )
}

fn decode_payload(text: &str) -> Value {
    serde_json::from_slice(&BASE64_URL_SAFE_NO_PAD.decode(text).unwrap()).unwrap()
}

/// Returns a 90-day certificate with 60 days left, and its ACME identifier (issuer key id and serial number).
fn test_certificate(name: &str) -> (Certificate, String) {
    let mut ca_params = CertificateParams::default();
    ca_params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    ca_params.key_identifier_method = rcgen::KeyIdMethod::PreSpecified(b"issuer".to_vec());
    let ca = CertifiedIssuer::self_signed(
        ca_params,
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
    )
    .unwrap();
    let mut params = CertificateParams::new(vec![name.to_owned()]).unwrap();
    params.use_authority_key_identifier_extension = true;
    params.serial_number = Some(SerialNumber::from_slice(&[0x07, 0x08, 0x09]));
    let leaf_cert =
        params.signed_by(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(), &ca).unwrap();
    let now = wall_clock();
    let certificate = Certificate {
        names: [name.to_owned()].into(),
        chain: leaf_cert.pem(),
        key: Redacted("sealed".to_owned()),
        not_before: now - 30 * DAY,
        not_after: now + 60 * DAY,
        renew_at: now + 30 * DAY,
        issuer: "a CA".to_owned(),
        origin: CertificateOrigin::Acme,
        environment: None,
    };
    // In an RFC 9773 certificate id, the key id and the serial number are base64url-encoded.
    (certificate, "aXNzdWVy.BwgJ".to_owned())
}

/// Creates a cluster with a certificate for `name` from `server`.
async fn cluster_with_certificate(server: &MockAcmeServer, name: &str) -> (Arc<MemoryLedger>, String) {
    let ledger = Arc::new(MemoryLedger::new(NodeId(1), ClusterState::default()));
    write(&ledger, Command::Init { domain: "localhost".to_owned(), token_hash: "00".to_owned() }).await;
    let (certificate, id) = test_certificate(name);
    let [project, environment, name] = ["shop", "production", name].map(str::to_owned);
    write(&ledger, Command::CreateProject { name: project.clone() }).await;
    write(&ledger, Command::AddDomain { project, environment, name }).await;
    write(&ledger, Command::SetAcme { acme: Some(server.acme_settings()), basis: None }).await;
    write(&ledger, Command::Certify(AcmeUpdate::Issued(certificate))).await;
    (ledger, id)
}

fn start_manager(ledger: &Arc<MemoryLedger>) -> CancellationToken {
    // This fails only if another test has already installed the crypto provider.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let shutdown = CancellationToken::new();
    let manager = CertificateManager::new(Arc::clone(ledger) as Arc<dyn Ledger>, seal());
    tokio::spawn(manager.run(shutdown.clone()));
    shutdown
}

#[tokio::test]
async fn schedules_renewal_in_suggested_window() {
    let mut server = MockAcmeServer::start((10, 12)).await;
    let (ledger, id) = cluster_with_certificate(&server, "shop.example.com").await;
    let shutdown = start_manager(&ledger);
    let mut changes = ledger.changes();
    let start_time = wall_clock();
    let wait_for_reschedule = changes.wait_for(|_| {
        let renew_at = ledger.state().tls.certificates[&CertificateId(1)].renew_at;
        renew_at >= start_time + 9 * DAY && renew_at <= start_time + 13 * DAY
    });
    tokio::time::timeout(HANG_TIMEOUT, wait_for_reschedule).await.unwrap().unwrap();
    assert_eq!(server.renewal_queries.recv().await.unwrap(), format!("/renewal/{id}"));
    assert!(server.orders.try_recv().is_err(), "renewal is not due yet");
    shutdown.cancel();
}

#[tokio::test]
async fn renews_immediately_when_window_has_passed() {
    let mut server = MockAcmeServer::start((-2, -1)).await;
    let (ledger, id) = cluster_with_certificate(&server, "shop.example.com").await;
    let shutdown = start_manager(&ledger);
    let order = tokio::time::timeout(HANG_TIMEOUT, server.orders.recv()).await.unwrap().unwrap();
    assert_eq!(order["replaces"], json!(id));
    assert_eq!(order["identifiers"][0]["value"], json!("shop.example.com"));
    // The order is retried without `replaces`, in case the server has forgotten the old certificate.
    let order = tokio::time::timeout(HANG_TIMEOUT, server.orders.recv()).await.unwrap().unwrap();
    assert_eq!(order["replaces"], Value::Null);
    let mut changes = ledger.changes();
    let wait_for_failure = changes.wait_for(|_| {
        let state = ledger.state();
        state.tls.orders.get("shop.example.com").is_some_and(|order| order.failure.is_some())
    });
    tokio::time::timeout(HANG_TIMEOUT, wait_for_failure).await.unwrap().unwrap();
    let state = ledger.state();
    assert_eq!(state.tls.orders["shop.example.com"].failure.as_deref(), Some("not today"));
    assert_eq!(state.tls.certificates.len(), 1, "the old certificate stays in use");
    shutdown.cancel();
}

#[tokio::test]
async fn tries_tls_challenge_when_http_challenge_fails_at_once() {
    let server = MockAcmeServer::start((-2, -1)).await;
    let (ledger, _) = cluster_with_certificate(&server, UNREACHABLE_NAME).await;
    let (shutdown, mut changes) = (start_manager(&ledger), ledger.changes());
    let failure = || ledger.state().tls.orders.get(UNREACHABLE_NAME)?.failure.clone();
    tokio::time::timeout(HANG_TIMEOUT, changes.wait_for(|_| failure().is_some())).await.unwrap().unwrap();
    assert!(failure().unwrap().contains("TLS challenge failed: connection refused"), "{:?}", failure());
    assert!(
        ledger.state().tls.orders[UNREACHABLE_NAME].earliest_retry_at.is_some_and(|at| at <= wall_clock())
    );
    shutdown.cancel();
}

#[tokio::test]
async fn retries_when_rate_limit_ends() {
    let mut server = MockAcmeServer::start((-2, -1)).await;
    let (ledger, _) = cluster_with_certificate(&server, RATE_LIMITED_NAME).await;
    let (start_time, shutdown) = (wall_clock(), start_manager(&ledger));
    let mut changes = ledger.changes();
    let wait_for_failure = changes.wait_for(|_| !ledger.state().tls.orders.is_empty());
    tokio::time::timeout(HANG_TIMEOUT, wait_for_failure).await.unwrap().unwrap();
    let order = ledger.state().tls.orders[RATE_LIMITED_NAME].clone();
    assert_eq!(order.failure.as_deref(), Some("not today"));
    assert!((start_time + 90_000..=wall_clock() + 90_000).contains(&order.retry_at), "{order:?}");
    assert_eq!(order.earliest_retry_at, None, "a deployment must not shorten this pause");
    assert!(server.orders.try_recv().is_ok() && server.orders.try_recv().is_err(), "expected one request");
    shutdown.cancel();
}

#[test]
fn pause_after_rate_limit_is_bounded() {
    let pause = |attempts, seconds| backoff(attempts, Some(Duration::from_secs(seconds)));
    assert_eq!(
        [pause(0, 0), pause(0, 36), pause(3, 36), pause(99, 36)],
        [30_000, 36_000, 240_000, 3_840_000]
    );
    assert_eq!([pause(0, 86_400), pause(0, u64::MAX)], [DAY, 7 * DAY]);
}

#[test]
fn backoff_stays_within_hourly_rate_limit() {
    let hour_ms = 3_600_000;
    let mut elapsed_ms = 0;
    let mut attempt_times = vec![0];
    for attempts in 0..6 {
        elapsed_ms += backoff(attempts, None);
        attempt_times.push(elapsed_ms);
    }
    for start in &attempt_times {
        let attempt_count = attempt_times.iter().filter(|at| (*start..start + hour_ms).contains(*at)).count();
        assert!(attempt_count * 2 <= 5, "{attempt_count} attempts in the hour from {start}");
    }
}

#[test]
fn constant_deployments_stay_within_the_limit_of_failed_validations() {
    // Model Let's Encrypt's limit as a token bucket, measured in refill time. One failure costs 12 minutes.
    const FAILURE: Millis = 12 * MINUTE;
    let mut allowance = 5 * FAILURE;
    let pauses: Vec<_> = (0..1_000).map_while(|attempts| shortest_pause(attempts, None)).collect();
    for pause in &pauses {
        assert!(allowance >= 2 * FAILURE);
        allowance = (allowance - 2 * FAILURE + pause).min(5 * FAILURE);
    }
    assert_eq!((pauses[0], pauses.len()), (0, 100));
}

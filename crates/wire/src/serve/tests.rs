use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use rcgen::{CertificateParams, KeyPair};
use rustls::ClientConfig;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use temps_core::model::NodeId;
use temps_core::routing::table::{Certificates, ServerCertificate};
use temps_identity::error::TlsError;
use temps_identity::resolver::SniCertificates;
use temps_identity::tls::{Credentials, HTTP1, HTTP2, pinned_client_config};
use temps_identity::{CLUSTER_DNS_NAME, NodeIdentity, generate_csr, node_name};
use time::OffsetDateTime;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio_rustls::TlsConnector;
use tonic::service::Routes;
use tonic::{Code, Request, Response, Status};

use super::{PeerIdentity, serve};
use crate::connect::{Dialer, NodeKeys};
use crate::peers::Peers;
use crate::proto::join_client::JoinClient;
use crate::proto::join_server::{Join, JoinServer};
use crate::proto::{BuildLinesRequest, JoinRequest, JoinResponse};
use crate::testing::{HANG_TIMEOUT, without_timers};

/// Service that responds with the calling node's ID.
struct NodeIdEchoService;

#[tonic::async_trait]
impl Join for NodeIdEchoService {
    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        let peer = request.extensions().get::<PeerIdentity>().expect("the server sets the peer identity");
        let node = peer.0.as_ref().map_or(0, |subject| subject.node.0);
        Ok(Response::new(JoinResponse { node, ..JoinResponse::default() }))
    }
}

struct Server {
    address: SocketAddr,
    stop_tx: oneshot::Sender<()>,
    task: JoinHandle<Result<(), TlsError>>,
}

/// Returns the client configuration that a node uses to call its peers.
fn node_tls_config(identity: &NodeIdentity) -> Arc<ClientConfig> {
    Arc::new(Credentials::from_identity(identity).unwrap().client_config(&[HTTP2]).unwrap())
}

async fn start_server(identity: &NodeIdentity) -> Server {
    start_with_certificates(identity, Arc::default()).await
}

async fn start_with_certificates(identity: &NodeIdentity, certificates: Arc<SniCertificates>) -> Server {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (stop_tx, stop_rx) = oneshot::channel::<()>();
    let identity = identity.clone();
    let task = tokio::spawn(async move {
        let shutdown = async {
            let _ = stop_rx.await;
        };
        serve(listener, &identity, certificates, Routes::new(JoinServer::new(NodeIdEchoService)), shutdown)
            .await
    });
    Server { address, stop_tx, task }
}

async fn call_join(server: &Server, name: &str, tls: Arc<ClientConfig>) -> Result<u64, Status> {
    let dialer = Dialer {
        address: server.address.to_string(),
        server_name: name.to_owned(),
        tls: Ok(tls),
        timeout: HANG_TIMEOUT,
        keys: NodeKeys::default(),
        next_ca: Arc::default(),
    };
    let mut client = JoinClient::new(dialer.channel(HANG_TIMEOUT, crate::connect::STREAM_WINDOW));
    Ok(client.join(JoinRequest::default()).await?.into_inner().node)
}

/// Issues an identity for another node of the same cluster.
fn issue_identity(identity: &NodeIdentity, node: NodeId) -> NodeIdentity {
    issue_identity_until(identity, node, OffsetDateTime::now_utc() + time::Duration::days(1))
}

fn issue_identity_until(identity: &NodeIdentity, node: NodeId, not_after: OffsetDateTime) -> NodeIdentity {
    let (csr, key) = generate_csr().unwrap();
    let cert = identity.ca().sign_node_until(&csr, node, not_after).unwrap();
    NodeIdentity::from_join_response(cert, key, identity.ca_pem.clone(), identity.ca_key_pem.clone()).unwrap()
}

fn bootstrap_node() -> NodeIdentity {
    NodeIdentity::bootstrap("test", NodeId(1)).unwrap()
}

#[tokio::test]
async fn identifies_nodes_by_certificate_and_others_as_anonymous() {
    let node1 = bootstrap_node();
    let node2 = issue_identity(&node1, NodeId(2));
    let server = start_server(&node1).await;
    let node_tls = node_tls_config(&node2);
    assert_eq!(call_join(&server, &node_name(NodeId(1)), node_tls).await.unwrap(), 2);
    let pinned_tls = pinned_client_config(node1.ca_fingerprint().unwrap()).unwrap();
    assert_eq!(call_join(&server, CLUSTER_DNS_NAME, pinned_tls).await.unwrap(), 0);
}

#[tokio::test]
async fn rejects_server_with_wrong_identity() {
    let node1 = bootstrap_node();
    let node2 = issue_identity(&node1, NodeId(2));
    let foreign_node = bootstrap_node();
    let server = start_server(&node1).await;
    let expired_server = start_server(&issue_identity_until(
        &node1,
        NodeId(3),
        OffsetDateTime::now_utc() - time::Duration::hours(1),
    ))
    .await;
    let pinned_config =
        |identity: &NodeIdentity| pinned_client_config(identity.ca_fingerprint().unwrap()).unwrap();

    let cases = [
        ("another cluster's pinned CA", &server, CLUSTER_DNS_NAME.to_owned(), pinned_config(&foreign_node)),
        (
            "a pinned CA with a name that is not in the certificate",
            &server,
            node_name(NodeId(2)),
            pinned_config(&node1),
        ),
        (
            "an expired certificate, verified by a token client",
            &expired_server,
            CLUSTER_DNS_NAME.to_owned(),
            pinned_config(&node1),
        ),
        (
            "an expired certificate, verified by a node",
            &expired_server,
            node_name(NodeId(3)),
            node_tls_config(&node2),
        ),
        ("another node's address", &server, node_name(NodeId(2)), node_tls_config(&node2)),
        ("another cluster's node", &server, node_name(NodeId(1)), node_tls_config(&foreign_node)),
    ];
    for (case, server, name, tls) in cases {
        let status = call_join(server, &name, tls).await.expect_err(case);
        assert_eq!(status.code(), Code::Unavailable, "{case}: {status}");
    }
}

#[tokio::test]
async fn rejects_certificate_not_signed_by_pinned_ca() {
    let (genuine, impostor) = (bootstrap_node(), bootstrap_node());
    // The impostor presents the genuine CA certificate together with a node certificate from a different CA.
    let forged_identity = NodeIdentity { ca_pem: genuine.ca_pem.clone(), ..impostor };
    let server = start_server(&forged_identity).await;
    let pinned_tls = pinned_client_config(genuine.ca_fingerprint().unwrap()).unwrap();
    assert!(call_join(&server, CLUSTER_DNS_NAME, pinned_tls).await.is_err());
}

#[tokio::test]
async fn rejects_invalid_client_certificate() {
    let node1 = bootstrap_node();
    let server = start_server(&node1).await;
    let hour = time::Duration::hours(1);
    let expired_identity = issue_identity_until(&node1, NodeId(2), OffsetDateTime::now_utc() - hour);
    assert!(call_join(&server, &node_name(NodeId(1)), node_tls_config(&expired_identity)).await.is_err());
    // This client trusts the server's CA but has a certificate from another CA, so only the server's check
    // fails.
    let foreign_identity = NodeIdentity { ca_pem: node1.ca_pem.clone(), ..bootstrap_node() };
    assert!(call_join(&server, &node_name(NodeId(1)), node_tls_config(&foreign_identity)).await.is_err());
}

#[tokio::test]
async fn rejects_tls_versions_below_1_3() {
    let node1 = bootstrap_node();
    let server = start_server(&node1).await;
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(node1.ca_pem.as_bytes()).unwrap()).unwrap();
    let mut tls12_config =
        ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
            .with_protocol_versions(&[&rustls::version::TLS12])
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
    tls12_config.alpn_protocols = vec![b"h2".to_vec()];
    assert!(call_join(&server, CLUSTER_DNS_NAME, Arc::new(tls12_config)).await.is_err());
}

#[tokio::test]
async fn connection_survives_response_that_precedes_request_body() {
    let node = bootstrap_node();
    let server = start_server(&node).await;
    let config = Credentials::from_identity(&node).unwrap().client_config(&[HTTP1]).unwrap();
    let tcp = TcpStream::connect(server.address).await.unwrap();
    let name = node_name(NodeId(1)).try_into().unwrap();
    let mut tls = TlsConnector::from(Arc::new(config)).connect(name, tcp).await.unwrap();
    for _ in 0..2 {
        tls.write_all(b"POST /unknown HTTP/1.1\r\nhost: n1\r\ncontent-length: 2\r\n\r\n").await.unwrap();
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(tls.read_u8().await.expect("the connection stays open"));
        }
        assert!(head.starts_with(b"HTTP/1.1 "), "{head:?}");
        tls.write_all(b"{}").await.unwrap();
    }
}

#[tokio::test]
async fn idle_connections_do_not_block_others() {
    let node1 = bootstrap_node();
    let server = start_server(&node1).await;
    let mut idle_connections = Vec::new();
    for _ in 0..100 {
        idle_connections.push(TcpStream::connect(server.address).await.unwrap());
    }
    let pinned_tls = pinned_client_config(node1.ca_fingerprint().unwrap()).unwrap();
    without_timers(call_join(&server, CLUSTER_DNS_NAME, pinned_tls)).await.unwrap();
}

#[tokio::test]
async fn peers_reconnect_after_node_restart() {
    let node1 = bootstrap_node();
    let peers = Peers::new(&issue_identity(&node1, NodeId(2)));
    let server = start_server(&node1).await;
    let address = server.address.to_string();
    // The service is not registered, so `Unimplemented` proves that the connection works.
    let probe = async || {
        let mut client = peers.client(NodeId(1), &address);
        client
            .build_lines(BuildLinesRequest::default())
            .await
            .map_or_else(|status| status.code(), |_| Code::Ok)
    };
    assert_eq!(probe().await, Code::Unimplemented);
    server.stop_tx.send(()).unwrap();
    server.task.await.unwrap().unwrap();
    assert_ne!(probe().await, Code::Unimplemented);

    let listener = TcpListener::bind(&address).await.unwrap();
    let identity = node1.clone();
    tokio::spawn(async move {
        serve(
            listener,
            &identity,
            Arc::default(),
            Routes::new(JoinServer::new(NodeIdEchoService)),
            std::future::pending(),
        )
        .await
    });
    let deadline = Instant::now() + HANG_TIMEOUT;
    while probe().await != Code::Unimplemented {
        assert!(Instant::now() < deadline, "did not reconnect to the node");
    }
}

/// Creates a self-signed certificate. Also returns the root certificate that a browser must trust.
fn self_signed_cert(names: &[&str], not_after: u64) -> (ServerCertificate, CertificateDer<'static>) {
    let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let cert = CertificateParams::new(names.clone()).unwrap().self_signed(&key).unwrap();
    (ServerCertificate { names, chain: cert.pem(), key: key.serialize_pem(), not_after }, cert.der().clone())
}

/// Returns a client configuration that trusts one root certificate, like a browser.
fn browser_tls_config(root: &CertificateDer<'static>) -> Arc<ClientConfig> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(root.clone()).unwrap();
    let mut config =
        ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
            .with_protocol_versions(&[&rustls::version::TLS13])
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    Arc::new(config)
}

#[tokio::test]
async fn selects_certificate_by_sni_name() {
    let node1 = bootstrap_node();
    let certificates = Arc::new(SniCertificates::default());
    let server = start_with_certificates(&node1, Arc::clone(&certificates)).await;
    let connect = async |name: &str, tls| call_join(&server, name, tls).await;
    let (old_cert, old_root) = self_signed_cert(&["shop.example.com"], 1);
    assert!(
        connect("shop.example.com", browser_tls_config(&old_root)).await.is_err(),
        "no certificate is installed yet"
    );

    let (new_cert, new_root) = self_signed_cert(&["shop.example.com", "*.example.com"], 2);
    // A user-supplied certificate for the DNS names that are reserved for nodes.
    let (impostor_cert, impostor_root) =
        self_signed_cert(&[CLUSTER_DNS_NAME, "node-1.temps.internal", "*.temps.internal"], 3);
    let broken_cert = ServerCertificate { chain: "none".to_owned(), not_after: 4, ..new_cert.clone() };
    certificates.replace(&Certificates(vec![new_cert.clone(), old_cert.clone(), impostor_cert, broken_cert]));
    for name in ["shop.example.com", "SHOP.example.com", "other.example.com"] {
        connect(name, browser_tls_config(&new_root)).await.unwrap_or_else(|e| panic!("{name}: {e}"));
    }
    assert!(
        connect("shop.example.com", browser_tls_config(&old_root)).await.is_err(),
        "the certificate that expires later must be preferred"
    );
    for name in ["a.b.example.com", "example.com"] {
        assert!(connect(name, browser_tls_config(&new_root)).await.is_err(), "{name}");
    }
    let pinned_tls = pinned_client_config(node1.ca_fingerprint().unwrap()).unwrap();
    connect(CLUSTER_DNS_NAME, pinned_tls).await.unwrap();
    let node_tls = node_tls_config(&issue_identity(&node1, NodeId(2)));
    assert_eq!(connect("node-1.temps.internal", node_tls).await.unwrap(), 2);
    assert!(connect(CLUSTER_DNS_NAME, browser_tls_config(&impostor_root)).await.is_err());

    certificates.replace(&Certificates(vec![old_cert]));
    connect("shop.example.com", browser_tls_config(&old_root)).await.unwrap();
    assert!(
        connect("other.example.com", browser_tls_config(&new_root)).await.is_err(),
        "the certificate was removed"
    );
}

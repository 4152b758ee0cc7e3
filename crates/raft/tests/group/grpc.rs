//! Tests a group over real gRPC and mutual TLS on loopback.

use std::sync::Arc;
use temps_raft::StoreKey;

use bytes::Bytes;
use hyper_util::rt::TokioIo;
use rustls_pki_types::ServerName;
use tempfile::TempDir;
use temps_core::command::{Command, NewNode};
use temps_core::model::NodeId;
use temps_identity::tls::pinned_client_config;
use temps_identity::{CLUSTER_DNS_NAME, NodeIdentity, generate_csr};
use temps_ledger::{Ledger, Proposal};
use temps_raft::{GrpcTransport, OpenOptions, RaftLedger};
use temps_wire::peers::Peers;
use temps_wire::proto::consensus::peer_client::PeerClient;
use temps_wire::proto::{ProposeRequest, RaftMessage, ReadIndexRequest};
use temps_wire::serve;
use tokio::net::TcpListener;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::Code;
use tonic::service::Routes;
use tonic::transport::{Endpoint, Uri};

use crate::cluster::{
    FREQUENT_SNAPSHOTS, NO_ELECTIONS, bootstrap_command, create_project_command, eventually, has_project,
    propose,
};

fn issue_identity(founder: &NodeIdentity, node: u64) -> NodeIdentity {
    let (csr, key) = generate_csr().expect("a key");
    let ca = founder.ca();
    let certificate = ca.sign_node(&csr, NodeId(node)).expect("a certificate");
    NodeIdentity::from_join_response(certificate, key, ca.cert_pem, ca.key_pem).expect("an identity")
}

async fn start_node(directory: &TempDir, identity: &NodeIdentity, node: u64) -> (RaftLedger, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    let options = OpenOptions {
        applier: temps_raft::Applier::default(),
        key: StoreKey::derive("test"),
        node: NodeId(node),
        address: address.clone(),
        data_dir: directory.path().join(node.to_string()),
        timings: NO_ELECTIONS,
        snapshots: FREQUENT_SNAPSHOTS,
        transport: Arc::new(GrpcTransport::new(Peers::new(identity))),
    };
    let ledger = RaftLedger::open(options).await.expect("the node opens");
    let (routes, identity) = (Routes::from(ledger.routes()), identity.clone());
    tokio::spawn(async move {
        serve::serve(listener, &identity, Arc::default(), routes, std::future::pending())
            .await
            .expect("the node serves");
    });
    (ledger, address)
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_replicate_over_mutual_tls() {
    let directory = tempfile::tempdir().unwrap();
    let founder = NodeIdentity::bootstrap("test", NodeId(1)).unwrap();
    let (node1, _) = start_node(&directory, &founder, 1).await;
    node1.bootstrap("test", bootstrap_command()).await.unwrap();
    let (node2, address) = start_node(&directory, &issue_identity(&founder, 2), 2).await;
    node1.add_member(NodeId(2), &address).await.unwrap();

    // Long keys make the snapshot span several chunks. The log is purged before the third node joins.
    for n in 0..60_u64 {
        let key = format!("{n}{}", "x".repeat(100_000));
        let node = if n % 2 == 0 { &node1 } else { &node2 };
        propose(node, Some(&key), &format!("shop-{n}")).await.unwrap();
    }
    eventually("the log is compacted", || node1.status().purged_index > 0).await;
    let (node3, address) = start_node(&directory, &issue_identity(&founder, 3), 3).await;
    node2.add_member(NodeId(3), &address).await.unwrap();
    node3.barrier().await.unwrap();
    assert!(has_project(&node3, "shop-0") && has_project(&node3, "shop-59"));

    let reply = propose(&node3, Some("last"), "last").await.unwrap();
    node1.barrier().await.unwrap();
    node2.barrier().await.unwrap();
    assert!(node1.state().index >= reply.index && has_project(&node2, "last"));

    let leader = [&node1, &node2, &node3].into_iter().find(|n| n.status().leader == Some(n.node())).unwrap();
    let successor = leader.step_down().await.expect("another node takes over");
    assert_ne!(successor, leader.node());
    let peers = Peers::new(&founder);
    let mut client = peers.consensus_client(NodeId(3), &address, false);
    let empty_message = RaftMessage { kind: "append".to_owned(), body: Bytes::new() };
    let status = client.raft(empty_message).await.unwrap_err();
    assert_eq!(status.code(), Code::InvalidArgument, "a malformed message is a client error: {status}");
    for node in [&node1, &node2, &node3] {
        let proposal =
            Proposal { key: None, actor: "test".to_owned(), command: create_project_command("after") };
        node.propose(proposal).await.unwrap();
    }
    for node in [node1, node2, node3] {
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_clients_without_node_certificate() {
    let directory = tempfile::tempdir().unwrap();
    let founder = NodeIdentity::bootstrap("test", NodeId(1)).unwrap();
    let (node1, address) = start_node(&directory, &founder, 1).await;
    // Connect like an API token client: verify the cluster's certificate, but present no client certificate.
    let tls = TlsConnector::from(pinned_client_config(founder.ca_fingerprint().unwrap()).unwrap());
    let connector = tower::service_fn(move |_: Uri| {
        let (address, tls) = (address.clone(), tls.clone());
        async move {
            let name = ServerName::try_from(CLUSTER_DNS_NAME).expect("a name");
            let tcp = TcpStream::connect(address).await?;
            Ok::<_, std::io::Error>(TokioIo::new(tls.connect(name, tcp).await?))
        }
    });
    let channel =
        Endpoint::from_static("http://cluster.temps.internal").connect_with_connector(connector).await;
    let mut anonymous_client = PeerClient::new(channel.unwrap());
    let statuses = [
        anonymous_client.raft(RaftMessage::default()).await.err(),
        anonymous_client.propose(ProposeRequest::default()).await.err(),
        anonymous_client.read_index(ReadIndexRequest {}).await.err(),
    ];
    for status in statuses {
        assert_eq!(status.map(|status| status.code()), Some(Code::Unauthenticated));
    }
    node1.shutdown().await;
}

/// Registers a node and its key in the cluster state.
async fn register_node(ledger: &RaftLedger, identity: &NodeIdentity) {
    let token = format!("token-{}", identity.node);
    let is_first = identity.node == NodeId(1);
    let new_node = NewNode {
        name: format!("n{}", identity.node.0),
        control_addr: String::new(),
        edge_peer: String::new(),
        edge_http: String::new(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        fingerprint: identity.fingerprint().expect("a key"),
        token_hash: (!is_first).then(|| token.clone()),
    };
    for command in
        [Command::CreateJoinToken { hash: token, ttl: 60_000, uses: 1 }, Command::AddNode(new_node)]
    {
        let proposal = Proposal { key: None, actor: "test".to_owned(), command };
        ledger.propose(proposal).await.expect("a reply").result().expect("the command is accepted");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn ca_key_alone_does_not_grant_membership() {
    let directory = tempfile::tempdir().unwrap();
    let founder = NodeIdentity::bootstrap("test", NodeId(1)).unwrap();
    let second_identity = issue_identity(&founder, 2);
    let (node1, address) = start_node(&directory, &founder, 1).await;
    node1.bootstrap("test", bootstrap_command()).await.unwrap();
    for identity in [&founder, &second_identity] {
        register_node(&node1, identity).await;
    }
    let read_index_as = async |identity: &NodeIdentity| {
        let mut peer = Peers::new(identity).consensus_client(NodeId(1), &address, false);
        peer.read_index(ReadIndexRequest {}).await.map_or_else(|status| status.code(), |_| Code::Ok)
    };
    assert_eq!(read_index_as(&second_identity).await, Code::Ok);
    assert_eq!(
        read_index_as(&issue_identity(&founder, 2)).await,
        Code::PermissionDenied,
        "a known node ID with a different key"
    );
    assert_eq!(
        read_index_as(&issue_identity(&founder, 9)).await,
        Code::PermissionDenied,
        "an unknown node ID"
    );

    // The client also verifies that the server presents the key of the expected node.
    let (impostor, impostor_address) = start_node(&directory, &issue_identity(&founder, 2), 2).await;
    let peers = Peers::new(&founder);
    peers.update_keys(&node1.state());
    let status = peers
        .consensus_client(NodeId(2), &impostor_address, false)
        .read_index(ReadIndexRequest {})
        .await
        .unwrap_err();
    assert!(format!("{status:?}").contains("a different key"), "{status:?}");
    node1.shutdown().await;
    impostor.shutdown().await;
}

use temps_core::command::Command;
use temps_core::model::NodeId;
use temps_identity::token::JoinToken;
use temps_identity::{NodeIdentity, generate_csr};
use temps_ledger::Ledger;
use temps_wire::client::{ClientError, join};
use temps_wire::proto::JoinRequest;

use super::cluster::Cluster;

fn join_request(name: &str, csr: &[u8]) -> JoinRequest {
    JoinRequest {
        name: name.to_owned(),
        control: "127.0.0.1:7001".to_owned(),
        edge_peer: "127.0.0.1:7002".to_owned(),
        edge_http: "127.0.0.1:7003".to_owned(),
        version: "1".to_owned(),
        csr: csr.to_vec().into(),
        ..JoinRequest::default()
    }
}

async fn create_join_token(cluster: &Cluster, ttl: u64, uses: u32) -> JoinToken {
    let token = JoinToken::random(cluster.admin_token.fingerprint());
    cluster.write(Command::CreateJoinToken { hash: token.hash(), ttl, uses }).await;
    token
}

#[tokio::test]
async fn join_is_idempotent() {
    let cluster = Cluster::start(2).await;
    let token = create_join_token(&cluster, 60_000, 1).await;
    let (csr, key) = generate_csr().unwrap();
    let first_response = join(&cluster.nodes[0].address, &token, join_request("third", &csr)).await.unwrap();
    assert_eq!(first_response.node, 3);
    let identity = NodeIdentity::from_join_response(
        first_response.certificate,
        key,
        first_response.ca,
        first_response.ca_key,
    )
    .unwrap();
    assert_eq!(identity.node, NodeId(3));
    let state = cluster.log.state();
    assert_eq!(state.nodes[&NodeId(3)].name, "third");
    assert_eq!(state.nodes[&NodeId(3)].fingerprint, identity.fingerprint().unwrap());

    let second_response = join(&cluster.nodes[1].address, &token, join_request("third", &csr)).await.unwrap();
    assert_eq!(second_response.node, 3);
    let members = cluster.nodes.iter().flat_map(|node| node.membership.members.lock().clone());
    assert!(members.into_iter().all(|member| member == (NodeId(3), "127.0.0.1:7001".to_owned())));

    // The machine is now a member, so other nodes accept its peer requests.
    let mut client = temps_wire::peers::Peers::new(&identity).client(NodeId(1), &cluster.nodes[0].address);
    let response = client.build_lines(temps_wire::proto::BuildLinesRequest::default()).await;
    assert_eq!(response.err().unwrap().code(), tonic::Code::NotFound);
}

#[tokio::test]
async fn rejects_invalid_join_with_reason() {
    let cluster = Cluster::start(1).await;
    let address = &cluster.nodes[0].address;
    let used_token = create_join_token(&cluster, 60_000, 1).await;
    let known_csr = generate_csr().unwrap().0;
    join(address, &used_token, join_request("second", &known_csr)).await.unwrap();

    let csr = generate_csr().unwrap().0;
    let unknown_token = JoinToken::random(cluster.admin_token.fingerprint());
    let expired_token = create_join_token(&cluster, 1, 1).await;
    while cluster.log.now() < cluster.log.state().clock + 5 {
        tokio::task::yield_now().await;
    }
    let valid_token = create_join_token(&cluster, 60_000, 5).await;
    let cases = [
        (&used_token, join_request("third", &csr), "was already used"),
        (&unknown_token, join_request("third", &csr), "is unknown"),
        (&expired_token, join_request("third", &csr), "has expired"),
        // Replay a known machine's CSR without a valid token.
        (&unknown_token, join_request("second", &known_csr), "is unknown"),
    ];
    let audit = cluster.log.state().audit.clone();
    for (token, request, reason) in cases {
        let error = join(address, token, request).await.unwrap_err();
        assert!(
            matches!(&error, ClientError::Forbidden { message: error } if error.contains(reason)),
            "{reason}: {error}"
        );
    }
    assert_eq!(cluster.log.state().audit, audit);
    let name_error = join(address, &valid_token, join_request("second", &csr)).await.unwrap_err();
    assert!(matches!(name_error, ClientError::Conflict { .. }), "{name_error}");
    let csr_error = join(address, &valid_token, join_request("third", b"hello")).await.unwrap_err();
    assert!(matches!(csr_error, ClientError::Invalid { .. }), "{csr_error}");
    // The failed attempts did not use up the token, so joining with an unused name succeeds.
    join(address, &valid_token, join_request("third", &csr)).await.unwrap();
}

#[tokio::test]
async fn joining_node_rejects_wrong_cluster() {
    let cluster = Cluster::start(1).await;
    let foreign_identity = NodeIdentity::bootstrap("other", NodeId(1)).unwrap();
    let token = JoinToken::random(foreign_identity.ca_fingerprint().unwrap());
    let error = join(&cluster.nodes[0].address, &token, join_request("x", b"")).await.unwrap_err();
    assert!(
        matches!(&error, ClientError::Unauthenticated { message: error } if error.contains("another cluster")),
        "{error}"
    );
}

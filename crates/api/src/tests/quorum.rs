use parking_lot::Mutex;
use temps_ledger::Ledger;
use temps_wire::client::{Api, Client, ClientError};
use temps_wire::proto::{
    ClusterStatusRequest, CreateProjectRequest, GetSettingsRequest, ListNodesRequest, ListProjectsRequest,
    StatusRequest,
};

use super::cluster::{Cluster, deploy};
use super::timers::without_timers;

#[tokio::test]
async fn serves_reads_and_rejects_writes_without_quorum() {
    let cluster = Cluster::start(2).await;
    deploy(&cluster.client(), "v1").await;
    let healthy_status = cluster
        .client()
        .call(|mut api| async move { api.cluster_status(ClusterStatusRequest {}).await })
        .await
        .unwrap();
    assert!(healthy_status.quorum);
    assert_eq!((healthy_status.leader, healthy_status.nodes.len()), (Some(1), 2));
    assert_eq!(healthy_status.state_hash, cluster.log.state().comparable_hash());
    for node in &cluster.nodes {
        node.ledger.lose_quorum();
    }

    let client = cluster.client_for_node(0);
    let status = without_timers(client.send(&ClusterStatusRequest {}, Api::cluster_status)).await.unwrap();
    assert!(!status.quorum);
    assert_eq!((status.leader, status.nodes.len(), status.index), (None, 2, healthy_status.index));
    let nodes = without_timers(client.send(&ListNodesRequest {}, Api::list_nodes)).await.unwrap();
    assert!(nodes.nodes.iter().all(|node| !node.leader && node.status == "up"));
    let status = without_timers(client.send(&StatusRequest::default(), Api::status)).await.unwrap();
    assert_eq!(status.environments[0].project, "shop");

    let write_call = client.call(|mut api| async move {
        api.create_project(CreateProjectRequest { name: "x".to_owned() }).await
    });
    assert_eq!(
        write_call.await.unwrap_err(),
        ClientError::NoQuorum { message: "no quorum: cut off".to_owned() }
    );
}

#[tokio::test]
async fn prefers_node_with_quorum_and_warns_about_stale_reads() {
    static WARNINGS: Mutex<Vec<String>> = Mutex::new(Vec::new());
    let cluster = Cluster::start(2).await;
    deploy(&cluster.client(), "v1").await;
    let record_warning = |note: &str| WARNINGS.lock().push(note.to_owned());
    let list_projects = async |client: &Client| {
        let call = |mut api: Api| async move { api.list_projects(ListProjectsRequest {}).await };
        client.call(call).await.unwrap().names
    };
    cluster.nodes[0].ledger.lose_quorum();
    assert_eq!(list_projects(&cluster.client().with_warning_handler(record_warning)).await, ["shop"]);
    assert_eq!(WARNINGS.lock().len(), 0, "the other node has a quorum");

    cluster.nodes[1].ledger.lose_quorum();
    assert_eq!(list_projects(&cluster.client().with_warning_handler(record_warning)).await, ["shop"]);
    let warnings = WARNINGS.lock().join(" ");
    assert!(warnings.contains("has had no quorum for"), "{warnings}");
}

#[tokio::test]
async fn retries_write_on_node_with_quorum() {
    let cluster = Cluster::start(2).await;
    cluster.nodes[0].ledger.lose_quorum();
    let client = cluster.client();
    let response = client.call(|mut api| async move {
        api.create_project(CreateProjectRequest { name: "x".to_owned() }).await
    });
    response.await.unwrap();
}

#[tokio::test]
async fn node_without_quorum_never_returns_not_found() {
    let cluster = Cluster::start(1).await;
    let get_settings = || async {
        let request = GetSettingsRequest { project: "new".to_owned(), environment: "production".to_owned() };
        let client = cluster.client_for_node(0);
        client.send(&request, Api::get_settings).await
    };
    assert!(matches!(get_settings().await, Err(ClientError::NotFound { .. })));
    cluster.nodes[0].ledger.lose_quorum();
    // `NoQuorum` makes the client try another node, which may know the project.
    assert!(matches!(get_settings().await, Err(ClientError::NoQuorum { .. })));
}

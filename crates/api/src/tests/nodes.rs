//! Cordoning, draining and removing nodes.

use temps_core::command::{Action, Command, Observation};
use temps_core::model::{EnvironmentId, InstanceId, NodeId, ObservedState, Reason, ReleaseId};
use temps_wire::client::ClientError;
use temps_wire::peers::Peers;
use temps_wire::proto::{
    BuildLinesRequest, CordonNodeRequest, DrainNodeRequest, ExplainInstanceRequest, GetNodeRequest,
    ListNodesRequest, NodeChanged, NodeDetail, RemoveNodeRequest, StatusRequest, UncordonNodeRequest,
};
use tonic::Code;

use super::cluster::{Cluster, deploy_request, digest, put_bundle};

async fn drain_node(cluster: &Cluster, node: u64) -> Result<NodeChanged, ClientError> {
    let request = DrainNodeRequest { node };
    cluster.client().call(|mut api| async move { api.drain_node(request).await }).await
}

async fn remove_node(cluster: &Cluster, node: u64) -> Result<NodeChanged, ClientError> {
    let request = RemoveNodeRequest { node, force: false };
    cluster.client().call(|mut api| async move { api.remove_node(request).await }).await
}

async fn get_node(cluster: &Cluster, node: u64) -> NodeDetail {
    let request = GetNodeRequest { node };
    cluster.client().call(|mut api| async move { api.get_node(request).await }).await.unwrap()
}

/// Starts an instance on `node` and adds it to routing.
pub(super) async fn run_instance_on(cluster: &Cluster, node: u64) {
    let client = cluster.client();
    put_bundle(&client, &digest("bundle"), "bundle").await.unwrap();
    client.call(|mut api| async move { api.deploy(deploy_request("bundle")).await }).await.unwrap();
    cluster
        .apply_plan(vec![Action::Start {
            environment: EnvironmentId(1),
            deployment: None,
            release: ReleaseId(1),
            process: "web".to_owned(),
            slot: 0,
            node: NodeId(node),
            reason: Some(Reason::ScaleUp),
        }])
        .await;
    let ready_observation = Observation::Instance {
        instance: InstanceId(1),
        observed: ObservedState::Ready,
        endpoint: None,
        attempts: 1,
        last_check: None,
        log_tail: Vec::new(),
        exit: None,
    };
    cluster.report(node, ready_observation).await;
    cluster.apply_plan(vec![Action::Admit { instance: InstanceId(1) }]).await;
}

#[tokio::test]
async fn status_is_not_ok_before_a_starting_node_has_checked_its_instances() {
    let cluster = Cluster::start(2).await;
    run_instance_on(&cluster, 1).await;
    for (node, has_reported, expected) in [(0, false, true), (1, false, false), (0, true, false)] {
        cluster.nodes[node].has_reported.send_replace(has_reported);
        let client = cluster.client_for_node(node);
        let status = client.call(|mut api| async move { api.status(StatusRequest::default()).await }).await;
        let problems = status.unwrap().problems;
        assert_eq!(
            problems.iter().any(|problem| problem.contains("since it started")),
            expected,
            "{problems:?}"
        );
    }
}

#[tokio::test]
async fn reports_cordon_and_drain_state() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client();
    let list_nodes =
        async || client.call(|mut api| async move { api.list_nodes(ListNodesRequest {}).await }).await;
    for is_repeat in [false, true] {
        let request = CordonNodeRequest { node: 2 };
        let response = client.call(|mut api| async move { api.cordon_node(request).await }).await;
        assert_eq!(response.unwrap().no_change, is_repeat);
    }
    assert!(list_nodes().await.unwrap().nodes[1].cordoned);
    let status =
        client.call(|mut api| async move { api.status(StatusRequest::default()).await }).await.unwrap();
    assert_eq!(
        status.nodes.iter().map(|n| n.id).collect::<Vec<_>>(),
        [2],
        "status lists only nodes that need attention"
    );
    drain_node(&cluster, 2).await.unwrap();
    let node = &list_nodes().await.unwrap().nodes[1];
    assert!(node.draining && node.drained, "an empty node is drained immediately");
    let request = UncordonNodeRequest { node: 2 };
    client.call(|mut api| async move { api.uncordon_node(request).await }).await.unwrap();
    let node = &list_nodes().await.unwrap().nodes[1];
    assert!(!node.cordoned && !node.draining && !node.drained);
    let lines: Vec<_> = get_node(&cluster, 2).await.events.into_iter().map(|e| e.text).collect();
    assert_eq!(
        lines,
        [
            "Node node-2 joined",
            "Node node-2 cordoned by admin",
            "Node node-2 draining, requested by admin: its instances are being moved",
            "Node node-2 drained, no instances remain",
            "Node node-2 uncordoned by admin",
        ]
    );
}

#[tokio::test]
async fn explains_instances_remaining_on_draining_node() {
    let cluster = Cluster::start(3).await;
    run_instance_on(&cluster, 2).await;
    drain_node(&cluster, 2).await.unwrap();
    let remaining_instance = &get_node(&cluster, 2).await.left[0];
    assert_eq!(
        (
            remaining_instance.instance.as_str(),
            remaining_instance.project.as_str(),
            remaining_instance.process.as_str()
        ),
        ("i1", "shop", "web")
    );
    assert_eq!(
        remaining_instance.why,
        "waiting for its turn: only a limited number of instances are replaced at a time"
    );
    for node in [1, 3] {
        cluster.write(Command::CordonNode { node: NodeId(node) }).await;
    }
    let remaining_instance = &get_node(&cluster, 2).await.left[0];
    assert!(
        remaining_instance.stuck
            && remaining_instance.why.starts_with("no other node is available: node-1 is cordoned"),
        "{remaining_instance:?}"
    );
    let response =
        cluster.client().call(|mut api| async move { api.get_node(GetNodeRequest { node: 9 }).await }).await;
    assert!(matches!(response, Err(ClientError::NotFound { .. })), "{response:?}");
}

#[tokio::test]
async fn explains_instance_history() {
    let cluster = Cluster::start(3).await;
    run_instance_on(&cluster, 2).await;
    let explain = async |instance| {
        let request = ExplainInstanceRequest { instance };
        cluster.client().call(|mut api| async move { api.explain_instance(request).await }).await
    };
    let reason = Some(Reason::NodeDrained { instance: InstanceId(1), node: NodeId(2) });
    cluster.apply_plan(vec![Action::Drain { instance: InstanceId(1), reason }]).await;
    let explanation = explain(1).await.unwrap();
    let lines: Vec<_> = explanation.lines.iter().map(|l| (l.kind.as_str(), l.text.as_str())).collect();
    assert_eq!(
        lines,
        [
            ("started", "Started on node-2 to reach the desired instance count"),
            ("healthy", "Health check passed (attempt 1)"),
            ("admitted", "Traffic shifting to new container"),
            ("withdrawn", "Withdrawn from routing: node node-2 is being drained"),
        ]
    );
    assert_eq!(explanation.instance.unwrap().state, "draining");
    let error = explain(9).await.unwrap_err();
    assert!(
        matches!(&error, ClientError::NotFound { message: error } if error == "there is no instance i9"),
        "{error:?}"
    );
}

#[tokio::test]
async fn removed_node_loses_membership_and_peer_access() {
    let cluster = Cluster::start(3).await;
    let error = remove_node(&cluster, 2).await.unwrap_err();
    assert!(
        matches!(&error, ClientError::Conflict { message: error } if error.contains("drain the node first")),
        "{error:?}"
    );
    let membership_calls =
        || cluster.nodes.iter().flat_map(|n| n.membership.calls.lock().clone()).collect::<Vec<_>>();
    assert!(membership_calls().is_empty(), "a refused removal changes nothing: {:?}", membership_calls());
    drain_node(&cluster, 2).await.unwrap();
    let remove_response = remove_node(&cluster, 2).await.unwrap();
    assert!(!remove_response.no_change);
    assert_eq!(membership_calls(), ["yield n2", "remove n2"]);
    let peers = Peers::new(&cluster.nodes[1].identity);
    let response =
        peers.client(NodeId(1), &cluster.nodes[0].address).build_lines(BuildLinesRequest::default()).await;
    let error = response.err().unwrap();
    assert_eq!(error.code(), Code::PermissionDenied);
    assert_eq!(error.message(), "node n2 was removed from the cluster");
    assert!(remove_node(&cluster, 2).await.unwrap().no_change, "removal is idempotent");
    let error = remove_node(&cluster, 9).await.unwrap_err();
    assert!(matches!(error, ClientError::NotFound { .. }), "{error:?}");
}

use temps_core::command::{Action, Observation};
use temps_core::model::{Artifact, ArtifactKind, DeploymentId, NodeFacts, NodeId, RuntimeKind, Source};
use temps_ledger::Ledger;
use temps_wire::proto::{
    DeployRequest, Deployment, DeploymentDetail, GetDeploymentRequest, ListNodesRequest,
};

use super::cluster::{
    Cluster, deploy, deploy_build, deploy_request, deploy_request_for, digest, put_bundle, send_deploy,
};
use crate::views::ViewBuilder;

async fn get_detail(cluster: &Cluster, number: u64) -> DeploymentDetail {
    let client = cluster.client();
    let response =
        client.call(|mut api| async move { api.get_deployment(GetDeploymentRequest { number }).await });
    response.await.unwrap()
}

async fn get_deployment(cluster: &Cluster, number: u64) -> Deployment {
    get_detail(cluster, number).await.deployment.unwrap()
}

#[tokio::test]
async fn deployment_view_shows_source_and_image() {
    let cluster = Cluster::start(1).await;
    let view = get_deployment(&cluster, deploy(&cluster.client(), "v1").await).await;
    assert_eq!((view.source.as_str(), view.image.as_str()), ("bundle", ""));

    let cluster = Cluster::start(1).await.with_containers().await;
    let id = format!("sha256:{}", digest("image"));
    let number = deploy_build(&cluster.client(), "source").await;
    let view = get_deployment(&cluster, number).await;
    assert_eq!((view.source.as_str(), view.image.as_str()), ("build of 6B with Dockerfile", ""));
    let deployment_id = DeploymentId(number);
    let build_action = Action::Build { deployment: deployment_id, node: NodeId(1) };
    cluster.apply_plan(vec![Action::Begin { deployment: deployment_id }, build_action]).await;
    assert_eq!(get_deployment(&cluster, number).await.phase, "building");
    let kind = ArtifactKind::Image { id: id.clone(), total_bytes: 1_000_000, architecture: None };
    let image = Artifact { digest: digest("manifest"), bytes: 8, kind };
    cluster.report(1, Observation::Built { deployment: deployment_id, image }).await;
    let view = get_detail(&cluster, number).await;
    assert_eq!(view.deployment.unwrap().image, id);
    let events: Vec<_> = view.events.iter().map(|e| (e.kind.as_str(), e.text.as_str())).collect();
    assert_eq!(events[1], ("building", "Build started on node-1"));
    assert_eq!(events[2], ("built", "Build completed (image: 1.0MB)"));

    let reference = "app:1.2".to_owned();
    let image = Source::Image { reference, id: id.clone(), node: NodeId(1) };
    let number = send_deploy(&cluster.client(), deploy_request_for(&image)).await.unwrap();
    let view = get_deployment(&cluster, number).await;
    assert_eq!((view.source.as_str(), view.image), ("image app:1.2", id));
}

#[tokio::test]
async fn deployment_view_shows_upload_time_within_bounds() {
    let cluster = Cluster::start(1).await;
    for (content, reported_ms, shown_ms) in [("v1", 1_200, 1_200), ("v2", u64::MAX, 86_400_000)] {
        put_bundle(&cluster.client(), &digest(content), content).await.unwrap();
        let request = DeployRequest { upload_ms: Some(reported_ms), ..deploy_request(content) };
        let view = get_deployment(&cluster, send_deploy(&cluster.client(), request).await.unwrap()).await;
        assert_eq!((view.stages.unwrap().upload_ms, view.live_after_ms), (Some(shown_ms), None));
    }
}

#[tokio::test]
async fn node_view_shows_reported_facts() {
    let cluster = Cluster::start(2).await;
    let facts = NodeFacts {
        runtime: Some(RuntimeKind::Docker),
        labels: [("zone".to_owned(), "a".to_owned())].into(),
        free_disk: Some(5_000_000_000),
        problem: Some("the engine does not answer".to_owned()),
        arch: Some("arm64".to_owned()),
        ..NodeFacts::default()
    };
    cluster.report(2, Observation::Facts(facts)).await;
    let client = cluster.client();
    let response = client.call(|mut api| async move { api.list_nodes(ListNodesRequest {}).await });
    let nodes = response.await.unwrap().nodes;
    let [without_facts, with_facts] = &nodes[..] else { panic!("{nodes:?}") };
    assert_eq!(
        (without_facts.runtime.as_str(), without_facts.free_bytes, without_facts.trouble.as_str()),
        ("", None, "")
    );
    assert_eq!((with_facts.runtime.as_str(), with_facts.free_bytes), ("docker", Some(5_000_000_000)));
    assert_eq!((without_facts.processors.as_str(), with_facts.processors.as_str()), ("", "arm64"));
    assert_eq!(
        (with_facts.labels["zone"].as_str(), with_facts.trouble.as_str()),
        ("a", "the engine does not answer")
    );
}

#[tokio::test]
async fn environment_view_shows_restart_backoff() {
    let cluster = Cluster::start(1).await;
    deploy(&cluster.client(), "v1").await;
    let mut state = (*cluster.log.state()).clone();
    let release = state.releases.keys().next().copied();
    let environment_id = *state.environments.keys().next().unwrap();
    let environment = state.environments.get_mut(&environment_id).unwrap();
    (environment.current, environment.crashes) = (release, 4);
    environment.backoff_until = 100_000;
    let environment = environment.clone();
    let backoff_message = |now| ViewBuilder::new(&state, now).environment(&environment, Vec::new()).pause;
    assert!(state.clock < 90_000, "this test assumes that the cluster clock started at 0");
    assert_eq!(
        backoff_message(90_500).as_deref(),
        Some("instances exited 4 times in a row; the next instance starts in 10s")
    );
    assert_eq!(backoff_message(100_000), None);
}

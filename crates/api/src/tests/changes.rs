use temps_core::model::{NodeId, Source};
use temps_identity::token::{ApiToken, JoinToken};
use temps_ledger::Ledger;
use temps_wire::client::{Api, ClientError};
use temps_wire::proto::{
    CancelRequest, Commit, CreateJoinTokenRequest, CreateTokenRequest, DeployRequest, Deployment,
    GetDeploymentRequest, ListDeploymentsRequest, PauseRequest, RollbackRequest, StatusRequest,
    WhoAmIRequest,
};

use super::cluster::{
    Cluster, artifact, deploy, deploy_build, deploy_request, deploy_request_for, digest, put_bundle,
    send_deploy,
};

#[tokio::test]
async fn deployment_is_visible_from_every_node() {
    let cluster = Cluster::start(2).await;
    let number = deploy(&cluster.client_for_node(0), "v1").await;
    let detail = cluster
        .client_for_node(1)
        .call(|mut api| async move { api.get_deployment(GetDeploymentRequest { number }).await })
        .await
        .unwrap();
    let deployment = detail.deployment.unwrap();
    assert_eq!((deployment.project.as_str(), deployment.environment.as_str()), ("shop", "production"));
    assert_eq!(
        (deployment.kind.as_str(), deployment.phase.as_str(), deployment.ended),
        ("deploy", "queued", false)
    );
    assert_eq!((deployment.by.as_str(), deployment.requests), ("admin", None));
    assert!(deployment.created_ms > 1_600_000_000_000, "expected a wall-clock time");
    assert_eq!(detail.events[0].kind, "accepted");
    assert_eq!(detail.events[0].text, "Release r1 stored (bundle: 2B, by admin)");

    let client = cluster.client();
    let listing = client
        .call(|mut api| async move { api.list_deployments(ListDeploymentsRequest::default()).await })
        .await
        .unwrap();
    // The deployment is still in progress, so its duration may differ. All other fields must match.
    let listed_deployment =
        Deployment { duration_ms: deployment.duration_ms, ..listing.deployments[0].clone() };
    assert_eq!(listed_deployment, deployment);
    let status =
        client.call(|mut api| async move { api.status(StatusRequest::default()).await }).await.unwrap();
    let environment = &status.environments[0];
    assert_eq!(environment.live.as_ref().map(|d| d.number), Some(number));
    assert_eq!(environment.release, None);
}

#[tokio::test]
async fn idempotency_key_applies_once_per_caller() {
    let cluster = Cluster::start(2).await;
    put_bundle(&cluster.client(), &digest("v1"), "v1").await.unwrap();
    let send_request = async |client: &temps_wire::client::Client| {
        client.send_with_key("same", &deploy_request("v1"), Api::deploy).await.unwrap()
    };
    let first_response = send_request(&cluster.client_for_node(0)).await;
    let second_response = send_request(&cluster.client_for_node(1)).await;
    assert_eq!((first_response.deployment, first_response.no_change), (1, false));
    assert_eq!(second_response, first_response);
    assert_eq!(cluster.log.state().deployments.len(), 1);

    let other_token = create_token(&cluster, "same-name", "other").await.unwrap();
    let other_response = send_request(&cluster.client_with_token(&other_token)).await;
    assert!(
        other_response.no_change,
        "deploying a release that is already being deployed should change nothing"
    );
}

#[tokio::test]
async fn repeated_request_is_not_refused_for_a_newer_commit() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let request_for = async |content: &'static str, digit: &str, time| {
        put_bundle(&client, &digest(content), content).await.unwrap();
        let (hash, reference) = (digit.repeat(40), "main".to_owned());
        let commit = Commit { hash, reference, time: Some(time), ..Commit::default() };
        DeployRequest { commit: Some(commit), ..deploy_request(content) }
    };
    let older = request_for("v1", "a", 1_000).await;
    let first = client.send_with_key("push", &older, Api::deploy).await.unwrap();
    send_deploy(&client, request_for("v2", "b", 2_000).await).await.unwrap();

    let harms = async |key| {
        let comparison = client.send_with_key(key, &older, Api::compare_deploy).await.unwrap();
        comparison.harms.into_iter().map(|harm| harm.name).collect::<Vec<_>>()
    };
    assert_eq!(harms("another push").await, ["older-commit"]);
    assert_eq!(harms("push").await, [""; 0]);
    let repeated = client.send_with_key("push", &older, Api::deploy).await.unwrap();
    assert_eq!(repeated.deployment, first.deployment);
    assert_eq!(cluster.log.state().deployments.len(), 2);
}

#[tokio::test]
async fn invalid_requests_get_descriptive_errors() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let request = deploy_request("never sent");
    let missing_bundle_call = client.send(&request, Api::deploy);
    assert!(
        matches!(missing_bundle_call.await, Err(ClientError::NotFound { message }) if message.contains("upload the bundle again"))
    );

    put_bundle(&client, &digest("v1"), "v1").await.unwrap();
    let request = temps_wire::proto::DeployRequest { project: "No Name".to_owned(), ..deploy_request("v1") };
    let invalid_name_call = client.send(&request, Api::deploy);
    assert!(
        matches!(invalid_name_call.await, Err(ClientError::Invalid { message }) if message.contains("No Name"))
    );

    let cancel_call =
        client.call(|mut api| async move { api.cancel(CancelRequest { deployment: 9, seen: None }).await });
    assert_eq!(
        cancel_call.await,
        Err(ClientError::NotFound { message: "there is no deployment #9".to_owned() })
    );
    let pause_call =
        client.call(|mut api| async move { api.pause(PauseRequest { deployment: 9, seen: None }).await });
    assert_eq!(
        pause_call.await,
        Err(ClientError::NotFound { message: "there is no deployment #9".to_owned() })
    );

    let request = RollbackRequest {
        project: "shop".to_owned(),
        environment: "production".to_owned(),
        ..Default::default()
    };
    let rollback_call = client.send(&request, Api::rollback);
    assert!(matches!(rollback_call.await, Err(ClientError::NotFound { .. })));
}

#[tokio::test]
async fn rejects_huge_name_before_proposing() {
    let cluster = Cluster::start(1).await;
    let initial_index = cluster.log.state().index;
    let huge_name = "x".repeat(1_000_000);
    let response = cluster
        .client()
        .call(|mut api| {
            let request = temps_wire::proto::CreateProjectRequest { name: huge_name.clone() };
            async move { api.create_project(request).await }
        })
        .await;
    assert!(matches!(response, Err(ClientError::Invalid { .. })), "{response:?}");
    assert_eq!(cluster.log.state().index, initial_index);
}

async fn create_token(cluster: &Cluster, key: &str, name: &str) -> Result<ApiToken, ClientError> {
    let request = CreateTokenRequest {
        name: name.to_owned(),
        role: "deployer".to_owned(),
        ..CreateTokenRequest::default()
    };
    let client = cluster.client();
    let response = client.call_with_key(key, |mut api| {
        let request = request.clone();
        async move { api.create_token(request).await }
    });
    Ok(response.await?.token.parse().unwrap())
}

#[tokio::test]
async fn created_token_works_and_creation_is_idempotent() {
    let cluster = Cluster::start(2).await;
    let token = create_token(&cluster, "k1", "ci").await.unwrap();
    assert_eq!(create_token(&cluster, "k1", "ci").await.unwrap(), token);
    let identity = cluster
        .client_with_token(&token)
        .call(|mut api| async move { api.who_am_i(WhoAmIRequest {}).await })
        .await
        .unwrap();
    assert_eq!(
        (identity.name.as_str(), identity.role.as_str(), identity.node.as_str()),
        ("ci", "deployer", "node-1")
    );
    assert!(matches!(create_token(&cluster, "k2", "ci").await, Err(ClientError::Conflict { .. })));
}

#[tokio::test]
async fn join_token_is_tied_to_cluster_and_has_limits() {
    let cluster = Cluster::start(1).await;
    let create_join_token = async |ttl_ms: u64, uses: u32| {
        let request = CreateJoinTokenRequest { ttl_ms, uses };
        cluster.client().call(|mut api| async move { api.create_join_token(request).await }).await
    };
    let token: JoinToken = create_join_token(0, 0).await.unwrap().token.parse().unwrap();
    assert_eq!(token.fingerprint(), cluster.admin_token.fingerprint());
    let state = cluster.log.state();
    let stored_token = state.join_tokens.values().find(|t| t.hash == token.hash()).unwrap();
    assert_eq!(stored_token.uses, 1);
    assert!(matches!(create_join_token(u64::MAX, 1).await, Err(ClientError::Invalid { .. })));
    assert!(matches!(create_join_token(1_000, u32::MAX).await, Err(ClientError::Invalid { .. })));
    assert_eq!(cluster.nodes[0].identity.node, NodeId(1));
}

#[tokio::test]
async fn validates_source_before_proposing() {
    let cluster = Cluster::start(2).await.with_containers().await;
    let client = cluster.client();
    let initial_index = cluster.log.state().index;
    let id = format!("sha256:{}", digest("image"));
    let image_source = |reference: &str, node| Source::Image {
        reference: reference.to_owned(),
        id: id.clone(),
        node: NodeId(node),
    };
    let build_source = |dockerfile: &str| Source::Build {
        context: artifact("never sent"),
        dockerfile: dockerfile.to_owned(),
        timeout: 1,
        options: Default::default(),
    };
    for (source, expected) in [
        (image_source("app 1.2", 1), "not a valid image name"),
        (image_source("app:1.2", 9), "n9, which is not a node of this cluster"),
        (build_source("../Dockerfile"), "without `..`"),
    ] {
        match send_deploy(&client, deploy_request_for(&source)).await {
            Err(ClientError::Invalid { message }) => assert!(message.contains(expected), "{message:?}"),
            other => panic!("{other:?}"),
        }
    }
    match send_deploy(&client, deploy_request_for(&build_source("Dockerfile"))).await {
        Err(ClientError::NotFound { message }) => {
            assert!(message.contains("upload the bundle again"), "{message:?}")
        }
        other => panic!("{other:?}"),
    }
    assert_eq!(cluster.log.state().index, initial_index);
    assert_eq!(send_deploy(&client, deploy_request_for(&image_source("app:1.2", 2))).await, Ok(1));
    assert_eq!(deploy_build(&client, "source").await, 2);
}

//! Hand-crafted requests that refer to another project's bundle or image.

use std::time::Duration;

use temps_core::model::{NodeId, PreviewRules, Role, Source, Spec};
use temps_identity::token::ApiToken;
use temps_wire::client::{Client, ClientError};
use temps_wire::codec;
use temps_wire::proto::{DeployRequest, HasBundleRequest};

use super::cluster::{
    Cluster, artifact, deploy_request, deploy_request_for, digest, project_grant, put_bundle, send_deploy,
};
use crate::backends::ResolvedImage;

/// Returns one client per node, authenticated as a deployer of `shop`.
pub(super) async fn deployer_clients(cluster: &Cluster) -> Vec<Client> {
    let token = ApiToken::random(cluster.nodes[0].context.newest_ca().unwrap());
    cluster.register_token("ci", &token, project_grant("shop", Role::Deployer)).await;
    let client =
        |address: &String| Client::new(vec![address.clone()], &token).with_retry_timeout(Duration::ZERO);
    cluster.nodes.iter().map(|node| client(&node.address)).collect()
}

fn for_bank_project(request: DeployRequest) -> DeployRequest {
    DeployRequest { project: "bank".to_owned(), ..request }
}

fn is_not_found(result: Result<u64, ClientError>) -> bool {
    matches!(result, Err(ClientError::NotFound { .. }))
}

#[tokio::test]
async fn only_uploader_can_deploy_bundle() {
    let mut cluster = Cluster::start(3).await;
    put_bundle(&cluster.client(), &digest("private"), "private").await.unwrap();
    send_deploy(&cluster.client(), for_bank_project(deploy_request("private"))).await.unwrap();
    let shop_clients = deployer_clients(&cluster).await;
    let (context, dockerfile) = (artifact("private"), "Dockerfile".to_owned());
    let build_source = Source::Build { context, dockerfile, timeout: 1_000, options: Default::default() };
    // Knowing the digest is not enough; the caller must upload the content.
    put_bundle(&shop_clients[0], &digest("private"), "guessed").await.unwrap_err();
    for client in &shop_clients {
        assert!(is_not_found(send_deploy(client, deploy_request("private")).await));
        assert!(is_not_found(send_deploy(client, deploy_request_for(&build_source)).await));
        let response = client.call(|mut api| async move {
            api.has_bundle(HasBundleRequest { digest: digest("private") }).await
        });
        assert!(!response.await.unwrap().stored);
    }
    // An uploaded bundle can be deployed through any node, even after the node that received the upload is
    // lost.
    put_bundle(&shop_clients[0], &digest("private"), "private").await.unwrap();
    cluster.nodes[0].stop().await;
    send_deploy(&shop_clients[2], deploy_request("private")).await.unwrap();
}

#[tokio::test]
async fn untagged_image_is_private_to_its_project() {
    let cluster = Cluster::start(2).await.with_containers().await;
    let shop_clients = deployer_clients(&cluster).await;
    let id = format!("sha256:{}", "b".repeat(64));
    let set_image_has_name = |named| {
        *cluster.nodes[1].engine.result.lock() =
            Some(Ok(ResolvedImage { id: id.clone(), has_external_name: Some(named), warning: None }));
    };
    let request = deploy_request_for(&Source::Image {
        reference: "public:1".to_owned(),
        id: id.clone(),
        node: NodeId(2),
    });
    set_image_has_name(false);
    send_deploy(&cluster.client(), for_bank_project(request.clone())).await.unwrap();
    for client in &shop_clients {
        assert!(is_not_found(send_deploy(client, request.clone()).await));
    }
    set_image_has_name(true);
    send_deploy(&shop_clients[0], request.clone()).await.unwrap();

    // The project now has a release that uses the image, but the project's previews still may not use the
    // image.
    set_image_has_name(false);
    send_deploy(&shop_clients[0], DeployRequest { environment: "staging".to_owned(), ..request.clone() })
        .await
        .unwrap();
    let spec = Spec { preview: Some(PreviewRules::default()), ..codec::decode(&request.spec).unwrap() };
    let preview_request =
        DeployRequest { environment: "branch".to_owned(), spec: codec::encode(&spec).into(), ..request };
    assert!(is_not_found(send_deploy(&shop_clients[0], preview_request).await));
}

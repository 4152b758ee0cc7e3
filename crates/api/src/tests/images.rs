use temps_core::command::Command;
use temps_core::model::NodeId;
use temps_wire::client::ClientError;
use temps_wire::proto::{ResolveImageRequest, ResolveImageResponse};

use super::cluster::Cluster;
use crate::backends::FindImageError;

const IMAGE_ID: &str = "sha256:6e7bb8b1b5c8a3f6c37b3b6f8f34d6e3a0d9b7b2b0d1c2e3f4a5b6c7d8e9f0a1";

async fn resolve_image(cluster: &Cluster, reference: &str) -> Result<ResolveImageResponse, ClientError> {
    let client = cluster.client_for_node(0);
    let reference = reference.to_owned();
    let response = client.call(|mut api| {
        let request = ResolveImageRequest { reference: reference.clone() };
        async move { api.resolve_image(request).await }
    });
    response.await
}

fn pull_flags_by_node(cluster: &Cluster) -> Vec<Vec<bool>> {
    let flags_of_node =
        |node: &super::cluster::TestNode| node.engine.lookups.lock().iter().map(|(_, pull)| *pull).collect();
    cluster.nodes.iter().map(flags_of_node).collect()
}

#[tokio::test]
async fn pulls_image_on_local_node_first() {
    let cluster = Cluster::start(2).await.with_containers().await;
    cluster.nodes[0].engine.set_image(IMAGE_ID, "the registry did not answer; the local image is used");
    let response = resolve_image(&cluster, "app:1.2").await.unwrap();
    assert_eq!((response.id.as_str(), response.node, response.node_name.as_str()), (IMAGE_ID, 1, "node-1"));
    assert_eq!(response.warning, "the registry did not answer; the local image is used");
    assert_eq!(cluster.nodes[0].engine.lookups.lock()[..], [("app:1.2".to_owned(), true)]);
    assert_eq!(pull_flags_by_node(&cluster)[1], [false; 0]);
}

#[tokio::test]
async fn only_a_node_with_the_image_pulls_once_registry_has_responded() {
    let cluster = Cluster::start(3).await.with_containers().await;
    cluster.nodes[0].engine.set_error(FindImageError::NotFound("no such image".to_owned()));
    cluster.nodes[1].engine.set_error(FindImageError::Unavailable("the engine does not answer".to_owned()));
    cluster.nodes[2].engine.set_image(IMAGE_ID, "");
    let response = resolve_image(&cluster, "app:1.2").await.unwrap();
    assert_eq!((response.node, response.node_name.as_str(), response.warning.as_str()), (3, "node-3", ""));
    assert_eq!(pull_flags_by_node(&cluster), [vec![true], vec![false], vec![false, true]]);
}

#[tokio::test]
async fn skips_node_without_container_runtime() {
    let cluster = Cluster::start(2).await.with_containers().await;
    cluster.nodes[1].engine.set_image(IMAGE_ID, "");
    assert_eq!(resolve_image(&cluster, "app").await.unwrap().node, 2);
    assert_eq!(pull_flags_by_node(&cluster), [[true], [true]]);
}

#[tokio::test]
async fn unknown_image_error_lists_each_node() {
    let mut cluster = Cluster::start(3).await.with_containers().await;
    cluster.nodes[0].engine.set_error(FindImageError::NotFound("no such image: app:1.2".to_owned()));
    cluster.nodes[1].engine.set_error(FindImageError::NotFound("nor here".to_owned()));
    cluster.nodes[2].stop().await;
    let Err(ClientError::NotFound { message }) = resolve_image(&cluster, "app:1.2").await else { panic!() };
    for expected in
        ["node-1: no such image: app:1.2", "node-2: nor here", "node-3: ", "push the image to its registry"]
    {
        assert!(message.contains(expected), "{message:?} should say {expected:?}");
    }
}

#[tokio::test]
async fn reports_when_no_node_runs_containers() {
    let cluster = Cluster::start(2).await;
    let Err(ClientError::NotFound { message }) = resolve_image(&cluster, "app").await else { panic!() };
    assert!(message.contains("no live node runs containers"), "{message}");
    let cluster = cluster.with_containers().await;
    cluster.write(Command::Liveness { lost: vec![NodeId(2)], returned: Vec::new() }).await;
    assert!(matches!(resolve_image(&cluster, "app").await, Err(ClientError::NotFound { .. })));
    assert_eq!(pull_flags_by_node(&cluster)[1], [false; 0], "a lost node is not queried");
}

#[tokio::test]
async fn rejects_invalid_reference_before_querying_engine() {
    let cluster = Cluster::start(1).await.with_containers().await;
    for name in ["", "a b", "x\n", &"x".repeat(513)] {
        let response = resolve_image(&cluster, name).await;
        assert!(matches!(&response, Err(ClientError::Invalid { .. })), "{name:?}: {response:?}");
    }
    assert_eq!(pull_flags_by_node(&cluster)[0], [false; 0]);
}

use temps_core::command::{Action, Command, Observation};
use temps_core::model::{Artifact, ArtifactKind, DeploymentId, NodeId};
use temps_wire::client::ClientError;
use temps_wire::proto::{BuildLogRequest, LogLine};
use tokio::time::timeout;
use tonic::Streaming;

use super::cluster::{Cluster, deploy, deploy_build, digest};
use super::timers::HANG_TIMEOUT;

/// Creates a deployment and assigns its build to `node`.
async fn start_build(cluster: &Cluster, node: u64) -> DeploymentId {
    // Use a different source for each node, because an unchanged one would not be built again.
    let source = format!("source {node}").leak();
    let id = DeploymentId(deploy_build(&cluster.client_for_node(0), source).await);
    let build = Action::Build { deployment: id, node: NodeId(node) };
    cluster.apply_plan(vec![Action::Begin { deployment: id }, build]).await;
    id
}

async fn finish_build(cluster: &Cluster, deployment: DeploymentId, node: u64) {
    let kind =
        ArtifactKind::Image { id: format!("sha256:{}", digest("image")), total_bytes: 5, architecture: None };
    let image = Artifact { digest: digest("manifest"), bytes: 8, kind };
    cluster.report(node, Observation::Built { deployment, image }).await;
}

async fn open_log(
    cluster: &Cluster,
    id: DeploymentId,
    follow: bool,
    tail: u32,
) -> Result<Streaming<LogLine>, String> {
    let request = BuildLogRequest { deployment: id.0, follow, tail };
    let client = cluster.client_for_node(0);
    let response = client.call(|mut api| async move { api.build_log(request).await });
    match response.await {
        Err(ClientError::NotFound { message: error }) => Err(error),
        other => Ok(other.unwrap()),
    }
}

async fn next_line(lines: &mut Streaming<LogLine>) -> Option<String> {
    let line = timeout(HANG_TIMEOUT, lines.message()).await.unwrap().unwrap()?;
    assert_eq!(line.instance, "");
    Some(format!("{} {}", line.node, String::from_utf8_lossy(&line.text)))
}

async fn remaining_lines(mut lines: Streaming<LogLine>) -> Vec<String> {
    let mut texts = Vec::new();
    while let Some(line) = next_line(&mut lines).await {
        texts.push(line);
    }
    texts
}

#[tokio::test]
async fn reads_log_from_builder_node() {
    let cluster = Cluster::start(2).await.with_containers().await;
    for node in [1, 2] {
        let id = start_build(&cluster, node).await;
        let build_logs = &cluster.nodes[node as usize - 1].build_logs;
        build_logs.write(id.0, 10, "Step 1/2");
        build_logs.write(id.0, 20, "Step 2/2");
        let name = format!("node-{node}");
        let expected = [format!("{name} Step 1/2"), format!("{name} Step 2/2")];
        assert_eq!(remaining_lines(open_log(&cluster, id, false, 0).await.unwrap()).await, expected);
        assert_eq!(remaining_lines(open_log(&cluster, id, false, 1).await.unwrap()).await, expected[1..]);
        // Following the log of a finished build returns the stored log and closes the stream.
        finish_build(&cluster, id, node).await;
        assert_eq!(remaining_lines(open_log(&cluster, id, true, 0).await.unwrap()).await, expected);
        cluster.write(Command::Cancel { deployment: id, basis: None }).await;
        cluster
            .apply_plan(vec![Action::End { deployment: id, phase: temps_core::model::Phase::Cancelled }])
            .await;
    }
}

#[tokio::test]
async fn followed_log_streams_from_build_start_to_end() {
    let cluster = Cluster::start(2).await.with_containers().await;
    let id = DeploymentId(deploy_build(&cluster.client_for_node(0), "source").await);
    let error = open_log(&cluster, id, false, 0).await.unwrap_err();
    assert!(error.contains("has not begun yet"), "{error}");
    let mut lines = open_log(&cluster, id, true, 0).await.unwrap();
    let build = Action::Build { deployment: id, node: NodeId(2) };
    cluster.apply_plan(vec![Action::Begin { deployment: id }, build]).await;
    let error = open_log(&cluster, id, false, 0).await.unwrap_err();
    assert!(error.contains("the build on node-2 has not begun yet"), "{error}");
    cluster.nodes[1].build_logs.write(id.0, 10, "Step 1/2");
    assert_eq!(next_line(&mut lines).await.as_deref(), Some("node-2 Step 1/2"));
    cluster.nodes[1].build_logs.write(id.0, 10, "Step 2/2");
    cluster.nodes[1].build_logs.finish(id.0);
    finish_build(&cluster, id, 2).await;
    assert_eq!(next_line(&mut lines).await.as_deref(), Some("node-2 Step 2/2"));
    assert_eq!(next_line(&mut lines).await, None);
}

#[tokio::test]
async fn follows_next_builder_when_node_is_lost() {
    let mut cluster = Cluster::start(3).await.with_containers().await;
    let id = start_build(&cluster, 2).await;
    cluster.nodes[1].build_logs.write(id.0, 10, "old");
    cluster.nodes[1].build_logs.write(id.0, 11, "begun");
    let mut lines = open_log(&cluster, id, true, 1).await.unwrap();
    assert_eq!(next_line(&mut lines).await.as_deref(), Some("node-2 begun"));
    cluster.nodes[1].stop().await;
    cluster.write(Command::Liveness { lost: vec![NodeId(2)], returned: Vec::new() }).await;
    cluster.nodes[0].build_logs.write(id.0, 5, "restarted");
    cluster.apply_plan(vec![Action::Build { deployment: id, node: NodeId(1) }]).await;
    assert_eq!(next_line(&mut lines).await.as_deref(), Some("node-1 restarted"));
    cluster.nodes[0].build_logs.write(id.0, 6, "done");
    cluster.nodes[0].build_logs.finish(id.0);
    finish_build(&cluster, id, 1).await;
    assert_eq!(remaining_lines(lines).await, ["node-1 done"]);
}

#[tokio::test]
async fn distinguishes_unreachable_log_from_missing_log() {
    let mut cluster = Cluster::start(2).await.with_containers().await;
    let error = open_log(&cluster, DeploymentId(9), false, 0).await.unwrap_err();
    assert_eq!(error, "there is no deployment #9");
    let id = start_build(&cluster, 2).await;
    finish_build(&cluster, id, 2).await;
    let error = open_log(&cluster, id, true, 0).await.unwrap_err();
    assert_eq!(error, "build node node-2 no longer has the build log");
    cluster.nodes[1].stop().await;
    let error = open_log(&cluster, id, false, 0).await.unwrap_err();
    assert!(
        error.contains("node node-2 has the build log") && error.contains("is not responding"),
        "{error}"
    );
    cluster.write(Command::Liveness { lost: vec![NodeId(2)], returned: Vec::new() }).await;
    let error = open_log(&cluster, id, false, 0).await.unwrap_err();
    assert!(error.contains("node node-2 has the build log") && error.contains("is lost"), "{error}");
}

#[tokio::test]
async fn bundle_deployment_has_no_build_log() {
    let cluster = Cluster::start(1).await;
    let id = DeploymentId(deploy(&cluster.client_for_node(0), "v1").await);
    for follow in [false, true] {
        let error = open_log(&cluster, id, follow, 0).await.unwrap_err();
        assert_eq!(error, "deployment #1 runs an uploaded bundle; nothing was built");
    }
}

//! Tests for asset archives and the deployment error counters, over gRPC, HTTP and the dashboard.

use temps_core::command::{Action, ArchiveResult, Observation};
use temps_core::model::{
    DeploymentId, EnvironmentId, InstanceId, NodeId, ObservedState, Phase, ReleaseCounts, ReleaseId,
    StoredArchive, Traffic, TrafficStats,
};
use temps_core::routing::table::EdgeReport;
use temps_wire::client::ClientError;
use temps_wire::proto::{ListAssetsRequest, ListAssetsResponse, PurgeAssetsRequest, PurgeAssetsResponse};

use super::super::cluster::{Cluster, artifact, deploy, digest};
use super::super::http::{TestRequest, send};
use super::Browser;
use super::text::assert_contains;

/// Deploys release `number` with an archive of three assets and one serving instance on node 1.
async fn deploy_release(cluster: &Cluster, number: u64, content: &'static str) {
    let deployment = DeploymentId(deploy(&cluster.client(), content).await);
    let instance = InstanceId(number);
    cluster.apply_plan(vec![Action::Begin { deployment }]).await;
    let start_action = Action::Start {
        environment: EnvironmentId(1),
        deployment: Some(deployment),
        release: ReleaseId(number),
        process: "web".to_owned(),
        slot: 0,
        node: NodeId(1),
        reason: None,
    };
    cluster.apply_plan(vec![start_action]).await;
    let ready_observation = Observation::Instance {
        instance,
        observed: ObservedState::Ready,
        endpoint: None,
        attempts: 1,
        last_check: None,
        log_tail: Vec::new(),
        exit: None,
    };
    cluster.report(1, ready_observation).await;
    cluster.apply_plan(vec![Action::Admit { instance }]).await;
    let archive = format!("assets of {content}");
    let stored_archive = Some(StoredArchive { artifact: artifact(&archive), files: 3 });
    cluster.report(1, Observation::Artifact { digest: digest(&archive), stored: true }).await;
    cluster
        .report(
            1,
            Observation::Archived {
                instance,
                result: ArchiveResult { stored: stored_archive, ..ArchiveResult::default() },
            },
        )
        .await;
    cluster.apply_plan(vec![Action::End { deployment, phase: Phase::Succeeded }]).await;
}

async fn cluster_with_two_releases() -> Cluster {
    let cluster = Cluster::start(2).await;
    deploy_release(&cluster, 1, "v1").await;
    deploy_release(&cluster, 2, "v2").await;
    cluster
}

async fn list_assets(cluster: &Cluster) -> ListAssetsResponse {
    let request = || ListAssetsRequest { project: "shop".to_owned(), environment: "production".to_owned() };
    cluster.client().call(|mut api| async move { api.list_assets(request()).await }).await.unwrap()
}

async fn purge_assets(
    cluster: &Cluster,
    release: Option<u64>,
    all: bool,
) -> Result<PurgeAssetsResponse, ClientError> {
    let request = || PurgeAssetsRequest {
        project: "shop".to_owned(),
        environment: "production".to_owned(),
        release,
        all,
    };
    cluster.client().call(|mut api| async move { api.purge_assets(request()).await }).await
}

#[tokio::test]
async fn archives_are_listed_and_purged() {
    let cluster = cluster_with_two_releases().await;
    let assets = list_assets(&cluster).await;
    assert_eq!((assets.nodes_up, assets.needs_upgrade), (2, false));
    let rows: Vec<_> =
        assets.archives.iter().map(|a| (a.release, &*a.state, a.files, a.in_use, a.nodes)).collect();
    assert_eq!(rows, [(2, "stored", 3, true, 1), (1, "stored", 3, false, 1)]);
    let expected_expiry_ms = temps_ledger::wall_clock() + 7 * 86_400_000;
    assert!(assets.archives[1].expires_ms.unwrap().abs_diff(expected_expiry_ms) < 60_000, "{assets:?}");

    for (release, all) in [(None, false), (Some(1), true), (Some(9), false)] {
        assert!(purge_assets(&cluster, release, all).await.is_err(), "{release:?} {all}");
    }
    let purge_response = purge_assets(&cluster, Some(2), false).await.unwrap();
    assert_eq!(
        purge_response,
        PurgeAssetsResponse { no_change: false, remaining: vec![1], serving: vec![2] }
    );
    assert!(purge_assets(&cluster, Some(2), false).await.unwrap().no_change);

    let (token, path) =
        (cluster.admin_token.reveal(), "/api/v1/projects/shop/environments/production/assets/purge");
    let (body, headers) = (Some(r#"{"all": true}"#.into()), &[("content-type", "application/json")]);
    let response =
        send(&cluster, TestRequest { token: Some(&token), method: "POST", path, body, headers }).await;
    assert_eq!(response.status, 200, "{}", response.text);
    assert!(list_assets(&cluster).await.archives.iter().all(|archive| archive.state == "purged"));
}

#[tokio::test]
async fn the_environment_page_lists_and_purges_archives() {
    let cluster = cluster_with_two_releases().await;
    let user = Browser::sign_in(&cluster).await;
    let page = user.get("/projects/shop/production").await.text;
    assert_contains(
        &page,
        &["Archived assets", "in use", "1 of 2", "Purge the archived assets of r1", "Purge all"],
    );
    let purge = user.submit("/projects/shop/production", "PurgeArchive", &[("release", "1")]).await;
    let page = purge.asked("assets of r1").done("Other archives (r2) may hold the same files").page;
    assert!(!page.contains("Purge the archived assets of r1"), "{page}");
    let states: Vec<_> =
        list_assets(&cluster).await.archives.into_iter().map(|archive| archive.state).collect();
    assert_eq!(states, ["stored", "purged"]);
}

#[tokio::test]
async fn exports_receipt_counters_to_prometheus() {
    let cluster = Cluster::start(1).await;
    deploy(&cluster.client(), "v1").await;
    let traffic = Traffic { assets_recovered: 1, assets_missed: 2, pages_missed: 3, ..Traffic::default() };
    let counts = ReleaseCounts { client_errors: 4, sockets_closed: 5, ..ReleaseCounts::default() };
    let traffic =
        [(EnvironmentId(1), TrafficStats { traffic, releases: [(ReleaseId(1), counts)].into() })].into();
    cluster.nodes[0].edge_report.send_replace(EdgeReport { traffic, ..EdgeReport::default() });
    let token = cluster.admin_token.reveal();
    let request =
        TestRequest { token: Some(&token), method: "GET", path: "/metrics", body: None, headers: &[] };
    let text = send(&cluster, request).await.text;
    for (name, suffix) in [
        ("assets_recovered", "} 1"),
        ("assets_missed", "} 2"),
        ("pages_missed", "} 3"),
        ("client_errors", ",release=\"r1\"} 4"),
        ("websockets_closed", ",release=\"r1\"} 5"),
    ] {
        let line = format!("temps_{name}_total{{project=\"shop\",environment=\"production\"{suffix}\n");
        assert!(text.contains(&line), "{line} is not in\n{text}");
    }
}

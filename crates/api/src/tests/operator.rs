//! Tests that an operator can run the cluster using only the dashboard.

use std::time::{Duration, Instant};

use futures_util::stream::StreamExt;
use temps_core::command::Action;
use temps_core::model::{Cause, DeploymentId, InstanceId, NodeId, Phase};
use temps_wire::proto::CreateTokenRequest;

use super::cluster::{Cluster, deploy};
use super::dashboard::Browser;
use super::logs;
use crate::auth::authenticate::Credentials;
use crate::result::ApiStream;

const ENVIRONMENT_PATH: &str = "/projects/shop/production";

#[tokio::test]
async fn failed_deployment_page_shows_cause_and_next_commands() {
    let cluster = Cluster::start(1).await;
    let number = deploy(&cluster.client(), "v1").await;
    logs::start_instance(&cluster, 0, 1).await;
    let cause = Cause::Unhealthy {
        instance: InstanceId(1),
        node: NodeId(1),
        failures: 3,
        last_check: "answered 503".to_owned(),
        log_tail: vec!["no <database>".to_owned()],
    };
    let deployment = DeploymentId(number);
    cluster.apply_plan(vec![Action::Revert { deployment, cause }]).await;
    cluster.apply_plan(vec![Action::End { deployment, phase: Phase::Failed }]).await;
    let browser = Browser::sign_in(&cluster).await;
    let page = browser.get(&format!("/deployments/{number}")).await.text;
    for expected in [
        "Deployment #1 of shop (production) failed; there was no release to roll back to.",
        "health check of i1 on node-1 failed 3 times; last result: answered 503",
        "i1 (web, r1) on node-1",
        "no release is serving",
        "Last log lines of the failed instance:",
        "no &#60;database&#62;",
        "the log has expired; the lines above were stored at the failure",
        "<code>temps deployments timeline 1</code>",
        "<code>temps logs --deployment 1</code>",
    ] {
        assert!(page.contains(expected), "{expected}: {page}");
    }

    let log = &cluster.nodes[0].logs;
    log.write_to("check", 1, 10, "temps: health check GET http://shop.test/<a> answered 503:");
    log.write_to("check", 1, 10, "  no <table>");
    log.write(1, 20, "last <words>");
    let page = browser.get(&format!("/deployments/{number}")).await.text;
    for expected in [
        "Health check: GET http://shop.test/&#60;a&#62; answered 503:",
        "no &#60;table&#62;",
        "last &#60;words&#62;",
    ] {
        assert!(page.contains(expected), "{expected}: {page}");
    }
}

#[tokio::test]
async fn instance_page_explains_instance() {
    let cluster = Cluster::start(1).await;
    deploy(&cluster.client(), "v1").await;
    logs::start_instance(&cluster, 0, 1).await;
    let browser = Browser::sign_in(&cluster).await;
    assert!(browser.get(ENVIRONMENT_PATH).await.text.contains("href=\"/instances/1\""));
    let page = browser.get("/instances/1").await;
    assert!(page.status == 200 && page.text.contains("starting"), "{}", page.text);
    assert_eq!(browser.get("/instances/9").await.status, 404);
}

#[tokio::test]
async fn isolated_leader_serves_pages_promptly_and_avoids_404() {
    load_page_from_isolated_leader().await;
}

#[tokio::test]
#[ignore = "timed"]
async fn isolated_leader_serves_pages_promptly_and_avoids_404_timed() {
    let elapsed = load_page_from_isolated_leader().await;
    assert!(elapsed < Duration::from_millis(3_900), "took {elapsed:?}");
}

async fn load_page_from_isolated_leader() -> Duration {
    let cluster = Cluster::start(1).await;
    deploy(&cluster.client(), "v1").await;
    let browser = Browser::sign_in(&cluster).await;
    cluster.nodes[0].ledger.isolate();
    let start = Instant::now();
    let page = browser.get(ENVIRONMENT_PATH).await;
    assert!(page.status == 200 && page.text.contains("No quorum"), "{}", page.text);
    let elapsed = start.elapsed();
    // The page waits for only one two-second quorum check, regardless of how many reads it makes.
    assert_eq!(cluster.nodes[0].ledger.hung_barriers(), 1);
    let missing_page = browser.get("/deployments/99").await;
    assert!(missing_page.status == 503 && missing_page.text.contains("no quorum"), "{}", missing_page.text);
    elapsed
}

#[tokio::test]
async fn busy_stream_closes_when_token_expires() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let create_call = client.call(|mut api| async move {
        let (name, role, ttl_ms) = ("brief".to_owned(), "viewer".to_owned(), 3_600_000);
        api.create_token(CreateTokenRequest { name, role, ttl_ms, ..CreateTokenRequest::default() }).await
    });
    let new_token = create_call.await.unwrap();
    let mut request = tonic::Request::new(());
    request.metadata_mut().insert("authorization", format!("Bearer {}", new_token.token).parse().unwrap());
    let context = &cluster.nodes[0].context;
    let caller = context
        .authenticate(Credentials::from_request(&request).unwrap(), temps_core::model::Role::Viewer)
        .await
        .unwrap();
    tokio::time::pause();
    let ticks = endless_ticks(Duration::from_millis(20));
    let mut stream = context.stream_while_authorized(&caller, ticks);
    stream.next().await.unwrap().unwrap();
    cluster.nodes[0].ledger.advance_clock(3_600_000);
    let start = tokio::time::Instant::now();
    let error = loop {
        match stream.next().await.expect("the stream ends with an error status") {
            Ok(()) => assert!(start.elapsed() < Duration::from_secs(10), "the stream outlived its token"),
            Err(status) => break status,
        }
    };
    assert_eq!(error.code(), tonic::Code::Unauthenticated, "{error}");
    assert!(stream.next().await.is_none());
}

/// Returns a stream that yields an item every `period`, forever.
fn endless_ticks(period: Duration) -> ApiStream<()> {
    let interval = tokio::time::interval(period);
    futures_util::stream::unfold(interval, |mut interval| async move {
        interval.tick().await;
        Some((Ok(()), interval))
    })
    .boxed()
}

//! Tests of request queueing while no instance is ready.

use std::time::Duration;

use temps_core::model::EnvironmentId;
use temps_core::routing::table::{Route, Table};
use temps_edge::Limits;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::support::{
    App, Authority, Client, Edge, EdgeBuilder, HOST, HOUR, TIMEOUT, choice, get, patient_limits, table,
    target, wait_until, with_timeout,
};

/// Maximum number of queued requests per environment and worker.
const MAX_QUEUED: usize = 512;

async fn edge_with_wait_timeout(
    workers: usize,
    node: u64,
    authority: &Authority,
    wait_timeout: Duration,
) -> Edge {
    let limits = Limits { wait_timeout, ..patient_limits() };
    EdgeBuilder { workers, limits, ..EdgeBuilder::node(node) }.start(authority).await
}

#[tokio::test(flavor = "multi_thread")]
async fn queues_request_until_instance_is_ready() {
    let edge = edge_with_wait_timeout(1, 1, &Authority::new(), HOUR).await;
    let (dead_app, ready_app) = (App::start("gone").await, App::start("next").await);
    dead_app.stop_listening().await;
    // At first there is no instance. Later there is one, but it refuses connections.
    edge.apply_table(1, table(vec![], vec![], &[])).await;
    let (mut get_client, mut post_client) =
        (Client::connect(edge.http).await, Client::connect(edge.http).await);
    get_client.send(format!("GET / HTTP/1.1\r\nHost: {HOST}\r\n\r\n")).await;
    post_client.send(format!("POST / HTTP/1.1\r\nHost: {HOST}\r\nContent-Length: 5\r\n\r\nhello")).await;
    edge.apply_table(2, table(vec![choice(1, 1, 1)], vec![target(1, 1, &dead_app)], &[])).await;
    wait_until("both requests wait after a refusal", || {
        edge.traffic().accepted == 2 && edge.release_counts(1).refused > 0
    })
    .await;
    edge.apply_table(3, table(vec![choice(2, 1, 1)], vec![target(2, 2, &ready_app)], &[])).await;
    let (get_response, post_response) = (get_client.read_response().await, post_client.read_response().await);
    assert_eq!((get_response.status, get_response.text().as_str()), (200, "next"));
    assert_eq!((post_response.status, post_response.text().as_str()), (200, "5"));
    assert_eq!(ready_app.request_count(), 2, "each request should be sent once");
    assert_eq!(edge.traffic().shed, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn forwarded_request_waits_on_entry_node() {
    let authority = Authority::new();
    let ingress = edge_with_wait_timeout(1, 1, &authority, HOUR).await;
    let app_edge = EdgeBuilder::node(2).start(&authority).await;
    let app = App::start("far").await;
    app_edge.apply_table(1, table(vec![], vec![], &[&ingress])).await;
    // This routing table points to node 2, although node 2 has no instance yet.
    ingress.apply_table(1, table(vec![choice(1, 2, 1)], vec![], &[&app_edge])).await;
    let mut client = Client::connect(ingress.http).await;
    client.send(format!("POST / HTTP/1.1\r\nHost: {HOST}\r\nContent-Length: 5\r\n\r\nhello")).await;
    wait_until("the request waits", || ingress.traffic().accepted == 1).await;
    app_edge.apply_table(2, table(vec![choice(1, 2, 1)], vec![target(1, 1, &app)], &[&ingress])).await;
    let response = client.read_response().await;
    assert_eq!((response.status, response.text().as_str()), (200, "5"));
    assert_eq!(app.request_count(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn queued_request_times_out() {
    check_wait_timeout(TIMEOUT).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "timed"]
async fn queued_request_times_out_timed() {
    check_wait_timeout(Duration::from_millis(5_700)).await;
}

async fn check_wait_timeout(time_limit: Duration) {
    let timeout = Duration::from_millis(700);
    let edge = edge_with_wait_timeout(1, 1, &Authority::new(), timeout).await;
    edge.apply_table(1, table(vec![], vec![], &[])).await;
    let start = Instant::now();
    let response = get(edge.http, HOST, "/").await;
    assert_eq!((response.status, response.header("retry-after")), (503, Some("1")));
    let elapsed = start.elapsed();
    assert!(elapsed >= timeout && elapsed < time_limit, "{elapsed:?}");
    wait_until("the shed request is counted", || edge.traffic().shed == 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sheds_requests_when_queue_is_full() {
    let edge = edge_with_wait_timeout(1, 1, &Authority::new(), HOUR).await;
    let app = App::start("a").await;
    edge.apply_table(1, table(vec![], vec![], &[])).await;
    let address = edge.http;
    let request = || async move { get(address, HOST, "/").await.status };
    let mut requests = JoinSet::new();
    let handles: Vec<_> = (0..=MAX_QUEUED).map(|_| requests.spawn(request())).collect();
    let first_status =
        with_timeout("waiting for one request to be shed", requests.join_next()).await.unwrap().unwrap();
    assert_eq!((first_status, requests.len()), (503, MAX_QUEUED));
    // A client that disconnects frees its queue slot once the edge notices.
    handles.iter().find(|handle| !handle.is_finished()).unwrap().abort();
    wait_until("the edge notices", || edge.traffic().cancelled == 1).await;
    requests.spawn(request());
    wait_until("the late request arrives", || edge.traffic().accepted == MAX_QUEUED as u64 + 2).await;
    edge.apply_table(2, table(vec![choice(1, 1, 1)], vec![target(1, 1, &app)], &[])).await;
    let mut success_count = 0;
    while let Some(result) = with_timeout("waiting for a response", requests.join_next()).await {
        success_count += usize::from(result.is_ok_and(|status| status == 200));
    }
    assert_eq!(success_count, MAX_QUEUED);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_environment_has_its_own_queue() {
    let edge = edge_with_wait_timeout(1, 1, &Authority::new(), HOUR).await;
    let app = App::start("a").await;
    let with_two_environments = |other_table: Table| {
        let mut merged_table = table(vec![], vec![], &[]);
        let other_routes = other_table.routes.iter();
        merged_table.routes.extend(other_routes.map(|route| {
            let hosts = vec!["other.test".to_owned()];
            Route { environment: EnvironmentId(2), hosts, ..route.clone() }
        }));
        merged_table
    };
    edge.apply_table(1, with_two_environments(table(vec![], vec![], &[]))).await;
    let address = edge.http;
    let mut requests = JoinSet::new();
    (0..=MAX_QUEUED).for_each(|_| drop(requests.spawn(async move { get(address, HOST, "/").await.status })));
    assert_eq!(
        with_timeout("waiting for one request to be shed", requests.join_next()).await.unwrap().unwrap(),
        503
    );
    let mut other_client = Client::connect(address).await;
    other_client.send("GET / HTTP/1.1\r\nHost: other.test\r\n\r\n").await;
    edge.apply_table(2, with_two_environments(table(vec![choice(1, 1, 1)], vec![target(1, 1, &app)], &[])))
        .await;
    assert_eq!(other_client.read_response().await.text(), "a");
    assert_eq!(
        (requests.len(), requests.try_join_next().is_none()),
        (MAX_QUEUED, true),
        "the other requests should still be queued"
    );
}

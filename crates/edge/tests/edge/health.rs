//! Tests of the edge's health endpoint for external load balancers.

use temps_core::routing::table::Table;

use crate::support::frames::{FrameClient, GO_AWAY};
use crate::support::{
    App, Authority, Client, Edge, EdgeBuilder, HOST, TIMEOUT, choice, get, table, target, wait_until,
    with_timeout,
};

const HEALTH_PATH: &str = "/.well-known/temps/health";

#[tokio::test(flavor = "multi_thread")]
async fn health_endpoint_reports_whether_node_is_serving() {
    let edge = Edge::start_single().await;
    assert_eq!(get(edge.http, "10.0.0.1", HEALTH_PATH).await.status, 503, "the edge has no table yet");
    let app = App::start("app").await;
    edge.apply_table(1, table(vec![choice(1, 1, 1)], vec![target(1, 1, &app)], &[])).await;
    for host in ["10.0.0.1", "10.0.0.1:80", "[fd00::1]:80", "localhost", "unknown.test"] {
        let response = get(edge.http, host, HEALTH_PATH).await;
        assert_eq!((response.status, response.header("cache-control")), (200, Some("no-store")), "{host}");
    }
    let mut http10_client = Client::connect(edge.http).await;
    http10_client.send(format!("GET {HEALTH_PATH} HTTP/1.0\r\n\r\n")).await;
    assert_eq!(
        http10_client.read_response().await.status,
        200,
        "a health check should not need a Host header"
    );
    assert_eq!(get(edge.http, "10.0.0.1", "/").await.status, 404);
    assert_eq!(app.request_count(), 0);
    assert_eq!(
        get(edge.http, HOST, HEALTH_PATH).await.text(),
        "app",
        "on an application's host, every path goes to the application"
    );
    wait_until("one request is counted", || edge.traffic().requests == 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn health_check_fails_while_edge_is_stopping() {
    let mut edge = EdgeBuilder::node(1).start(&Authority::new()).await;
    let app = App::start("app").await;
    edge.apply_table(1, table(vec![choice(1, 1, 1)], vec![target(1, 1, &app)], &[])).await;
    let mut busy_client = Client::connect(edge.http).await;
    busy_client.send(format!("GET /hold HTTP/1.1\r\nHost: {HOST}\r\n\r\n")).await;
    wait_until("the request is in flight", || edge.in_flight(1) == 1).await;
    let mut balancer = Client::connect(edge.http).await;
    assert_eq!(balancer.get("10.0.0.1", HEALTH_PATH).await.status, 200);
    let link = edge.link.take().unwrap();
    let stop_task = tokio::spawn(link.stop(TIMEOUT));
    let response = loop {
        let response = balancer.get("10.0.0.1", HEALTH_PATH).await;
        if response.status != 200 {
            break response;
        }
    };
    assert_eq!((response.status, response.header("connection")), (503, Some("close")));
    app.release();
    assert_eq!(busy_client.read_response().await.text(), "app", "the in-flight request should finish");
    stop_task.await.unwrap();
    edge.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn drained_node_asks_clients_to_reconnect_but_keeps_idle_connections() {
    let (edge, app) = (Edge::start_single().await, App::start("app").await);
    let serving_table = table(vec![choice(1, 1, 1)], vec![target(1, 1, &app)], &[]);
    edge.apply_table(1, Table { out_of_service: true, ..serving_table }).await;
    let mut client = Client::connect(edge.http).await;
    assert_eq!(client.get(HOST, "/").await.header("connection"), None, "a young connection can be reused");
    let mut http2_client = FrameClient::connect(edge.http).await;
    assert!(http2_client.next_of_kind(GO_AWAY).await.is_some());
    // The workers sweep their connections independently.
    let last_response = with_timeout("waiting for the last response", async {
        loop {
            let response = client.get(HOST, "/").await;
            if response.header("connection") == Some("close") {
                break response;
            }
        }
    });
    assert_eq!(last_response.await.text(), "app");
}

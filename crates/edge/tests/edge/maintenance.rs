//! Tests of maintenance mode.

use temps_core::model::Maintenance;
use temps_core::routing::table::Table;
use tokio::io::AsyncWriteExt;

use crate::support::{
    App, Authority, Client, EdgeBuilder, HOST, choice, get, patient_limits, route_mut, table, target,
    wait_until, with_timeout,
};

fn with_maintenance(mut table: Table, message: Option<&str>) -> Table {
    let message = message.map(str::to_owned);
    route_mut(&mut table).maintenance = Some(Maintenance { message, retry_after: 120 });
    table
}

#[tokio::test(flavor = "multi_thread")]
async fn serves_maintenance_page_and_finishes_in_flight_requests() {
    let authority = Authority::new();
    let (app_edge, ingress) =
        (EdgeBuilder::node(1).start(&authority).await, EdgeBuilder::node(2).start(&authority).await);
    let app = App::start("app").await;
    let app_edge_table = || table(vec![choice(1, 1, 1)], vec![target(1, 1, &app)], &[&ingress]);
    let ingress_table = || table(vec![choice(1, 1, 1)], vec![], &[&app_edge]);
    app_edge.apply_table(1, app_edge_table()).await;
    ingress.apply_table(1, ingress_table()).await;

    let mut clients = Vec::new();
    for edge in [&app_edge, &ingress] {
        let (mut tunnel, mut slow_client) =
            (Client::connect(edge.http).await, Client::connect(edge.http).await);
        tunnel
            .send(format!(
                "GET / HTTP/1.1\r\nHost: {HOST}\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n"
            ))
            .await;
        assert_eq!(tunnel.read_head().await.unwrap().status, 101);
        tunnel.read_until(b"hello app\n").await.unwrap();
        slow_client.send(format!("GET /hold HTTP/1.1\r\nHost: {HOST}\r\n\r\n")).await;
        clients.push((tunnel, slow_client));
    }
    wait_until("all requests arrive", || app.request_count() == 4).await;
    app_edge.apply_table(2, with_maintenance(app_edge_table(), Some("Back at <noon>"))).await;
    ingress.apply_table(2, with_maintenance(ingress_table(), None)).await;

    let response = get(app_edge.http, HOST, "/").await;
    assert_eq!((response.status, response.header("retry-after")), (503, Some("120")));
    assert_eq!(response.header("cache-control"), Some("no-store"));
    assert_eq!(response.text(), "Down for maintenance. Back at <noon>\n");
    let mut client = Client::connect(app_edge.http).await;
    for (accept, content_type, text) in [
        ("text/html,*/*", "text/html; charset=utf-8", "<p>Back at &lt;noon&gt;</p>"),
        ("application/json", "application/json", r#""message":"Back at <noon>""#),
    ] {
        client.send(format!("GET / HTTP/1.1\r\nHost: {HOST}\r\nAccept: {accept}\r\n\r\n")).await;
        let response = client.read_response().await;
        assert_eq!((response.status, response.header("content-type")), (503, Some(content_type)));
        assert!(response.text().contains(text), "{}", response.text());
    }
    let response = Client::connect(ingress.http).await.post(HOST, "/", "x").await;
    assert_eq!(response.status, 503);
    assert!(response.text().starts_with("Down for maintenance. Please"), "{}", response.text());
    assert_eq!(app.request_count(), 4, "no new request should reach the application");
    let challenge_path = "/.well-known/acme-challenge/abc";
    assert_eq!(
        get(ingress.http, HOST, challenge_path).await.text(),
        "app",
        "ACME challenges should bypass maintenance"
    );

    app.release();
    for (tunnel, slow_client) in &mut clients {
        tunnel.stream.write_all(b"ping").await.unwrap();
        with_timeout("the echo", tunnel.read_until(b"ping")).await.unwrap();
        assert_eq!(slow_client.read_response().await.text(), "app");
    }
    // Expect two slow requests, two tunnels and one ACME challenge. Maintenance responses are not counted.
    wait_until("all requests are counted", || app_edge.traffic().requests + ingress.traffic().requests == 5)
        .await;
    assert_eq!(app_edge.traffic().failed() + app_edge.traffic().app_errors + app_edge.traffic().shed, 0);
    assert_eq!(ingress.traffic().failed() + ingress.traffic().app_errors + ingress.traffic().shed, 0);
    assert_eq!(app_edge.release_counts(1).failed(), 0);

    app_edge.apply_table(3, app_edge_table()).await;
    assert_eq!(
        client.get(HOST, "/").await.text(),
        "app",
        "the connection should work again after maintenance"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn queued_request_gets_maintenance_page() {
    let edge =
        EdgeBuilder { limits: patient_limits(), ..EdgeBuilder::node(1) }.start(&Authority::new()).await;
    edge.apply_table(1, table(vec![], vec![], &[])).await;
    let mut client = Client::connect(edge.http).await;
    client.send(format!("GET / HTTP/1.1\r\nHost: {HOST}\r\n\r\n")).await;
    edge.apply_table(2, with_maintenance(table(vec![], vec![], &[]), None)).await;
    assert!(client.read_response().await.text().starts_with("Down for maintenance"));
}

//! Tests of which failures count against a release, and which ones clients see.

use crate::support::{
    App, Authority, Client, Edge, EdgeBuilder, HOST, choice, get, table, target, wait_until,
};

/// Starts an application that closes the connection halfway through the response body.
async fn truncating_app() -> App {
    App::with_script("breaking", |mut conn| async move {
        if conn.read_head().await.is_some() {
            conn.send("HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nhalf").await;
        }
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn counts_refused_connection_even_if_retry_succeeds() {
    let edge = Edge::start_single().await;
    let (dead_app, healthy_app) = (App::start("gone").await, App::start("good").await);
    dead_app.stop_listening().await;
    let mut dead_target = target(1, 1, &dead_app);
    dead_target.release = temps_core::model::ReleaseId(2);
    let backends = vec![choice(1, 1, 1), choice(2, 1, 1)];
    edge.apply_table(1, table(backends, vec![dead_target, target(2, 1, &healthy_app)], &[])).await;
    for _ in 0..10 {
        assert_eq!(get(edge.http, HOST, "/").await.status, 200);
    }
    wait_until("the requests are counted", || edge.release_counts(1).requests == 10).await;
    let counts = edge.release_counts(2);
    assert!(counts.refused > 0 && counts.refused == counts.requests, "{counts:?}");
    assert_eq!(
        edge.release_counts(1).failed() + edge.traffic().failed(),
        0,
        "no client should see a failure"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn counts_truncated_response_as_one_failure() {
    let edge = Edge::start_single().await;
    let app = truncating_app().await;
    edge.apply_table(1, table(vec![choice(1, 1, 1)], vec![target(1, 1, &app)], &[])).await;
    let mut client = Client::connect(edge.http).await;
    client.send(format!("GET / HTTP/1.1\r\nHost: {HOST}\r\n\r\n")).await;
    client.read_to_end().await;
    wait_until("the reset is counted", || edge.release_counts(1).reset == 1 && edge.traffic().reset == 1)
        .await;
    assert_eq!((edge.release_counts(1).requests, edge.release_counts(1).errors), (1, 0));
    assert_eq!(edge.traffic().platform_failures(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn failures_of_stopping_instance_do_not_count_against_release() {
    let authority = Authority::new();
    let (ingress, app_edge) =
        (EdgeBuilder::node(1).start(&authority).await, EdgeBuilder::node(2).start(&authority).await);
    let app = App::with_script("stopped", |mut conn| async move {
        conn.read_head().await;
        conn.send("HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nhalf").await;
        conn.wait_for_release().await;
    })
    .await;
    let ingress_table = |weight| table(vec![choice(1, 2, weight)], vec![], &[&app_edge]);
    let app_edge_table = |draining| {
        let mut local_target = target(1, 1, &app);
        local_target.draining = draining;
        table(vec![choice(1, 2, u32::from(!draining))], vec![local_target], &[&ingress])
    };
    ingress.apply_table(1, ingress_table(1)).await;
    app_edge.apply_table(1, app_edge_table(false)).await;
    let mut clients = [Client::connect(ingress.http).await, Client::connect(app_edge.http).await];
    for client in &mut clients {
        client.send(format!("GET / HTTP/1.1\r\nHost: {HOST}\r\n\r\n")).await;
        assert_eq!(client.read_head().await.unwrap().status, 200);
    }
    app_edge.apply_table(2, app_edge_table(true)).await;
    app_edge.apply_table(3, table(vec![], vec![], &[&ingress])).await;
    app.release();
    wait_until("both failures are counted", || {
        ingress.traffic().failed() == 1 && app_edge.traffic().failed() == 1
    })
    .await;
    assert_eq!((ingress.traffic().cut, app_edge.traffic().cut), (1, 1), "{:?}", ingress.traffic());
    assert_eq!(app_edge.release_counts(1).failed(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn client_abort_counts_as_neither_request_nor_failure() {
    let edge = Edge::start_single().await;
    let app = App::start("app").await;
    edge.apply_table(1, table(vec![choice(1, 1, 1)], vec![target(1, 1, &app)], &[])).await;
    let mut client = Client::connect(edge.http).await;
    client.send(format!("GET /hold HTTP/1.1\r\nHost: {HOST}\r\n\r\n")).await;
    wait_until("the request is in flight", || edge.in_flight(1) == 1).await;
    drop(client);
    wait_until("the abort is counted", || edge.release_counts(1).aborted == 1).await;
    let counts = edge.release_counts(1);
    assert_eq!((counts.requests, counts.failed(), counts.latency.count()), (0, 0, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn counts_lack_of_instances_as_platform_failure() {
    let edge = Edge::start_single().await;
    edge.apply_table(1, table(vec![], vec![], &[])).await;
    assert_eq!(get(edge.http, HOST, "/").await.status, 503);
    wait_until("the shed request is counted", || edge.traffic().shed == 1).await;
    let app = App::start("gone").await;
    app.stop_listening().await;
    edge.apply_table(2, table(vec![choice(1, 1, 1)], vec![target(1, 1, &app)], &[])).await;
    assert_eq!(get(edge.http, HOST, "/").await.status, 503);
    wait_until("the refused connection is counted", || edge.traffic().refused == 1).await;
    assert_eq!(edge.traffic().platform_failures(), 2);
}

/// Starts an application that responds to the first request on each connection and resets the connection on
/// the second.
async fn resetting_app() -> App {
    App::with_script("resetting", |mut conn| async move {
        if conn.read_head().await.is_some() {
            conn.respond("200 OK", "fine").await;
            if conn.fill_buffer().await.is_some() {
                conn.reset();
            }
        }
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn retried_failures_count_against_release() {
    let authority = Authority::new();
    let (ingress, app_edge) =
        (EdgeBuilder::node(1).start(&authority).await, EdgeBuilder::node(2).start(&authority).await);
    let app = resetting_app().await;
    ingress.apply_table(1, table(vec![choice(1, 2, 1)], vec![], &[&app_edge])).await;
    app_edge.apply_table(1, table(vec![choice(1, 2, 1)], vec![target(1, 1, &app)], &[&ingress])).await;
    for edge in [&app_edge, &ingress] {
        let resets_before = app_edge.release_counts(1).reset;
        let mut client = Client::connect(edge.http).await;
        for _ in 0..100 {
            assert_eq!(client.get(HOST, "/").await.status, 200);
        }
        // Every request except the first is sent on a reused connection, which the application resets.
        wait_until("the resets are counted", || app_edge.release_counts(1).reset > resets_before + 80).await;
        wait_until("all requests are counted", || edge.traffic().requests == 100).await;
        assert_eq!(edge.traffic().failed(), 0, "no client should see a failure");
    }
    wait_until("each reset also counts as a request", || {
        app_edge.release_counts(1).requests == 200 + app_edge.release_counts(1).reset
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn closing_an_idle_connection_is_not_a_failure() {
    let edge = Edge::start_single().await;
    let app = resetting_app().await;
    edge.apply_table(1, table(vec![choice(1, 1, 1)], vec![target(1, 1, &app)], &[])).await;
    let mut client = Client::connect(edge.http).await;
    for _ in 0..3 {
        assert_eq!(client.get(HOST, "/").await.status, 200);
        // Wait until the idle upstream connection is too old to be reused for non-retryable requests.
        tokio::time::sleep(std::time::Duration::from_millis(1_500)).await;
    }
    assert_eq!(app.connection_count(), 3);
    wait_until("all requests are counted", || edge.release_counts(1).requests == 3).await;
    assert_eq!(edge.release_counts(1).failed(), 0);
}

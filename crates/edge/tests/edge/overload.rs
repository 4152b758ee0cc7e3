//! The concurrency limit, the response timeout and buffered uploads.

use std::time::Duration;

use temps_core::model::RequestLimits;
use temps_core::routing::table::Target;

use crate::support::{App, Client, Edge, HOST, HOUR, choice, get, route_mut, table, target, wait_until};

fn one_at_a_time(app: &App, queue_timeout: Duration) -> Target {
    let queue_timeout = queue_timeout.as_millis().try_into().unwrap();
    let limits = RequestLimits {
        concurrency: Some(1),
        queue_timeout: Some(queue_timeout),
        ..RequestLimits::default()
    };
    Target { limits, ..target(1, 1, app) }
}

async fn begin(edge: &Edge, path: &str) -> Client {
    let mut client = Client::connect(edge.http).await;
    client.send(format!("GET {path} HTTP/1.1\r\nHost: {HOST}\r\n\r\n")).await;
    client
}

#[tokio::test(flavor = "multi_thread")]
async fn queue_keeps_the_order_and_drops_departed_clients() {
    let app = App::start("app").await;
    let edges = Edge::start_pair(one_at_a_time(&app, HOUR)).await;
    let mut clients = Vec::new();
    for (n, path) in ["/hold", "/a", "/b", "/left", "/left"].into_iter().enumerate() {
        clients.push(begin(&edges[n % 2], path).await);
        wait_until("the request has arrived", || edges[0].in_flight(1) == n as u64 + 1).await;
    }
    clients.truncate(3);
    wait_until("two have left the queue", || edges[0].in_flight(1) == 3).await;
    assert_eq!(app.request_count(), 1);
    clients.remove(0);
    for client in &mut clients {
        assert_eq!(client.read_response().await.status, 200);
    }
    assert_eq!(app.requests().iter().map(|head| &head.path).collect::<Vec<_>>(), ["/hold", "/a", "/b"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn request_that_waits_too_long_gets_503_and_never_runs() {
    let app = App::start("app").await;
    let edges = Edge::start_pair(one_at_a_time(&app, Duration::from_millis(200))).await;
    let _report = begin(&edges[0], "/hold").await;
    wait_until("the instance is busy", || app.request_count() == 1).await;
    for edge in &edges {
        let mut client = Client::connect(edge.http).await;
        for response in [client.post(HOST, "/", "order").await, client.get(HOST, "/").await] {
            assert_eq!((response.status, response.header("retry-after")), (503, Some("1")));
        }
        wait_until("both are counted", || edge.traffic().overloaded == 2).await;
        assert_eq!(edge.traffic().errors(), 2);
    }
    assert_eq!((app.request_count(), edges[0].release_counts(1).failed()), (1, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn response_keeps_its_slot_while_the_instance_works_but_not_for_a_client_that_stops_reading() {
    let app = App::with_script("files", |mut conn| async move {
        while let Some(head) = conn.read_head().await {
            if head.path == "/" {
                conn.respond("200 OK", "page").await;
                continue;
            }
            conn.send("HTTP/1.1 200 OK\r\nContent-Length: 1000000000\r\n\r\n").await;
            let chunk = "x".repeat(64 * 1024);
            while head.path == "/large" && conn.send(&chunk).await.is_some() {}
        }
    });
    let app = app.await;
    let cases = [("/large", HOUR, 200), ("/working", Duration::from_secs(4), 503)];
    let cases = [0, 1].into_iter().flat_map(|entry| cases.map(|case| (entry, case)));
    futures_util::future::join_all(cases.map(async |(entry, (path, queue_timeout, status))| {
        let edges = Edge::start_pair(one_at_a_time(&app, queue_timeout)).await;
        let mut client = begin(&edges[entry], path).await;
        client.read_head().await.unwrap();
        assert_eq!(get(edges[entry].http, HOST, "/").await.status, status, "beside {path}");
        drop(client);
        wait_until("the client has left", || edges[0].in_flight(1) == 0).await;
        assert_eq!(get(edges[entry].http, HOST, "/").await.status, 200, "after {path}");
    }))
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "timed"]
async fn response_timeout_gives_504_but_spares_a_slow_upload_timed() {
    let app = App::start("app").await;
    let limits = RequestLimits { response_timeout: Some(1_000), ..RequestLimits::default() };
    let edges = Edge::start_pair(Target { limits, ..target(1, 1, &app) }).await;
    let mut uploader = Client::connect(edges[1].http).await;
    uploader.send(format!("POST / HTTP/1.1\r\nHost: {HOST}\r\nContent-Length: 2\r\n\r\na")).await;
    for edge in &edges {
        assert_eq!(get(edge.http, HOST, "/hold").await.status, 504);
        wait_until("the timeout is counted", || edge.traffic().unanswered == 1).await;
    }
    uploader.send("b").await;
    assert_eq!(uploader.read_response().await.text(), "2");
    wait_until("the release has both timeouts", || edges[0].release_counts(1).unanswered == 2).await;
    assert_eq!(app.request_count(), 3, "no request is repeated");
}

#[tokio::test(flavor = "multi_thread")]
async fn buffered_upload_occupies_no_instance_and_arrives_whole() {
    let echo = App::with_script("echo", |mut conn| async move {
        while let Some(head) = conn.read_head().await {
            let body = conn.read_body(&head).await.unwrap();
            conn.respond("200 OK", &String::from_utf8(body).unwrap()).await;
        }
    });
    let (edge, app) = (Edge::start_single().await, echo.await);
    let mut routes = table(vec![choice(1, 1, 1)], vec![one_at_a_time(&app, HOUR)], &[]);
    route_mut(&mut routes).options.buffer_uploads = true;
    edge.apply_table(1, routes).await;
    let mut uploader = Client::connect(edge.http).await;
    for numbers in [3, 300_000] {
        let body: String = (0..numbers).map(|n| format!("{n},")).collect();
        let length = body.len();
        uploader
            .send(format!(
                "POST / HTTP/1.1\r\nHost: {HOST}\r\nExpect: 100-continue\r\nContent-Length: {length}\r\n\r\n"
            ))
            .await;
        assert_eq!(uploader.read_head().await.unwrap().status, 100);
        uploader.send(&body[..length - 1]).await;
        assert_eq!(get(edge.http, HOST, "/").await.status, 200);
        uploader.send(&body[length - 1..]).await;
        assert!(uploader.read_response().await.text() == body);
    }
    assert_eq!(
        app.requests().iter().map(|head| &head.method).collect::<Vec<_>>(),
        ["GET", "POST", "GET", "POST"]
    );
}

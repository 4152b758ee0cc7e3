//! HTTP/2 applications: connection pooling, and retries when a connection closes.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::support::frames::{
    DATA, END_HEADERS, END_STREAM, GO_AWAY, HEADERS, PREFACE, RESET, SETTINGS, encode_frame, take_frame,
};
use crate::support::http2::{http2_target, read_body_text, send_text, start_app};
use crate::support::{
    App, Authority, Client, Edge, EdgeBuilder, HOST, TIMEOUT, choice, get, table, target, wait_until,
    with_timeout,
};

/// Starts an HTTP/2 application that responds with the length of the request body, or with its own name if there is no
/// body. Requests for `/hold` subscribe to the returned flag, and wait until it is set.
async fn http2_app(name: &'static str, max_streams: u32) -> (App, watch::Sender<bool>) {
    let gate = watch::Sender::new(false);
    let app_gate = gate.clone();
    let app = start_app(name, max_streams, move |mut request, respond| {
        let gate = app_gate.clone();
        async move {
            let body = read_body_text(request.body_mut()).await;
            if request.uri().path() == "/hold" {
                gate.subscribe().wait_for(|is_open| *is_open).await.unwrap();
            }
            send_text(respond, &if body.is_empty() { name.to_owned() } else { body.len().to_string() });
        }
    })
    .await;
    (app, gate)
}

/// Starts an edge with one worker, so that the number of upstream connections is predictable.
async fn single_worker_edge(app: &App) -> Edge {
    let edge = EdgeBuilder { workers: 1, ..EdgeBuilder::node(1) }.start(&Authority::new()).await;
    edge.apply_table(1, table(vec![choice(1, 1, 1)], vec![http2_target(1, 1, app)], &[])).await;
    edge
}

#[tokio::test(flavor = "multi_thread")]
async fn many_requests_share_few_connections() {
    let (app, gate) = http2_app("two", 10).await;
    let edge = single_worker_edge(&app).await;
    let address = edge.http;
    let mut requests = JoinSet::new();
    for _ in 0..60 {
        requests.spawn(async move { get(address, HOST, "/hold").await.text() });
    }
    wait_until("all requests are in flight", || edge.in_flight(1) == 60 && gate.receiver_count() == 60).await;
    assert_eq!(app.connection_count(), 6, "each connection should be filled to the stream limit");
    gate.send_replace(true);
    while let Some(response) = with_timeout("waiting for a response", requests.join_next()).await {
        assert_eq!(response.unwrap(), "two");
    }
    let mut client = Client::connect(address).await;
    for _ in 0..20 {
        assert_eq!(client.get(HOST, "/").await.text(), "two");
    }
    assert_eq!(app.connection_count(), 6);
    assert_eq!(edge.traffic().failed(), 0);
    // Removing the instance from routing closes its connections.
    edge.apply_table(2, table(vec![], vec![], &[])).await;
    wait_until("the instance's connections are closed", || app.open_connections() == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn http1_clients_can_use_http2_application() {
    let authority = Authority::new();
    let (app_edge, ingress) =
        (EdgeBuilder::node(1).start(&authority).await, EdgeBuilder::node(2).start(&authority).await);
    let (app, _) = http2_app("two", 100).await;
    app_edge.apply_table(1, table(vec![choice(1, 1, 1)], vec![http2_target(1, 1, &app)], &[&ingress])).await;
    ingress.apply_table(1, table(vec![choice(1, 1, 1)], vec![], &[&app_edge])).await;
    for edge in [&app_edge, &ingress] {
        let mut client = Client::connect(edge.http).await;
        assert_eq!(client.get(HOST, "/").await.text(), "two");
        assert_eq!(client.post(HOST, "/", "hello").await.text(), "5");
        client
            .send(format!(
                "PUT / HTTP/1.1\r\nHost: {HOST}\r\nTransfer-Encoding: chunked\r\nExpect: 100-continue\r\n\r\n"
            ))
            .await;
        assert_eq!(client.read_head().await.unwrap().status, 100);
        client.send("3\r\nabc\r\n0\r\n\r\n").await;
        assert_eq!(client.read_response().await.text(), "3");
        let large_body = "x".repeat(2_000_000);
        assert_eq!(client.post(HOST, "/", &large_body).await.text(), "2000000");

        client
            .send(format!(
                "GET / HTTP/1.1\r\nHost: {HOST}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n"
            ))
            .await;
        let response = client.read_response().await;
        assert_eq!(response.status, 501);
        assert!(response.text().contains("HTTP/2"), "{}", response.text());
    }
    wait_until("nothing is in flight", || app_edge.in_flight(1) == 0).await;
    assert_eq!(
        app_edge.release_counts(1).failed(),
        0,
        "an unsupported upgrade is not a failure of the release"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn http1_only_application_gets_no_http2_request() {
    let app = App::start("one").await;
    let edge = single_worker_edge(&app).await;
    let response = Client::connect(edge.http).await.post(HOST, "/", "hello").await;
    assert_eq!(response.status, 503);
    assert!(response.text().contains("does not speak HTTP/2"), "{}", response.text());
    assert!(app.requests().iter().all(|head| head.method == "PRI"), "{:?}", app.requests());
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_stay_in_flight_until_they_finish() {
    let ((old_app, gate), (new_app, _)) = (http2_app("old", 100).await, http2_app("new", 100).await);
    let edge = single_worker_edge(&old_app).await;
    let address = edge.http;
    let mut requests = JoinSet::new();
    for _ in 0..5 {
        requests.spawn(async move { get(address, HOST, "/hold").await.text() });
    }
    wait_until("all requests are in flight", || edge.in_flight(1) == 5).await;
    let mut draining_target = http2_target(1, 1, &old_app);
    draining_target.draining = true;
    edge.apply_table(
        2,
        table(vec![choice(2, 1, 1)], vec![draining_target, http2_target(2, 2, &new_app)], &[]),
    )
    .await;
    assert_eq!(get(address, HOST, "/").await.text(), "new");
    assert_eq!(edge.in_flight(1), 5);
    gate.send_replace(true);
    while let Some(response) = with_timeout("waiting for a response", requests.join_next()).await {
        assert_eq!(response.unwrap(), "old");
    }
    wait_until("the old instance is drained", || edge.in_flight(1) == 0 && old_app.open_connections() == 0)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pending_stream_fails_over_when_instance_exits() {
    check_stream_failover(TIMEOUT).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "timed"]
async fn pending_stream_fails_over_when_instance_exits_timed() {
    check_stream_failover(Duration::from_secs(10)).await;
}

async fn check_stream_failover(time_limit: Duration) {
    let ((exiting_app, gate), (replacement, _)) =
        (http2_app("gone", 100).await, http2_app("next", 100).await);
    let edge = single_worker_edge(&exiting_app).await;
    let mut client = Client::connect(edge.http).await;
    client.send(format!("GET /hold HTTP/1.1\r\nHost: {HOST}\r\n\r\n")).await;
    wait_until("the request arrives", || gate.receiver_count() == 1).await;
    let start = Instant::now();
    edge.apply_table(2, table(vec![choice(2, 1, 1)], vec![http2_target(2, 2, &replacement)], &[])).await;
    wait_until("the old connection is closed", || exiting_app.open_connections() == 0).await;
    // The new instance is also slow to respond, so the retried request shows as in flight there.
    wait_until("the request moves to the new instance", || edge.in_flight(2) == 1 && edge.in_flight(1) == 0)
        .await;
    assert!(start.elapsed() < time_limit);
}

/// Starts a raw HTTP/2 application that calls `script` with the connection index and stream id of each
/// complete request. Returns the application and its counter of processed requests.
async fn scripted_app(
    script: impl Fn(usize, u32) -> ScriptedReply + Clone + Send + Sync + 'static,
) -> (App, Arc<AtomicUsize>) {
    let (connections, processed_count) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
    let counter = Arc::clone(&processed_count);
    let app = App::with_script("frames", move |mut conn| {
        let (script, counter) = (script.clone(), Arc::clone(&counter));
        let connection = connections.fetch_add(1, Ordering::SeqCst);
        async move {
            let stream = &mut conn.stream;
            let mut preface = [0; PREFACE.len()];
            stream.read_exact(&mut preface).await.unwrap();
            stream.write_all(&encode_frame(SETTINGS, 0, 0, &[])).await.unwrap();
            let (mut bytes, mut buf) = (Vec::new(), vec![0; 64 * 1024]);
            loop {
                let Ok(n @ 1..) = stream.read(&mut buf).await else { return };
                bytes.extend(&buf[..n]);
                while let Some(incoming_frame) = take_frame(&mut bytes) {
                    if incoming_frame.kind == SETTINGS && incoming_frame.flags == 0 {
                        stream.write_all(&encode_frame(SETTINGS, 1, 0, &[])).await.unwrap();
                    }
                    let is_complete = matches!(incoming_frame.kind, HEADERS | DATA)
                        && incoming_frame.flags & END_STREAM != 0;
                    if !is_complete {
                        continue;
                    }
                    let reaction = script(connection, incoming_frame.stream);
                    counter.fetch_add(usize::from(reaction.was_processed), Ordering::SeqCst);
                    stream.write_all(&reaction.reply).await.unwrap();
                    if reaction.close_connection {
                        return;
                    }
                }
            }
        }
    })
    .await;
    (app, processed_count)
}

/// How the scripted application reacts to a request.
struct ScriptedReply {
    was_processed: bool,
    reply: Vec<u8>,
    close_connection: bool,
}

impl ScriptedReply {
    fn success(stream: u32) -> Self {
        let mut reply = encode_frame(HEADERS, END_HEADERS, stream, b"\x88");
        reply.extend(encode_frame(DATA, END_STREAM, stream, b"done"));
        Self { was_processed: true, reply, close_connection: false }
    }
}

fn go_away_frame(last_stream_id: u32) -> Vec<u8> {
    encode_frame(GO_AWAY, 0, 0, &[last_stream_id.to_be_bytes(), [0; 4]].concat())
}

#[tokio::test(flavor = "multi_thread")]
async fn retries_unprocessed_request() {
    // The first connection processes one request and refuses the second, with GOAWAY or REFUSED_STREAM.
    let refusal_frames: [fn(u32) -> Vec<u8>; 2] =
        [|_| go_away_frame(1), |stream| encode_frame(RESET, 0, stream, &7_u32.to_be_bytes())];
    for refusal in refusal_frames {
        let (app, processed_count) = scripted_app(move |connection, stream| match (connection, stream) {
            (0, 3) => ScriptedReply { was_processed: false, reply: refusal(stream), close_connection: false },
            _ => ScriptedReply::success(stream),
        })
        .await;
        let edge = single_worker_edge(&app).await;
        let mut client = Client::connect(edge.http).await;
        for n in 1..=3 {
            let response = client.post(HOST, "/", "hello").await;
            assert_eq!((response.status, response.text().as_str()), (200, "done"), "POST {n}");
        }
        assert_eq!(processed_count.load(Ordering::SeqCst), 3, "each request should be processed once");
        assert_eq!(edge.traffic().failed(), 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn does_not_retry_post_that_may_have_been_processed() {
    // The application closes the connection. It first sends either a GOAWAY whose last stream id includes the
    // request, or nothing.
    let final_frames: [fn() -> Vec<u8>; 3] =
        [|| go_away_frame(3), || go_away_frame(i32::MAX as u32), Vec::new];
    for final_frame in final_frames {
        let (app, processed_count) = scripted_app(move |connection, stream| match (connection, stream) {
            (0, 3) => ScriptedReply { was_processed: true, reply: final_frame(), close_connection: true },
            _ => ScriptedReply::success(stream),
        })
        .await;
        let edge = single_worker_edge(&app).await;
        let mut client = Client::connect(edge.http).await;
        assert_eq!(client.post(HOST, "/", "hello").await.status, 200);
        assert_eq!(client.post(HOST, "/", "hello").await.status, 502);
        assert_eq!(processed_count.load(Ordering::SeqCst), 2);
        assert_eq!(
            client.get(HOST, "/").await.text(),
            "done",
            "the next request should use a new connection"
        );
    }
    // A GET may be sent twice.
    let (app, processed_count) = scripted_app(|connection, stream| match (connection, stream) {
        (0, 3) => ScriptedReply { was_processed: true, reply: Vec::new(), close_connection: true },
        _ => ScriptedReply::success(stream),
    })
    .await;
    let edge = single_worker_edge(&app).await;
    let mut client = Client::connect(edge.http).await;
    for _ in 0..2 {
        assert_eq!(client.get(HOST, "/").await.text(), "done");
    }
    assert_eq!(processed_count.load(Ordering::SeqCst), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn chooses_protocol_per_instance() {
    let ((h2_app, _), h1_app) = (http2_app("two", 100).await, App::start("one").await);
    let edge = Edge::start_single().await;
    let targets = vec![http2_target(1, 1, &h2_app), target(2, 1, &h1_app)];
    edge.apply_table(1, table(vec![choice(1, 1, 1)], targets, &[])).await;
    let mut bodies = Vec::new();
    for _ in 0..8 {
        bodies.push(get(edge.http, HOST, "/").await.text());
    }
    assert!(bodies.iter().any(|name| name == "one") && bodies.iter().any(|name| name == "two"), "{bodies:?}");
}

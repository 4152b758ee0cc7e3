//! End-to-end tests of gRPC over plaintext HTTP/2, through one or two edges.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use h2::server::SendResponse;
use h2::{Reason, RecvStream};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response};
use parking_lot::Mutex;
use temps_edge::Limits;

use crate::support::http2::{
    connect, connect_from, header_lines, http2_target, read_body_text, read_chunk, read_trailers, send_chunk,
    start_app,
};
use crate::support::{
    App, Authority, Edge, EdgeBuilder, choice, patient_limits, table, wait_until, with_timeout,
};

type Log = Arc<Mutex<Vec<String>>>;

/// Starts an application with unary, streaming and failing methods.
async fn grpc_app(log: &Log) -> App {
    let log = Arc::clone(log);
    start_app("grpc", 100, move |request: Request<RecvStream>, respond| {
        handle_call(request, respond, Arc::clone(&log))
    })
    .await
}

fn status_trailers(code: &'static str) -> HeaderMap {
    HeaderMap::from_iter([(HeaderName::from_static("grpc-status"), HeaderValue::from_static(code))])
}

async fn handle_call(request: Request<RecvStream>, mut respond: SendResponse<Bytes>, log: Log) {
    let response_builder = || Response::builder().header("content-type", "application/grpc");
    let (parts, mut request_body) = request.into_parts();
    log.lock().push(format!("{} {}", parts.method, parts.uri));
    log.lock().extend(header_lines(&parts.headers));
    match parts.uri.path() {
        "/unary" => {
            let message = read_body_text(&mut request_body).await;
            let request_trailers = read_trailers(&mut request_body).await;
            log.lock().extend(request_trailers);
            let mut body = respond.send_response(response_builder().body(()).unwrap(), false).unwrap();
            send_chunk(&mut body, &message);
            body.send_trailers(status_trailers("0")).unwrap();
        }
        "/refused" => {
            let response = response_builder().header("grpc-status", "7").body(()).unwrap();
            respond.send_response(response, true).unwrap();
        }
        "/raises" => {
            respond
                .send_response(response_builder().header("grpc-status", "2").body(()).unwrap(), true)
                .unwrap();
        }
        "/raises-later" => {
            let mut body = respond.send_response(response_builder().body(()).unwrap(), false).unwrap();
            body.send_trailers(status_trailers("14")).unwrap();
        }
        "/malformed" => {
            let mut trailers = status_trailers("13");
            trailers.insert("grpc-message", HeaderValue::from_static("Exception deserializing request!"));
            let mut body = respond.send_response(response_builder().body(()).unwrap(), false).unwrap();
            body.send_trailers(trailers).unwrap();
        }
        "/stream" => {
            let mut body = respond.send_response(response_builder().body(()).unwrap(), false).unwrap();
            for n in 0..3 {
                send_chunk(&mut body, &n.to_string());
                // Wait for the client to acknowledge each chunk. If the edge buffers the response, the test
                // hangs here.
                if n < 2 {
                    read_chunk(&mut request_body).await;
                }
            }
            body.send_trailers(status_trailers("0")).unwrap();
        }
        "/talk" => {
            // Send no response head until the client has sent a message.
            let first_message = read_chunk(&mut request_body).await.unwrap();
            let mut body = respond.send_response(response_builder().body(()).unwrap(), false).unwrap();
            send_chunk(&mut body, &first_message);
            while let Some(message) = read_chunk(&mut request_body).await {
                send_chunk(&mut body, &message);
            }
            body.send_trailers(status_trailers("0")).unwrap();
        }
        "/breaks" => {
            let mut body = respond.send_response(response_builder().body(()).unwrap(), false).unwrap();
            send_chunk(&mut body, "half");
            wait_until("the client has the data", || log.lock().last().unwrap() == "received").await;
            body.send_reset(Reason::INTERNAL_ERROR);
        }
        _ => {
            let mut body = respond.send_response(response_builder().body(()).unwrap(), false).unwrap();
            let reason = std::future::poll_fn(|cx| body.poll_reset(cx)).await;
            log.lock().push(format!("left: {}", reason.unwrap()));
        }
    }
}

async fn start_edge_pair(app: &App) -> [Edge; 2] {
    start_edge_pair_with(app, patient_limits()).await
}

async fn start_edge_pair_with(app: &App, limits: Limits) -> [Edge; 2] {
    let authority = Authority::new();
    let app_edge = EdgeBuilder { limits, ..EdgeBuilder::node(1) }.start(&authority).await;
    let ingress = EdgeBuilder { limits, ..EdgeBuilder::node(2) }.start(&authority).await;
    app_edge.apply_table(1, table(vec![choice(1, 1, 1)], vec![http2_target(1, 1, app)], &[&ingress])).await;
    ingress.apply_table(1, table(vec![choice(1, 1, 1)], vec![], &[&app_edge])).await;
    [app_edge, ingress]
}

fn grpc_request(path: &str) -> Request<()> {
    Request::post(format!("http://a.test{path}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(())
        .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn proxies_unary_and_streaming_calls() {
    let log = Log::default();
    let app = grpc_app(&log).await;
    let edges = start_edge_pair(&app).await;
    for edge in &edges {
        let mut client = connect(edge.http).await;
        log.lock().clear();
        let (response, mut body) = client.send_request(grpc_request("/unary"), false).unwrap();
        send_chunk(&mut body, "hello");
        body.send_trailers(HeaderMap::from_iter(
            [("x-sum", "7"), ("x-forwarded-for", "9.9.9.9")]
                .map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value))),
        ))
        .unwrap();
        let mut response = with_timeout("waiting for the response", response).await.unwrap();
        assert_eq!(response.headers()["content-type"], "application/grpc");
        assert_eq!(read_body_text(response.body_mut()).await, "hello");
        assert_eq!(read_trailers(response.body_mut()).await, ["grpc-status: 0"]);
        let mut log_lines = std::mem::take(&mut *log.lock());
        log_lines.retain(|line| !line.starts_with("x-request-id: "));
        log_lines[1..].sort();
        assert_eq!(
            log_lines,
            [
                "POST http://a.test/unary",
                "content-type: application/grpc",
                "te: trailers",
                "x-forwarded-for: 127.0.0.1",
                "x-forwarded-host: a.test",
                "x-forwarded-port: 80",
                "x-forwarded-proto: http",
                "x-real-ip: 127.0.0.1",
                "x-sum: 7",
            ]
        );

        // A trailers-only response, sent while the request stream is still open.
        let (response, _body) = client.send_request(grpc_request("/refused"), false).unwrap();
        let mut response = with_timeout("waiting for the response", response).await.unwrap();
        assert_eq!(response.headers()["grpc-status"], "7");
        assert_eq!(read_body_text(response.body_mut()).await, "");

        let (response, mut body) = client.send_request(grpc_request("/stream"), false).unwrap();
        let mut response = with_timeout("waiting for the response", response).await.unwrap();
        for n in 0..3 {
            assert_eq!(read_chunk(response.body_mut()).await.unwrap(), n.to_string());
            send_chunk(&mut body, "next");
        }
        assert_eq!(read_chunk(response.body_mut()).await, None);
        assert_eq!(read_trailers(response.body_mut()).await, ["grpc-status: 0"]);
    }
    wait_until("nothing is in flight", || edges[0].in_flight(1) == 0).await;
    assert_eq!(edges.iter().map(|edge| edge.traffic().failed()).sum::<u64>(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn bidirectional_stream_may_idle_past_body_timeout() {
    let app = grpc_app(&Log::default()).await;
    let limits = Limits { body_timeout: Duration::from_millis(500), ..patient_limits() };
    for edge in start_edge_pair_with(&app, limits).await {
        let mut client = connect(edge.http).await;
        let (response, mut body) = client.send_request(grpc_request("/talk"), false).unwrap();
        tokio::time::sleep(Duration::from_millis(1_200)).await;
        send_chunk(&mut body, "one");
        let mut response = with_timeout("waiting for the response", response).await.unwrap();
        assert_eq!(read_chunk(response.body_mut()).await.unwrap(), "one");
        tokio::time::sleep(Duration::from_millis(1_200)).await;
        send_chunk(&mut body, "two");
        assert_eq!(read_chunk(response.body_mut()).await.unwrap(), "two");
        body.send_data(Bytes::new(), true).unwrap();
        assert_eq!(read_chunk(response.body_mut()).await, None);
        assert_eq!(read_trailers(response.body_mut()).await, ["grpc-status: 0"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn propagates_stream_resets_in_both_directions() {
    let log = Log::default();
    let app = grpc_app(&log).await;
    let edges = start_edge_pair(&app).await;
    for (n, edge) in edges.iter().enumerate() {
        let mut client = connect(edge.http).await;
        let (response, _) = client.send_request(grpc_request("/breaks"), true).unwrap();
        let mut response = with_timeout("waiting for the response", response).await.unwrap();
        assert_eq!(read_chunk(response.body_mut()).await.unwrap(), "half");
        log.lock().push("received".to_owned());
        let result = with_timeout("waiting for the reset", response.body_mut().data()).await;
        assert!(result.unwrap().is_err(), "a truncated response should be an error");
        wait_until("the reset is counted", || edges[0].release_counts(1).reset == n as u64 + 1).await;

        let (response, mut body) = client.send_request(grpc_request("/wait"), false).unwrap();
        let response = with_timeout("waiting for the response", response).await.unwrap();
        wait_until("the call is in flight", || edges[0].in_flight(1) == 1).await;
        body.send_reset(Reason::CANCEL);
        drop(response);
        wait_until("the application sees the cancellation", || {
            log.lock().iter().filter(|line| line.starts_with("left")).count() == n + 1
        })
        .await;
        wait_until("nothing is in flight", || edges[0].in_flight(1) == 0).await;
        // The connection is still usable.
        let (response, _) = client.send_request(grpc_request("/refused"), true).unwrap();
        assert_eq!(
            with_timeout("waiting for the response", response).await.unwrap().headers()["grpc-status"],
            "7"
        );
    }
    assert_eq!(edges[0].release_counts(1).reset, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn server_errors_count_in_headers_and_in_trailers() {
    let app = grpc_app(&Log::default()).await;
    let edges = start_edge_pair(&app).await;
    for edge in &edges {
        for path in ["/unary", "/refused", "/raises", "/raises-later"] {
            let (response, _) = connect(edge.http).await.send_request(grpc_request(path), true).unwrap();
            read_body_text(response.await.unwrap().body_mut()).await;
        }
        wait_until("two of four calls have failed", || {
            (edge.traffic().requests, edge.traffic().errors()) == (4, 2)
        })
        .await;
    }
    wait_until("they count against the release", || edges[0].release_counts(1).errors == 4).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn malformed_calls_of_one_client_stop_counting_once_others_are_served() {
    let app = grpc_app(&Log::default()).await;
    let [edge, _] = start_edge_pair(&app).await;
    let calls = [
        &[(1, "/malformed"); 5][..],
        &[(2, "/unary"), (3, "/unary"), (4, "/unary")],
        &[(1, "/malformed"); 15],
    ];
    for (total, (client, path)) in (1..).zip(calls.concat()) {
        let (response, _) =
            connect_from(client, edge.http).await.send_request(grpc_request(path), true).unwrap();
        read_body_text(response.await.unwrap().body_mut()).await;
        wait_until("the call is counted", || edge.release_counts(1).requests == total).await;
    }
    wait_until("the receipt has all failures", || edge.traffic().errors() == 20).await;
    let counts = edge.release_counts(1);
    assert_eq!(counts.errors - counts.excused.errors, 5);
}

//! Truncated responses: the client receives everything that the application sent, and can tell that the
//! response is incomplete.

use std::sync::Arc;
use std::time::Duration;

use temps_core::routing::table::Protocol;
use tokio::sync::Notify;

use crate::streams::start_edge_pair;
use crate::support::{
    App, Authority, Client, Edge, EdgeBuilder, HOST, choice, http2, table, target, with_timeout,
};

/// Starts an application that sends a response head and part of the body in one write, then closes. The path
/// selects the framing.
async fn truncating_app() -> App {
    App::with_script("breaking", |mut conn| async move {
        let Some(head) = conn.read_head().await else { return };
        match head.path.as_str() {
            "/length" => conn.send("HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nhalf").await,
            "/chunks" => {
                conn.send("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nhalf\r\n").await
            }
            "/head" => conn.send("HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\n").await,
            _ => {
                let chunk = "x".repeat(LARGE_BODY_BYTES);
                conn.send(&format!("HTTP/1.1 200 OK\r\nContent-Length: 99999999\r\n\r\n{chunk}")).await
            }
        };
    })
    .await
}

const LARGE_BODY_BYTES: usize = 9_000_000;

/// Sends a GET over HTTP/2. Returns the status, the body, and whether the stream finished without an error.
async fn get_http2(edge: &Edge, path: &str, on_data: impl Fn()) -> (u16, String, bool) {
    let mut sender = http2::connect(edge.http).await;
    let request = http::Request::get(format!("http://{HOST}{path}")).body(()).unwrap();
    let (response, _) = sender.send_request(request, true).unwrap();
    let mut response = with_timeout("waiting for the response", response).await.unwrap();
    let mut text = String::new();
    loop {
        match with_timeout("reading a body chunk", response.body_mut().data()).await {
            Some(Ok(bytes)) => {
                text.push_str(std::str::from_utf8(&bytes).unwrap());
                on_data();
            }
            Some(Err(_)) => return (response.status().as_u16(), text, false),
            None => return (response.status().as_u16(), text, true),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn delivers_partial_response_through_any_node() {
    let app = truncating_app().await;
    for (name, edge) in ["the local node", "another node"].iter().zip(start_edge_pair(&app).await) {
        for round in 0..100 {
            for (path, suffix) in
                [("/length", "\r\n\r\nhalf"), ("/chunks", "\r\n4\r\nhalf\r\n"), ("/head", "\r\n\r\n")]
            {
                let mut client = Client::connect(edge.http).await;
                client.send(format!("GET {path} HTTP/1.1\r\nHost: {HOST}\r\n\r\n")).await;
                let text = String::from_utf8(client.read_to_end().await).unwrap();
                let is_expected = text.starts_with("HTTP/1.1 200 OK\r\n") && text.ends_with(suffix);
                assert!(is_expected, "{path}, round {round}, through {name}: {text:?}");
                let body = if path == "/head" { "" } else { "half" };
                let http2_response = get_http2(&edge, path, || ()).await;
                assert_eq!(
                    http2_response,
                    (200, body.to_owned(), false),
                    "{path}, round {round}, through {name}"
                );
            }
        }
        assert_eq!(edge.traffic().platform_failures(), 0, "through {name}");
    }
    assert_eq!(app.request_count(), 2 * 600, "no request should be retried");
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_reader_gets_all_bytes_of_truncated_response() {
    let app = truncating_app().await;
    for (name, edge) in ["the local node", "another node"].iter().zip(start_edge_pair(&app).await) {
        let mut client = Client::connect_with_buffer(edge.http, 64 * 1024).await;
        client.send(format!("GET / HTTP/1.1\r\nHost: {HOST}\r\n\r\n")).await;
        assert_eq!(client.read_head().await.unwrap().status, 200);
        let mut bytes_received = 0;
        while let Some(chunk) = with_timeout("reading a body chunk", client.read_bytes(50_000)).await {
            bytes_received += chunk.len();
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        assert_eq!(bytes_received, LARGE_BODY_BYTES, "through {name}");
    }
}

/// An HTTP/2 application truncates a response by resetting the stream, and keeps the connection open.
#[tokio::test(flavor = "multi_thread")]
async fn delivers_data_before_stream_reset() {
    let has_data = Arc::new(Notify::new());
    let app_has_data = Arc::clone(&has_data);
    let app = http2::start_app("resets", 100, move |_, mut respond| {
        let has_data = Arc::clone(&app_has_data);
        async move {
            let mut body = respond.send_response(http::Response::new(()), false).unwrap();
            http2::send_chunk(&mut body, "half");
            // Let the client receive the data first, because a reset would discard it.
            has_data.notified().await;
            body.send_reset(h2::Reason::INTERNAL_ERROR);
        }
    })
    .await;
    let authority = Authority::new();
    let (app_edge, ingress) =
        (EdgeBuilder::node(1).start(&authority).await, EdgeBuilder::node(2).start(&authority).await);
    let mut local_target = target(1, 1, &app);
    local_target.protocol = Protocol::Http2;
    app_edge.apply_table(1, table(vec![choice(1, 1, 1)], vec![local_target], &[&ingress])).await;
    ingress.apply_table(1, table(vec![choice(1, 1, 1)], vec![], &[&app_edge])).await;
    for edge in [&app_edge, &ingress] {
        for _ in 0..10 {
            assert_eq!(get_http2(edge, "/", || has_data.notify_one()).await, (200, "half".to_owned(), false));
        }
    }
}

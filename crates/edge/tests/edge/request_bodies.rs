//! Tests that an application never takes a missing or partial request body for the whole one.

use std::io::ErrorKind;

use bytes::Bytes;
use http::Request;
use tokio::io::AsyncReadExt;
use tokio::sync::mpsc;

use crate::streams::start_edge_pair_with;
use crate::support::{App, Client, Edge, HOST, http2, wait_until, with_timeout};

/// Starts an application that reads only `Content-Length` bytes, as Django does, and responds with that header
/// and those bytes.
async fn start_echo() -> (App, [Edge; 2]) {
    let app = App::with_script("echo", |mut conn| async move {
        while let Some(head) = conn.read_head().await {
            let length = head.header("content-length").unwrap_or_default();
            let body = conn.read_bytes(length.parse().unwrap_or(0)).await.unwrap();
            conn.respond("200 OK", &format!("{length}:{}", String::from_utf8(body).unwrap())).await;
        }
    })
    .await;
    let edges = start_edge_pair_with(&app, |route| route.options.add_content_length = true).await;
    (app, edges)
}

/// An empty body, one that stays in memory, and one that goes to disk.
fn bodies() -> [String; 3] {
    [0, 3, 300_000].map(|numbers| (0..numbers).map(|n| format!("{n},")).collect())
}

fn chunked_head(headers: &str) -> String {
    format!("POST / HTTP/1.1\r\nHost: {HOST}\r\nTransfer-Encoding: chunked\r\n{headers}\r\n")
}

fn chunk(data: &[u8]) -> Vec<u8> {
    [format!("{:x}\r\n", data.len()).as_bytes(), data, b"\r\n"].concat()
}

fn post() -> Request<()> {
    Request::post(format!("http://{HOST}/")).body(()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn chunked_body_arrives_with_its_length() {
    let (app, edges) = start_echo().await;
    for edge in &edges {
        let mut client = Client::connect(edge.http).await;
        for body in bodies() {
            client.send(chunked_head("Expect: 100-continue\r\nTrailer: X-Sum\r\n")).await;
            assert_eq!(client.read_head().await.unwrap().status, 100);
            for part in body.as_bytes().chunks(50_000) {
                client.send(chunk(part)).await;
            }
            client.send("0\r\nX-Sum: 1\r\n\r\n").await;
            assert!(client.read_response().await.text() == format!("{}:{body}", body.len()));
        }
    }
    for head in app.requests() {
        assert_eq!(["transfer-encoding", "expect"].map(|name| head.header(name)), [None, None]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn http2_body_without_a_length_arrives_with_one() {
    let (_app, edges) = start_echo().await;
    for edge in &edges {
        let mut client = http2::connect(edge.http).await;
        for body in bodies() {
            let (response, mut upload) = client.send_request(post(), false).unwrap();
            upload.send_data(Bytes::from(body.clone()), true).unwrap();
            let mut response = with_timeout("the response", response).await.unwrap().into_body();
            assert!(http2::read_body_text(&mut response).await == format!("{}:{body}", body.len()));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_body_keeps_the_length_that_the_client_sent() {
    let (app, edges) = start_echo().await;
    for edge in &edges {
        let mut client = Client::connect(edge.http).await;
        client.send(format!("POST / HTTP/1.1\r\nHost: {HOST}\r\n\r\n")).await;
        assert_eq!(client.read_response().await.text(), ":");
        assert_eq!(client.post(HOST, "/", "").await.text(), "0:");
        let mut request = post();
        request.headers_mut().insert("content-length", 0.into());
        let (response, mut upload) = http2::connect(edge.http).await.send_request(request, false).unwrap();
        upload.send_data(Bytes::new(), true).unwrap();
        let mut response = with_timeout("the response", response).await.unwrap().into_body();
        assert_eq!(http2::read_body_text(&mut response).await, "0:");
    }
    assert_eq!(app.request_count(), 6);
}

#[tokio::test(flavor = "multi_thread")]
async fn abandoned_body_without_a_length_reaches_no_application() {
    let (app, edges) = start_echo().await;
    for edge in &edges {
        let mut client = Client::connect(edge.http).await;
        client.send(format!("{}3\r\na=1\r\n", chunked_head(""))).await;
        drop(client);
        let mut client = http2::connect(edge.http).await;
        for reason in [h2::Reason::CANCEL, h2::Reason::NO_ERROR] {
            let (_response, mut upload) = client.send_request(post(), false).unwrap();
            http2::send_chunk(&mut upload, "a=1");
            // The response to a later request proves that the edge has the data.
            let later = Request::get("http://unknown.test/").body(()).unwrap();
            assert_eq!(client.send_request(later, true).unwrap().0.await.unwrap().status(), 404);
            upload.send_reset(reason);
        }
        wait_until("all three requests are cancelled", || edge.traffic().cancelled == 3).await;
    }
    assert_eq!(app.request_count(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn oversized_body_without_a_length_is_streamed_and_must_be_read() {
    let app = App::with_script("counter", |mut conn| async move {
        let head = conn.read_head().await.unwrap();
        if head.path == "/ignore" {
            conn.respond("200 OK", "0").await;
            return std::future::pending().await;
        }
        let length = conn.read_body(&head).await.unwrap().len();
        conn.respond("200 OK\r\nConnection: close", &length.to_string()).await;
    })
    .await;
    let mebibyte = chunk(&vec![b'x'; 1 << 20]);
    for edge in &start_edge_pair_with(&app, |route| route.options.add_content_length = true).await {
        for path in ["/read", "/ignore"] {
            let mut client = Client::connect(edge.http).await;
            client.send(chunked_head("").replacen('/', path, 1)).await;
            for _ in 0..260 {
                client.send(&mebibyte).await;
            }
            client.send("0\r\n\r\n").await;
            let response = client.read_response().await;
            match path {
                "/read" => assert_eq!(response.text(), (260 << 20).to_string()),
                _ => assert_eq!(response.status, 411),
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn body_without_a_length_stays_in_memory_if_the_disk_fails() {
    let (_app, [edge, _]) = start_echo().await;
    let moved = tempfile::tempdir().unwrap();
    std::fs::rename(edge.directory.path(), moved.path()).unwrap();
    let [_, _, body] = bodies();
    let mut client = Client::connect(edge.http).await;
    client.send([chunked_head("").as_bytes(), &chunk(body.as_bytes()), b"0\r\n\r\n"].concat()).await;
    assert!(client.read_response().await.text() == format!("{}:{body}", body.len()));
    std::fs::rename(moved.path(), edge.directory.path()).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn abandoned_streamed_body_resets_the_connection_to_the_application() {
    let (sender, mut endings) = mpsc::unbounded_channel();
    let app = App::with_script("reader", move |mut conn| {
        let sender = sender.clone();
        async move {
            conn.read_head().await;
            let ending = conn.stream.read_to_end(&mut Vec::new()).await;
            sender.send(ending.map_err(|error| error.kind())).unwrap();
        }
    })
    .await;
    for edge in start_edge_pair_with(&app, |_| {}).await {
        let count = app.request_count();
        let mut client = Client::connect(edge.http).await;
        client.send(format!("POST / HTTP/1.1\r\nHost: {HOST}\r\nContent-Length: 9\r\n\r\na=1")).await;
        wait_until("the application has the request", || app.request_count() > count).await;
        drop(client);
        assert_eq!(with_timeout("the reset", endings.recv()).await, Some(Err(ErrorKind::ConnectionReset)));
    }
}

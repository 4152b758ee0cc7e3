//! Tests of large responses whose clients pause.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use http::Request;
use temps_edge::Limits;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;

use crate::slow_clients::start_edge_pair;
use crate::support::{App, Client, Edge, HOST, http2, patient_limits, wait_until, with_timeout};

/// About 25 MB, which is more than the sockets on its way can hold.
static FILE: LazyLock<String> = LazyLock::new(|| (0..25_000).map(|n| format!("{n:01000}\n")).collect());

/// Starts an application that sends [`FILE`] with the framing that the path names, and then closes the connection.
/// The semaphore gets a permit for each response that was written completely.
async fn start_app() -> (App, Arc<Semaphore>) {
    let written = Arc::new(Semaphore::new(0));
    let counter = Arc::clone(&written);
    let app = App::with_script("file", move |mut conn| {
        let counter = Arc::clone(&counter);
        async move {
            let length = FILE.len();
            let chunked = format!("Transfer-Encoding: chunked\r\nTrailer: X-Sum\r\n\r\n{length:x}\r\n");
            let (start, end) = match conn.read_head().await.unwrap().path.as_str() {
                "/sized" => (format!("Content-Length: {length}\r\n\r\n"), ""),
                "/chunked" => (chunked, "\r\n0\r\nX-Sum: 1\r\n\r\n"),
                "/cut" => (chunked, "\r\n"),
                _ => ("\r\n".to_owned(), ""),
            };
            let response = format!("HTTP/1.1 200 OK\r\nConnection: close\r\n{start}{}{end}", *FILE);
            if conn.stream.write_all(response.as_bytes()).await.is_ok() {
                counter.add_permits(1);
            }
        }
    })
    .await;
    (app, written)
}

async fn request(edge: &Edge, path: &str) -> Client {
    let mut client = Client::connect(edge.http).await;
    client.send(format!("GET {path} HTTP/1.1\r\nHost: {HOST}\r\nTE: trailers\r\n\r\n")).await;
    client
}

#[tokio::test(flavor = "multi_thread")]
async fn application_finishes_its_response_while_the_client_pauses() {
    let (app, written) = start_app().await;
    let limits = Limits { read_ahead_delay: Duration::from_millis(20), ..patient_limits() };
    for edge in start_edge_pair(limits, &app).await {
        for path in ["/sized", "/chunked", "/until-close", "/cut"] {
            let mut client = request(&edge, path).await;
            with_timeout("the application finishes", written.acquire()).await.unwrap().forget();
            let response = client.try_read_response().await;
            assert_eq!(response.is_none(), path == "/cut", "{path}");
            if let Some(response) = response {
                assert!(response.text() == *FILE, "{path}");
                assert_eq!(response.trailers.len(), usize::from(path == "/chunked"), "{path}");
            }
        }
        let download = Request::get(format!("http://{HOST}/sized")).body(()).unwrap();
        let (response, _) = http2::connect(edge.http).await.send_request(download, true).unwrap();
        with_timeout("the application finishes", written.acquire()).await.unwrap().forget();
        assert!(http2::read_body_text(response.await.unwrap().body_mut()).await == *FILE);
    }
}

/// A rollout would otherwise wait for the client, and then count the request as aborted.
#[tokio::test(flavor = "multi_thread")]
async fn buffered_download_no_longer_occupies_its_instance() {
    let (app, written) = start_app().await;
    let limits = Limits { read_ahead_delay: Duration::from_millis(20), ..patient_limits() };
    let [edge, _] = start_edge_pair(limits, &app).await;
    for path in ["/sized", "/chunked"] {
        let mut client = request(&edge, path).await;
        with_timeout("the application finishes", written.acquire()).await.unwrap().forget();
        let is_counted = || edge.release_counts(1).requests == 1 + u64::from(path == "/chunked");
        wait_until("the request has left the instance", || edge.in_flight(1) == 0 && is_counted()).await;
        assert!(client.read_response().await.text() == *FILE, "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn download_is_complete_if_the_disk_fails() {
    let (app, _) = start_app().await;
    let limits = Limits { read_ahead_delay: Duration::ZERO, ..patient_limits() };
    let [edge, _] = start_edge_pair(limits, &app).await;
    let moved = tempfile::tempdir().unwrap();
    std::fs::rename(edge.directory.path(), moved.path()).unwrap();
    for path in ["/sized", "/chunked"] {
        assert!(request(&edge, path).await.read_response().await.text() == *FILE, "{path}");
    }
    std::fs::rename(moved.path(), edge.directory.path()).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn download_survives_a_pause_of_two_minutes() {
    const PAUSE: Duration = Duration::from_secs(125);
    let (app, _) = start_app().await;
    let edges = start_edge_pair(Limits::default(), &app).await;
    let over_http1 = async |edge| {
        let mut client = request(edge, "/sized").await;
        tokio::time::sleep(PAUSE).await;
        assert!(client.read_response().await.text() == *FILE);
    };
    let over_http2 = async |edge: &Edge| {
        let stream = TcpStream::connect(edge.http).await.unwrap();
        let (mut client, mut connection) = h2::client::handshake(stream).await.unwrap();
        let download = Request::get(format!("http://{HOST}/sized")).body(()).unwrap();
        let mut response = tokio::select! {
            response = client.send_request(download, true).unwrap().0 => response.unwrap(),
            result = &mut connection => panic!("the connection ended with {result:?}"),
        };
        // Nothing reads the connection during the pause, so the edge's pings get no response.
        tokio::time::sleep(PAUSE).await;
        tokio::spawn(connection);
        assert!(http2::read_body_text(response.body_mut()).await == *FILE);
    };
    tokio::join!(over_http1(&edges[0]), over_http1(&edges[1]), over_http2(&edges[0]), over_http2(&edges[1]));
}

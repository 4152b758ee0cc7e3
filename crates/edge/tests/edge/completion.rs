//! Tests of how exchanges finish: half-closed tunnels, responses without a body, upload backpressure, and
//! HTTP/2 graceful shutdown.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::AsyncWriteExt;
use tokio::sync::Notify;

use crate::support::frames::{
    DATA, END_HEADERS, END_STREAM, FrameClient, GO_AWAY, HEADERS, PING, RESET, SETTINGS, encode_frame,
};
use crate::support::{
    App, Authority, Client, Edge, EdgeBuilder, HOST, TIMEOUT, choice, table, target, wait_until, with_timeout,
};
use crate::takeover::spawn_successor;

async fn start_edge_pair(app: &App) -> [Edge; 2] {
    let authority = Authority::new();
    let (app_edge, ingress) =
        (EdgeBuilder::node(1).start(&authority).await, EdgeBuilder::node(2).start(&authority).await);
    app_edge.apply_table(1, table(vec![choice(1, 1, 1)], vec![target(1, 1, app)], &[&ingress])).await;
    ingress.apply_table(1, table(vec![choice(1, 1, 1)], vec![], &[&app_edge])).await;
    [app_edge, ingress]
}

/// WebSocket close frame with status 1001 (going away).
const GOING_AWAY_FRAME: &[u8] = b"\x88\x02\x03\xe9";

#[tokio::test(flavor = "multi_thread")]
async fn tunnel_supports_half_close() {
    let received_bytes = Arc::new(Mutex::new(Vec::new()));
    let log = Arc::clone(&received_bytes);
    let app = App::with_script("ws", move |mut conn| {
        let log = Arc::clone(&log);
        async move {
            conn.read_head().await;
            conn.send("HTTP/1.1 101 x\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n").await;
            conn.stream.write_all(GOING_AWAY_FRAME).await.unwrap();
            conn.stream.shutdown().await.unwrap();
            // The write half is closed, but the application can still read.
            let trailing_bytes = conn.read_bytes(GOING_AWAY_FRAME.len() + 5).await;
            log.lock().push(trailing_bytes);
            while conn.fill_buffer().await.is_some() {}
        }
    })
    .await;
    for (n, edge) in start_edge_pair(&app).await.iter().enumerate() {
        let mut client = Client::connect(edge.http).await;
        client
            .send(format!(
                "GET / HTTP/1.1\r\nHost: {HOST}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n"
            ))
            .await;
        assert_eq!(client.read_head().await.unwrap().status, 101);
        assert_eq!(client.read_to_end().await, GOING_AWAY_FRAME);
        client.send(GOING_AWAY_FRAME).await;
        client.send("after").await;
        wait_until("the application receives the data", || received_bytes.lock().len() == n + 1).await;
        assert_eq!(received_bytes.lock()[n].as_deref(), Some(&b"\x88\x02\x03\xe9after"[..]));
        assert_eq!(app.open_connections(), 1, "the other direction should stay open");
        client.stream.shutdown().await.unwrap();
        wait_until("both directions are closed", || app.open_connections() == 0).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bodyless_response_may_have_content_length() {
    let app = App::with_script("none", |mut conn| async move {
        while let Some(head) = conn.read_head().await {
            let status = if head.method == "HEAD" { "200" } else { &head.path[1..] };
            let response = format!(
                "HTTP/1.1 103 Early\r\nLink: x\r\n\r\nHTTP/1.1 {status} x\r\nContent-Length: 5\r\n\r\n"
            );
            conn.send(&response).await;
        }
    })
    .await;
    for edge in start_edge_pair(&app).await {
        let mut client = Client::connect(edge.http).await;
        for _ in 0..2 {
            // Any bytes after the head would be parsed as the next response.
            assert_eq!(client.get(HOST, "/304").await.status, 304);
            assert_eq!(client.get(HOST, "/204").await.status, 204);
            client.send(format!("HEAD / HTTP/1.1\r\nHost: {HOST}\r\n\r\n")).await;
            let head = client.read_head().await.unwrap();
            assert_eq!((head.status, head.header("content-length")), (200, Some("5")));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn applies_backpressure_to_unread_uploads() {
    let read_signal = Arc::new(Notify::new());
    let app_read_signal = Arc::clone(&read_signal);
    let app = App::with_script("later", move |mut conn| {
        let app_read_signal = Arc::clone(&app_read_signal);
        async move {
            // Keep the connection open after responding: closing it could race with the next upload and fail
            // it.
            while let Some(head) = conn.read_head().await {
                app_read_signal.notified().await;
                let body = conn.read_body(&head).await.unwrap();
                conn.respond("200 OK", &body.len().to_string()).await;
            }
        }
    })
    .await;
    const BODY_BYTES: usize = 100_000_000;
    for edge in start_edge_pair(&app).await {
        let mut client = Client::connect(edge.http).await;
        client.send(format!("PUT / HTTP/1.1\r\nHost: {HOST}\r\nContent-Length: {BODY_BYTES}\r\n\r\n")).await;
        let chunk = [b'x'; 100_000];
        let mut bytes_sent = 0;
        // The edge must not buffer the upload, so writes block soon after the kernel's socket buffers fill
        // up.
        while let Ok(result) =
            tokio::time::timeout(Duration::from_millis(500), client.stream.write(&chunk)).await
        {
            bytes_sent += result.unwrap();
            assert!(bytes_sent < BODY_BYTES / 2, "the upload was buffered or got an early response");
        }
        read_signal.notify_one();
        while bytes_sent < BODY_BYTES {
            let n = chunk.len().min(BODY_BYTES - bytes_sent);
            with_timeout("sending", client.stream.write_all(&chunk[..n])).await.unwrap();
            bytes_sent += n;
        }
        assert_eq!(client.read_response().await.text(), BODY_BYTES.to_string());
    }
}

/// Reads frames until a stopping edge closes the connection. Returns the last stream id of each GOAWAY, the
/// completed streams and the reset streams.
async fn read_until_shutdown(client: &mut FrameClient, app: &App) -> (Vec<u32>, Vec<u32>, Vec<u32>) {
    let slow_request = b"\x82\x86\x04\x05/hold\x41\x06a.test";
    let (mut last_stream_ids, mut completed_streams, mut reset_streams) =
        (Vec::new(), Vec::new(), Vec::new());
    while let Some(incoming_frame) = with_timeout("reading a frame", client.next()).await {
        match incoming_frame.kind {
            GO_AWAY => {
                assert_eq!(incoming_frame.u32_at(4), 0);
                last_stream_ids.push(incoming_frame.u32_at(0));
                if last_stream_ids.len() == 1 {
                    // This request races with the first GOAWAY.
                    client
                        .send(&encode_frame(HEADERS, END_STREAM | END_HEADERS, 101, slow_request))
                        .await
                        .unwrap();
                } else {
                    app.release();
                }
            }
            PING if incoming_frame.flags == 0 => {
                client.send(&encode_frame(PING, 1, 0, &incoming_frame.payload)).await.unwrap()
            }
            SETTINGS if incoming_frame.flags == 0 => {
                client.send(&encode_frame(SETTINGS, 1, 0, &[])).await.unwrap()
            }
            DATA if incoming_frame.flags & END_STREAM != 0 => completed_streams.push(incoming_frame.stream),
            RESET => reset_streams.push(incoming_frame.stream),
            _ => {}
        }
    }
    completed_streams.sort_unstable();
    (last_stream_ids, completed_streams, reset_streams)
}

#[tokio::test(flavor = "multi_thread")]
async fn http2_shutdown_completes_streams_accepted_by_goaway() {
    for takeover in [false, true] {
        let mut edge = Edge::start_single().await;
        let app = App::start("app").await;
        edge.apply_table(1, table(vec![choice(1, 1, 1)], vec![target(1, 1, &app)], &[])).await;
        let mut client = FrameClient::connect(edge.http).await;
        let slow_request = b"\x82\x86\x04\x05/hold\x41\x06a.test";
        for stream in [1, 3, 5, 7, 9] {
            client
                .send(&encode_frame(HEADERS, END_STREAM | END_HEADERS, stream, slow_request))
                .await
                .unwrap();
        }
        wait_until("all requests arrive", || app.request_count() == 5).await;
        let old_thread = edge.thread.take().unwrap();
        if takeover {
            edge.thread = Some(spawn_successor(&edge));
        } else {
            let link = edge.link.take().unwrap();
            tokio::spawn(link.stop(TIMEOUT));
        }
        let (last_stream_ids, completed_streams, reset_streams) =
            read_until_shutdown(&mut client, &app).await;
        assert_eq!(
            last_stream_ids[0],
            i32::MAX as u32,
            "the first GOAWAY should carry the maximum stream id"
        );
        assert_eq!(last_stream_ids.len(), 2, "{last_stream_ids:?}");
        let last_id = last_stream_ids[1];
        assert!(last_id == 9 || last_id == 101, "{last_id}");
        let accepted_streams: Vec<u32> =
            [1, 3, 5, 7, 9, 101].into_iter().filter(|stream| *stream <= last_id).collect();
        assert_eq!(completed_streams, accepted_streams, "takeover: {takeover}, refused {reset_streams:?}");
        wait_until("the edge exits", || old_thread.is_finished()).await;
        old_thread.join().unwrap().unwrap();
    }
}

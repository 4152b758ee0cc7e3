//! Tests of malformed or unexpected responses from applications.

use crate::streams::start_edge_pair;
use crate::support::{App, Client, HOST};

/// Starts an application that sends `response` verbatim for every request.
pub(crate) async fn app_with_response(response: &'static str) -> App {
    App::with_script("app", move |mut conn| async move {
        while let Some(head) = conn.read_head().await {
            if conn.read_body(&head).await.is_none() || conn.send(response).await.is_none() {
                return;
            }
        }
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_upgrade_to_unrequested_protocol() {
    for response in [
        "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\n\r\n",
        "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: other\r\n\r\n",
    ] {
        let app = app_with_response(response).await;
        for edge in start_edge_pair(&app).await {
            let mut client = Client::connect(edge.http).await;
            let request = format!(
                "GET / HTTP/1.1\r\nHost: {HOST}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n"
            );
            client.send(request).await;
            assert_eq!(client.read_response().await.status, 502, "{response:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn strips_content_length_from_204_response() {
    let app = app_with_response("HTTP/1.1 204 No Content\r\nContent-Length: 0\r\n\r\n").await;
    for edge in start_edge_pair(&app).await {
        let mut client = Client::connect(edge.http).await;
        for _ in 0..2 {
            let response = client.get(HOST, "/").await;
            assert_eq!((response.status, response.header("content-length")), (204, None));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn trailing_bytes_are_not_treated_as_next_response() {
    let trailing_bytes = "HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nevil";
    for response in [
        "HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\ngood",
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\ngood\r\n0\r\n\r\n",
    ] {
        let app = app_with_response(format!("{response}{trailing_bytes}").leak()).await;
        for edge in start_edge_pair(&app).await {
            let mut client = Client::connect(edge.http).await;
            for _ in 0..4 {
                assert_eq!(client.get(HOST, "/").await.text(), "good");
            }
        }
        assert_eq!(app.connection_count(), app.request_count(), "no connection should be reused");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_response_with_ambiguous_length() {
    for headers in [
        "Content-Length: 2\r\nContent-Length: 5",
        "Content-Length: 2, 5",
        "Content-Length: +2",
        "Content-Length: two",
        "Content-Length : 2",
        "Content-Length:\r\n 2",
        "Transfer-Encoding : chunked",
    ] {
        let app = app_with_response(format!("HTTP/1.1 200 OK\r\n{headers}\r\n\r\nhello").leak()).await;
        for edge in start_edge_pair(&app).await {
            let response = Client::connect(edge.http).await.post(HOST, "/", "x").await;
            assert_eq!(response.status, 502, "{headers:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn delivers_final_response_despite_pipelined_data() {
    let app = app_with_response("HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\ngood").await;
    for edge in start_edge_pair(&app).await {
        for _ in 0..20 {
            let mut client = Client::connect(edge.http).await;
            let request = format!("GET / HTTP/1.1\r\nHost: {HOST}\r\nConnection: close\r\n\r\n");
            client.send(request.repeat(2)).await;
            let text = String::from_utf8(client.read_to_end().await).unwrap();
            assert!(text.ends_with("\r\n\r\ngood"), "{text}");
            assert_eq!(text.matches("HTTP/1.1 ").count(), 1, "{text}");
        }
    }
}

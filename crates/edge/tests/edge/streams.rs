//! Tests of streaming bodies in both directions, and of protocol upgrades.

use std::sync::Arc;

use temps_core::routing::table::Route;
use tokio::io::AsyncWriteExt;
use tokio::sync::Semaphore;

use crate::support::{
    App, Authority, Client, Edge, EdgeBuilder, HOST, choice, route_mut, table, target, wait_until,
    with_timeout,
};

/// Starts two edges: node 1 runs the application, and node 2 forwards to node 1.
pub(crate) async fn start_edge_pair(app: &App) -> [Edge; 2] {
    start_edge_pair_with(app, |_| ()).await
}

/// Like [`start_edge_pair`], with changes to the route.
pub(crate) async fn start_edge_pair_with(app: &App, edit_route: impl Fn(&mut Route)) -> [Edge; 2] {
    let authority = Authority::new();
    let (app_edge, ingress) =
        (EdgeBuilder::node(1).start(&authority).await, EdgeBuilder::node(2).start(&authority).await);
    for (edge, targets, peer) in
        [(&app_edge, vec![target(1, 1, app)], &ingress), (&ingress, vec![], &app_edge)]
    {
        let mut table = table(vec![choice(1, 1, 1)], targets, &[peer]);
        edit_route(route_mut(&mut table));
        edge.apply_table(1, table).await;
    }
    [app_edge, ingress]
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_server_sent_events_without_buffering() {
    // The application sends each part only when the client has the one before, so buffering would hang.
    let permits = Arc::new(Semaphore::new(0));
    let app_permits = Arc::clone(&permits);
    let app = App::with_script("events", move |mut conn| {
        let permits = Arc::clone(&app_permits);
        async move {
            while conn.read_head().await.is_some() {
                conn.send("HTTP/1.1 200 OK\r\nContent-Type: text/event-stream;charset=UTF-8\r\n").await;
                conn.send("Transfer-Encoding: chunked\r\n\r\n").await;
                for n in 0..3 {
                    permits.acquire().await.unwrap().forget();
                    conn.send(&format!("9\r\ndata: {n}\n\n\r\n")).await;
                }
                permits.acquire().await.unwrap().forget();
                conn.send("0\r\n\r\n").await;
            }
        }
    })
    .await;
    for edge in start_edge_pair(&app).await {
        let mut client = Client::connect(edge.http).await;
        client.send(format!("GET / HTTP/1.1\r\nHost: {HOST}\r\n\r\n")).await;
        let head = client.read_head().await.unwrap();
        assert_eq!(head.header("content-type"), Some("text/event-stream;charset=UTF-8"));
        assert_eq!(head.header("content-length"), None);
        for n in 0..3 {
            permits.add_permits(1);
            assert_eq!(client.read_chunk().await.unwrap(), format!("data: {n}\n\n").into_bytes());
        }
        permits.add_permits(1);
        assert!(client.read_chunk().await.unwrap().is_empty());
        client.read_until(b"\r\n").await.unwrap();
        permits.add_permits(4);
        assert_eq!(client.get(HOST, "/").await.status, 200, "the connection should be reusable");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bodies_and_trailers_pass_unchanged() {
    let app = App::with_script("trailers", |mut conn| async move {
        while let Some(head) = conn.read_head().await {
            let body = conn.read_body(&head).await.unwrap();
            conn
                .send(&format!(
                    "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nTrailer: X-Sum, Set-Cookie\r\n\r\n{:x}\r\n{}\r\n0\r\nX-Sum: 7\r\nSet-Cookie: a=1\r\n\r\n",
                    body.len().to_string().len(),
                    body.len()
                ))
                .await;
        }
    })
    .await;
    for edge in start_edge_pair(&app).await {
        let mut client = Client::connect(edge.http).await;
        for size in [1, 70_000, 2_000_000] {
            client
                .send(format!(
                    "PUT / HTTP/1.1\r\nHost: {HOST}\r\nTE: trailers\r\nTransfer-Encoding: chunked\r\n\r\n"
                ))
                .await;
            for chunk in "x".repeat(size).as_bytes().chunks(50_000) {
                client.send(format!("{:x}\r\n", chunk.len())).await;
                client.send(chunk).await;
                client.send("\r\n").await;
            }
            client.send("0\r\n\r\n").await;
            let response = client.read_response().await;
            assert_eq!(response.text(), size.to_string());
            assert_eq!(response.trailers, [("x-sum".to_owned(), "7".to_owned())]);
        }
        // Also test a GET with a body and, below, a HEAD response with a `Content-Length`.
        client
            .send(format!(
                "GET / HTTP/1.1\r\nHost: {HOST}\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n"
            ))
            .await;
        assert_eq!(client.read_response().await.text(), "3");
    }
    let head_app = App::start("length").await;
    for edge in start_edge_pair(&head_app).await {
        let mut client = Client::connect(edge.http).await;
        client.send(format!("HEAD / HTTP/1.1\r\nHost: {HOST}\r\n\r\n")).await;
        assert_eq!(client.read_head().await.unwrap().header("content-length"), Some("7"));
        assert_eq!(client.get(HOST, "/").await.text(), "length");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn supports_expect_100_continue() {
    let app = App::with_script("asked", |mut conn| async move {
        while let Some(head) = conn.read_head().await {
            match head.path.as_str() {
                "/refuse" => {
                    conn.respond("401 No", "no").await;
                    return;
                }
                "/ask" => {
                    conn.send("HTTP/1.1 100 Continue\r\n\r\n").await;
                }
                // The application ignores `Expect` and just reads the body.
                _ => {}
            }
            conn.send("HTTP/1.1 103 Early\r\nLink: x\r\n\r\n").await;
            let body = conn.read_body(&head).await.unwrap();
            conn.respond("200 OK", &body.len().to_string()).await;
        }
    })
    .await;
    for edge in start_edge_pair(&app).await {
        for path in ["/ask", "/ignore"] {
            let mut client = Client::connect(edge.http).await;
            let request = format!(
                "PUT {path} HTTP/1.1\r\nHost: {HOST}\r\nContent-Length: 5\r\nExpect: 100-continue\r\n\r\n"
            );
            client.send(request).await;
            assert_eq!(client.read_head().await.unwrap().status, 100, "{path}");
            client.send("hello").await;
            assert_eq!(client.read_response().await.text(), "5", "{path}");
        }
    }
    let app_edge = &start_edge_pair(&app).await[0];
    let mut client = Client::connect(app_edge.http).await;
    let request =
        format!("PUT /refuse HTTP/1.1\r\nHost: {HOST}\r\nContent-Length: 5\r\nExpect: 100-continue\r\n\r\n");
    client.send(request).await;
    let response = client.read_response().await;
    assert_eq!(
        (response.status, response.header("connection")),
        (401, Some("close")),
        "the request should be rejected before its body is sent"
    );
    assert!(client.read_to_end().await.is_empty());
    wait_until("nothing is in flight", || app_edge.in_flight(1) == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn early_response_reaches_client_that_is_still_uploading() {
    let app = App::with_script("early", |mut conn| async move {
        while conn.read_head().await.is_some() {
            conn.respond("413 Too Large", "too large").await;
            // Keep reading after the response, as real servers do.
            while conn.fill_buffer().await.is_some() {}
        }
    })
    .await;
    for edge in start_edge_pair(&app).await {
        let mut client = Client::connect(edge.http).await;
        let size = 20_000_000;
        client.send(format!("PUT / HTTP/1.1\r\nHost: {HOST}\r\nContent-Length: {size}\r\n\r\n")).await;
        // This client sends everything before it reads anything.
        with_timeout("sending", client.send(vec![b'x'; size])).await;
        assert_eq!(client.read_response().await.text(), "too large");
        wait_until("nothing is in flight", || edge.in_flight(1) == 0).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn upload_in_progress_counts_as_in_flight() {
    let app = App::start("app").await;
    let [app_edge, ingress] = start_edge_pair(&app).await;
    for edge in [&app_edge, &ingress] {
        let mut client = Client::connect(edge.http).await;
        client.send(format!("PUT / HTTP/1.1\r\nHost: {HOST}\r\nContent-Length: 10\r\n\r\nhello")).await;
        wait_until("the request is in flight on the instance's node", || app_edge.in_flight(1) == 1).await;
        client.send("world").await;
        assert_eq!(client.read_response().await.text(), "10");
        wait_until("the request finishes", || app_edge.in_flight(1) == 0).await;
    }
}

/// Opens a WebSocket tunnel and sends data before the 101 response arrives.
async fn open_tunnel(edge: &Edge, name: &str) -> Client {
    let mut client = Client::connect(edge.http).await;
    client
        .send(format!(
            "GET /ws HTTP/1.1\r\nHost: {HOST}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\nearly\n"
        ))
        .await;
    let head = client.read_head().await.unwrap();
    assert_eq!((head.status, head.header("upgrade")), (101, Some("websocket")));
    assert_eq!(client.read_until(b"\n").await.unwrap(), format!("hello {name}\n").into_bytes());
    assert_eq!(client.read_until(b"\n").await.unwrap(), b"early\n");
    client
}

async fn assert_echo(client: &mut Client, text: &str) {
    client.send(format!("{text}\n")).await;
    let echoed_line = with_timeout("an echo", client.read_until(b"\n")).await;
    assert_eq!(echoed_line.unwrap(), format!("{text}\n").into_bytes());
}

#[tokio::test(flavor = "multi_thread")]
async fn tunnels_survive_table_changes() {
    let (old_app, new_app) = (App::start("one").await, App::start("two").await);
    let [app_edge, ingress] = start_edge_pair(&old_app).await;
    let mut tunnels = Vec::new();
    for _ in 0..10 {
        tunnels.push(open_tunnel(&app_edge, "one").await);
        tunnels.push(open_tunnel(&ingress, "one").await);
    }
    wait_until("all tunnels are in flight", || app_edge.in_flight(1) == 20).await;
    for index in 2..8 {
        let mut draining_target = target(1, 1, &old_app);
        draining_target.draining = true;
        app_edge
            .apply_table(
                index,
                table(vec![choice(2, 1, 1)], vec![draining_target, target(2, 2, &new_app)], &[&ingress]),
            )
            .await;
        ingress.apply_table(index, table(vec![choice(2, 1, 1)], vec![], &[&app_edge])).await;
        for client in &mut tunnels {
            assert_echo(client, &format!("still here {index}")).await;
        }
    }
    for edge in [&app_edge, &ingress] {
        tunnels.push(open_tunnel(edge, "two").await);
    }
    assert_eq!(app_edge.in_flight(1), 20);
    // A client that has half-closed its connection still receives the remaining data.
    let mut tunnel = tunnels.swap_remove(0);
    tunnel.send("bye\n").await;
    tunnel.stream.shutdown().await.unwrap();
    assert_eq!(tunnel.read_to_end().await, b"bye\n");
    drop(tunnels);
    wait_until("all tunnels are closed", || app_edge.in_flight(1) == 0 && app_edge.in_flight(2) == 0).await;
    assert_eq!(app_edge.traffic().failed() + ingress.traffic().failed(), 0);
}

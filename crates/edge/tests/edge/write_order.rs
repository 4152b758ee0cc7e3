//! Tests that a request that changes something cannot run after the client's next request.

use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use temps_core::model::NodeId;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::watch;

use crate::hedging::{Relay, bypass_node_1, gated_app, start_two_edges};
use crate::support::http2::{http2_target, send_text, start_app};
use crate::support::{
    App, Client, Edge, HOST, Response, choice, get, table, target, wait_until, with_timeout,
};

/// The fast path serves HTTP/1.1, and hyper serves HTTP/1.0.
const VERSIONS: [&str; 2] = ["HTTP/1.1", "HTTP/1.0"];

/// The methods of the requests that have run, in their order, on any instance.
type History = Arc<Mutex<Vec<String>>>;

/// Sends a request without a body. Its `Idempotency-Key` must not make the edge send it twice.
async fn send(edge: SocketAddr, method: &str, version: &str) -> Response {
    let mut client = Client::connect(edge).await;
    let headers = format!("Host: {HOST}\r\nIdempotency-Key: 1\r\nContent-Length: 0\r\n");
    client.send(format!("{method} /item {version}\r\n{headers}\r\n")).await;
    client.read_response().await
}

/// Starts an application that runs one request at a time, even if its connection has closed meanwhile.
async fn serial_app(name: &'static str, history: &History) -> App {
    let (history, worker) = (Arc::clone(history), Arc::new(tokio::sync::Mutex::new(())));
    App::with_script(name, move |mut conn| {
        let (history, worker) = (Arc::clone(&history), Arc::clone(&worker));
        async move {
            while let Some(head) = conn.read_head().await {
                let _turn = worker.lock().await;
                match head.path.as_str() {
                    "/hold" => _ = conn.wait_for_release().await,
                    "/item" => history.lock().push(head.method),
                    _ => {}
                }
                conn.respond("200 OK", name).await;
            }
        }
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn delete_behind_a_slow_page_runs_once_and_before_the_next_write() {
    for (entry_node, version) in [1, 2].into_iter().flat_map(|node| VERSIONS.map(|version| (node, version))) {
        let (history, (edge1, edge2)) = (History::default(), start_two_edges().await);
        let (busy_app, other_app) = (serial_app("busy", &history).await, serial_app("other", &history).await);
        edge1.apply_table(1, table(vec![choice(1, 1, 1)], vec![target(1, 1, &busy_app)], &[&edge2])).await;
        edge2.apply_table(1, table(vec![choice(1, 1, 1)], vec![], &[&edge1])).await;
        let entry = if entry_node == 1 { edge1.http } else { edge2.http };
        let slow_page = tokio::spawn(get(entry, HOST, "/hold"));
        wait_until("the stall is reported", || !edge1.report().stalled_instances.is_empty()).await;
        let writes = tokio::spawn(async move {
            [send(entry, "DELETE", version).await.text(), send(entry, "POST", version).await.text()]
        });
        wait_until("the DELETE arrives", || busy_app.request_count() == 2).await;
        let page = tokio::spawn(get(entry, HOST, "/"));
        wait_until("the GET arrives", || busy_app.request_count() == 3).await;

        bypass_node_1([&edge1, &edge2], &busy_app, &other_app).await;
        assert_eq!(page.await.unwrap().text(), "other", "the later GET is hedged");
        busy_app.release();
        assert_eq!(writes.await.unwrap(), ["busy", "other"]);
        assert_eq!(slow_page.await.unwrap().text(), "busy");
        assert_eq!(*history.lock(), ["DELETE", "POST"], "{version} through node {entry_node}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn write_is_not_resent_when_the_link_to_its_node_stalls_and_breaks() {
    let ((ingress, peer), (far_app, _gate), near_app) =
        (start_two_edges().await, gated_app("far").await, App::start("near").await);
    let relay = Relay::start(peer.peer).await;
    peer.apply_table(1, table(vec![choice(1, 2, 1)], vec![target(2, 1, &far_app)], &[&ingress])).await;
    ingress.apply_table(1, relay.intercept_node_2(table(vec![choice(1, 2, 1)], vec![], &[&peer]))).await;
    let writes = VERSIONS
        .map(|version| ["DELETE", "PUT"].map(|method| tokio::spawn(send(ingress.http, method, version))));
    let read = tokio::spawn(get(ingress.http, HOST, "/"));
    wait_until("all requests arrive", || far_app.request_count() == 5).await;
    let both_nodes = table(vec![choice(1, 1, 1), choice(1, 2, 1)], vec![target(1, 1, &near_app)], &[&peer]);
    ingress.apply_table(2, relay.intercept_node_2(both_nodes)).await;

    relay.is_connected.send_replace(false);
    assert_eq!(read.await.unwrap().text(), "near");
    drop(relay);
    for write in writes.into_iter().flatten() {
        assert_eq!(write.await.unwrap().status, 502);
    }
    assert_eq!(near_app.request_count(), 1, "only the GET is sent twice");
}

/// An application may go on with a request after it has closed the connection or reset the stream.
#[tokio::test(flavor = "multi_thread")]
async fn write_is_not_resent_when_its_instance_drops_it() {
    let history = History::default();
    let start_http1 = |name| {
        let history = Arc::clone(&history);
        App::with_script(name, move |mut conn| {
            let history = Arc::clone(&history);
            async move {
                while let Some(head) = conn.read_head().await {
                    if head.path == "/item" {
                        return history.lock().push(head.method);
                    }
                    conn.respond("200 OK", "").await;
                }
            }
        })
    };
    let start_http2 = |name| {
        let history = Arc::clone(&history);
        start_app(name, 100, move |request, mut respond| {
            if request.uri().path() == "/item" {
                history.lock().push(request.method().to_string());
                respond.send_reset(h2::Reason::CANCEL);
            } else {
                send_text(respond, "");
            }
            std::future::ready(())
        })
    };
    let http1_apps = [start_http1("a").await, start_http1("b").await];
    let http2_apps = [start_http2("c").await, start_http2("d").await];
    for targets in [
        vec![target(1, 1, &http1_apps[0]), target(2, 1, &http1_apps[1])],
        vec![http2_target(1, 1, &http2_apps[0]), http2_target(2, 1, &http2_apps[1])],
    ] {
        let [app_edge, ingress] = Edge::start_pair(targets[0].clone()).await;
        app_edge.apply_table(2, table(vec![choice(1, 1, 2)], targets, &[&ingress])).await;
        for entry in [app_edge.http, ingress.http] {
            for (method, version) in ["DELETE", "PUT"].into_iter().flat_map(|m| VERSIONS.map(|v| (m, v))) {
                // These requests leave pooled connections.
                for _ in 0..4 {
                    assert_eq!(get(entry, HOST, "/").await.status, 200);
                }
                assert_eq!(send(entry, method, version).await.status, 502);
                assert_eq!(std::mem::take(&mut *history.lock()), [method]);
            }
        }
    }
}

/// The link's small receive buffer keeps most of the request in the socket of the first edge, as lost packets
/// would.
#[tokio::test(flavor = "multi_thread")]
async fn failed_request_is_not_delivered_when_the_link_returns() {
    const BODY_BYTES: usize = 40_000;
    let ((ingress, peer), app) = (start_two_edges().await, App::start("far").await);
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(4_096).unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let (listener, peer_address) = (socket.listen(16).unwrap(), peer.peer);
    let mut routes = table(vec![choice(1, 2, 1)], vec![], &[&peer]);
    routes.peers.get_mut(&NodeId(2)).unwrap().address = listener.local_addr().unwrap().to_string();
    let (is_up, link_state) = watch::channel(true);
    // For each connection that was open during the outage, the number of bytes that arrive after it.
    let late_bytes = Arc::new(Mutex::new(Vec::new()));
    let counts = Arc::clone(&late_bytes);
    tokio::spawn(async move {
        while let Ok((mut downstream, _)) = listener.accept().await {
            let (mut link_state, counts) = (link_state.clone(), Arc::clone(&counts));
            tokio::spawn(async move {
                let mut upstream = TcpStream::connect(peer_address).await.unwrap();
                tokio::select! {
                    biased;
                    _ = link_state.wait_for(|is_up| !*is_up) => {}
                    _ = tokio::io::copy_bidirectional(&mut downstream, &mut upstream) => return,
                }
                let index = {
                    let mut counts = counts.lock();
                    counts.push(None);
                    counts.len() - 1
                };
                link_state.wait_for(|is_up| *is_up).await.unwrap();
                let _ = downstream.shutdown().await;
                let mut bytes = Vec::new();
                let _ = tokio::io::copy(&mut downstream, &mut bytes).await;
                counts.lock()[index] = Some(bytes.len());
            });
        }
    });
    peer.apply_table(1, table(vec![choice(1, 2, 1)], vec![target(2, 1, &app)], &[&ingress])).await;
    ingress.apply_table(1, routes).await;
    let mut client = Client::connect(ingress.http).await;
    assert_eq!(client.get(HOST, "/").await.text(), "far");

    is_up.send_replace(false);
    let response = with_timeout("the request fails", client.post(HOST, "/", &"x".repeat(BODY_BYTES))).await;
    assert_eq!(response.status, 502, "{}", response.text());
    is_up.send_replace(true);
    wait_until("the connections have closed", || late_bytes.lock().iter().all(Option::is_some)).await;
    let most_bytes = late_bytes.lock().iter().flatten().copied().max().unwrap();
    assert!(most_bytes < BODY_BYTES, "{most_bytes} bytes arrived after the response");
}

//! Tests of hedging and rerouting when a peer stops responding or an instance hangs.

use std::net::SocketAddr;

use temps_core::model::NodeId;
use temps_core::routing::table::Table;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::support::{
    App, Authority, Client, Edge, EdgeBuilder, HOST, Response, choice, get, route_mut, table, target,
    wait_until,
};

const HEALTH_PATH: &str = "/.well-known/temps/health";

/// A TCP relay in front of a peer. The relay can stop forwarding bytes without closing its connections.
pub(crate) struct Relay {
    address: SocketAddr,
    pub(crate) is_connected: watch::Sender<bool>,
}

impl Relay {
    pub(crate) async fn start(peer: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let relay = Self { address: listener.local_addr().unwrap(), is_connected: watch::Sender::new(true) };
        let is_connected = relay.is_connected.subscribe();
        tokio::spawn(async move {
            while let Ok((mut downstream, _)) = listener.accept().await {
                let mut is_connected = is_connected.clone();
                tokio::spawn(async move {
                    let mut upstream = TcpStream::connect(peer).await.unwrap();
                    let mut copy =
                        std::pin::pin!(tokio::io::copy_bidirectional(&mut downstream, &mut upstream));
                    while is_connected.wait_for(|value| *value).await.is_ok() {
                        tokio::select! {
                            biased;
                            _ = is_connected.changed() => {}
                            _ = &mut copy => return,
                        }
                    }
                });
            }
        });
        relay
    }

    pub(crate) fn intercept_node_2(&self, mut table: Table) -> Table {
        table.peers.get_mut(&NodeId(2)).unwrap().address = self.address.to_string();
        table
    }
}

/// Starts an application that holds each request until the returned flag is set, then responds with its name.
pub(crate) async fn gated_app(name: &'static str) -> (App, watch::Sender<bool>) {
    let gate = watch::Sender::new(false);
    let gate_rx = gate.subscribe();
    let app = App::with_script(name, move |mut conn| {
        let mut gate_rx = gate_rx.clone();
        async move {
            while let Some(head) = conn.read_head().await {
                conn.read_body(&head).await;
                if gate_rx.wait_for(|value| *value).await.is_ok() {
                    conn.respond("200 OK", name).await;
                }
            }
        }
    });
    (app.await, gate)
}

pub(crate) async fn start_two_edges() -> (Edge, Edge) {
    let authority = Authority::new();
    (EdgeBuilder::node(1).start(&authority).await, EdgeBuilder::node(2).start(&authority).await)
}

/// Sends a GET and a POST, and waits until both have reached `app`.
async fn send_get_and_post(edge: &Edge, app: &App) -> (JoinHandle<Response>, JoinHandle<Response>) {
    let (address, earlier_count) = (edge.http, app.request_count());
    let get_task = tokio::spawn(get(address, HOST, "/"));
    let post_task =
        tokio::spawn(async move { Client::connect(address).await.post(HOST, "/", "order").await });
    wait_until("both requests arrive", || app.request_count() == earlier_count + 2).await;
    (get_task, post_task)
}

#[tokio::test(flavor = "multi_thread")]
async fn hedges_get_but_not_post_when_peer_goes_silent() {
    let ((ingress, peer), (slow_app, gate), other_app) =
        (start_two_edges().await, gated_app("far").await, App::start("near").await);
    let relay = Relay::start(peer.peer).await;
    peer.apply_table(1, table(vec![choice(1, 2, 1)], vec![target(2, 1, &slow_app)], &[&ingress])).await;
    ingress.apply_table(1, relay.intercept_node_2(table(vec![choice(1, 2, 1)], vec![], &[&peer]))).await;
    let (get_task, post_task) = send_get_and_post(&ingress, &slow_app).await;
    relay.is_connected.send_replace(false);
    let two_node_table =
        table(vec![choice(1, 1, 1), choice(1, 2, 1)], vec![target(1, 1, &other_app)], &[&peer]);
    ingress.apply_table(2, relay.intercept_node_2(two_node_table)).await;
    assert_eq!(get_task.await.unwrap().text(), "near");
    for _ in 0..10 {
        assert_eq!(Client::connect(ingress.http).await.post(HOST, "/", "order").await.text(), "5");
    }
    relay.is_connected.send_replace(true);
    gate.send_replace(true);
    assert_eq!(post_task.await.unwrap().text(), "far");
    assert_eq!(
        (slow_app.request_count(), other_app.request_count()),
        (2, 11),
        "only the GET should be sent twice"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn isolated_edge_reports_unreachable_peer_and_fails_health_check() {
    let ((ingress, peer), app) = (start_two_edges().await, App::start("far").await);
    let relay = Relay::start(peer.peer).await;
    peer.apply_table(1, table(vec![choice(1, 2, 1)], vec![target(2, 1, &app)], &[&ingress])).await;
    ingress.apply_table(1, relay.intercept_node_2(table(vec![choice(1, 2, 1)], vec![], &[&peer]))).await;
    for (is_connected, status) in [(false, 503), (true, 200)] {
        relay.is_connected.send_replace(is_connected);
        wait_until("the peer's reachability is reported", || {
            ingress.report().unreachable_peers.is_empty() == is_connected
        })
        .await;
        assert_eq!(get(ingress.http, "10.0.0.1", HEALTH_PATH).await.status, status);
    }
    assert_eq!(get(ingress.http, HOST, "/").await.text(), "far");
}

#[tokio::test(flavor = "multi_thread")]
async fn drained_node_fails_health_check_but_keeps_serving() {
    let (edge, app) = (Edge::start_single().await, App::start("app").await);
    edge.apply_table(
        1,
        Table { out_of_service: true, ..table(vec![choice(1, 1, 1)], vec![target(1, 1, &app)], &[]) },
    )
    .await;
    assert_eq!(get(edge.http, "10.0.0.1", HEALTH_PATH).await.status, 503);
    assert_eq!(get(edge.http, HOST, "/").await.text(), "app");
}

#[tokio::test(flavor = "multi_thread")]
async fn hedged_get_to_hung_instance_returns_first_response() {
    for (entry_node, winner) in [(1, "hung"), (1, "other"), (2, "hung"), (2, "other")] {
        let (edge1, edge2) = start_two_edges().await;
        let ((hung_app, unblock_hung), (other_app, unblock_other)) =
            (gated_app("hung").await, gated_app("other").await);
        edge1.apply_table(1, table(vec![choice(1, 1, 1)], vec![target(1, 1, &hung_app)], &[&edge2])).await;
        edge2.apply_table(1, table(vec![choice(1, 1, 1)], vec![], &[&edge1])).await;
        let entry = if entry_node == 1 { &edge1 } else { &edge2 };
        // First show the edge that the page is fast, so that it is not suspected of blocking the instance.
        unblock_hung.send_replace(true);
        assert_eq!(get(entry.http, HOST, "/").await.text(), "hung");
        unblock_hung.send_replace(false);
        let (get_task, post_task) = send_get_and_post(entry, &hung_app).await;
        wait_until("the stall is reported", || !edge1.report().stalled_instances.is_empty()).await;
        assert_eq!(other_app.request_count(), 0, "a slow response alone should not trigger hedging");
        bypass_node_1([&edge1, &edge2], &hung_app, &other_app).await;
        wait_until("the hedged request arrives", || other_app.request_count() == 1).await;
        if winner == "hung" { &unblock_hung } else { &unblock_other }.send_replace(true);
        assert_eq!(get_task.await.unwrap().text(), winner);
        unblock_hung.send_replace(true);
        assert_eq!(post_task.await.unwrap().text(), "hung");
        assert_eq!(
            (hung_app.request_count(), other_app.request_count()),
            (3, 1),
            "only the GET should be sent twice"
        );
    }
}

pub(crate) async fn bypass_node_1([edge1, edge2]: [&Edge; 2], hung_app: &App, other_app: &App) {
    let mut draining_target = target(1, 1, hung_app);
    draining_target.draining = true;
    for (edge, local_target, peer) in
        [(edge2, target(2, 1, other_app), edge1), (edge1, draining_target, edge2)]
    {
        let mut table = table(vec![choice(1, 2, 1)], vec![local_target], &[peer]);
        route_mut(&mut table).hung_nodes.insert(NodeId(1));
        edge.apply_table(2, table).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn hedges_only_the_requests_behind_the_one_that_blocks_an_instance() {
    for entry_node in [1, 2] {
        let (edge1, edge2) = start_two_edges().await;
        let ((hung_app, unblock), other_app) = (gated_app("hung").await, App::start("other").await);
        edge1.apply_table(1, table(vec![choice(1, 1, 1)], vec![target(1, 1, &hung_app)], &[&edge2])).await;
        edge2.apply_table(1, table(vec![choice(1, 1, 1)], vec![], &[&edge1])).await;
        let entry = if entry_node == 1 { edge1.http } else { edge2.http };
        let report = tokio::spawn(get(entry, HOST, "/report"));
        wait_until("the stall is reported", || !edge1.report().stalled_instances.is_empty()).await;
        let [reload, page] = ["/report", "/"].map(|path| tokio::spawn(get(entry, HOST, path)));
        wait_until("all requests arrive", || hung_app.request_count() == 3).await;
        bypass_node_1([&edge1, &edge2], &hung_app, &other_app).await;
        assert_eq!(page.await.unwrap().text(), "other");
        unblock.send_replace(true);
        assert_eq!([report.await.unwrap().text(), reload.await.unwrap().text()], ["hung"; 2]);
        assert_eq!(other_app.request_count(), 1);
    }
}

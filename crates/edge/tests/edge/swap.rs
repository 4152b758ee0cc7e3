//! Routing table changes under load: no request fails, and a drained instance receives no more requests.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use temps_core::model::{EnvironmentId, NodeId, ReleaseId};
use temps_core::routing::table::{Peer, Table};

use crate::broken_link::FlakyLink;
use crate::support::{
    App, Authority, Client, Edge, EdgeBuilder, HOST, LoadGenerator, choice, get, table, target, wait_until,
};

/// Returns a routing table with releases 1 and 2 on this node. `release` receives traffic, and the other
/// release is draining.
fn table_serving(release: u64, app1: &App, app2: &App) -> Table {
    let (mut target1, mut target2) = (target(1, 1, app1), target(2, 2, app2));
    target1.draining = release != 1;
    target2.draining = release != 2;
    table(vec![choice(release, 1, 1)], vec![target1, target2], &[])
}

#[tokio::test(flavor = "multi_thread")]
async fn drained_instance_gets_no_requests_after_acknowledgement() {
    let edge = Edge::start_single().await;
    let (app1, app2) = (App::start("one").await, App::start("two").await);
    edge.apply_table(1, table_serving(1, &app1, &app2)).await;
    let load = LoadGenerator::start(&[edge.http], 16, "/slow?3");
    for round in 0..20_u64 {
        let (old_app, new_app, release) = if round % 2 == 0 { (&app1, &app2, 2) } else { (&app2, &app1, 1) };
        let initial_count = new_app.request_count();
        edge.apply_table(round + 2, table_serving(release, &app1, &app2)).await;
        wait_until("the old instance is drained", || edge.in_flight(3 - release) == 0).await;
        let count_after_drain = old_app.request_count();
        wait_until("the new instance serves", || new_app.request_count() > initial_count + 20).await;
        assert_eq!(old_app.request_count(), count_after_drain, "round {round}");
        wait_until("the old instance's pooled connections are closed", || old_app.open_connections() == 0)
            .await;
    }
    let results = load.stop().await;
    assert_eq!(results.failures, [""; 0]);
    assert!(results.counts_by_body.len() == 2 && results.total() > 200, "{results:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn request_stays_in_flight_until_response_finishes() {
    let edge = Edge::start_single().await;
    let app = App::with_script("stream", |mut conn| async move {
        conn.read_head().await;
        conn.send("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nhalf\r\n").await;
        // Hold the response open until the edge closes the connection.
        conn.fill_buffer().await;
    })
    .await;
    let app2 = App::start("two").await;
    edge.apply_table(1, table_serving(1, &app, &app2)).await;
    let mut client = Client::connect(edge.http).await;
    client.send(format!("GET / HTTP/1.1\r\nHost: {HOST}\r\n\r\n")).await;
    assert_eq!(client.read_head().await.unwrap().status, 200);
    assert_eq!(client.read_chunk().await.unwrap(), b"half");
    edge.apply_table(2, table_serving(2, &app, &app2)).await;
    wait_until("the request is reported as in flight", || edge.in_flight(1) == 1).await;
    for _ in 0..5 {
        assert_eq!(get(edge.http, HOST, "/").await.text(), "two");
    }
    assert_eq!(edge.in_flight(1), 1);
    let reports_in_flight = |expected: u64| {
        let releases = BTreeMap::from([(ReleaseId(1), expected), (ReleaseId(2), 0)]);
        edge.report().in_flight_by_release.get(&EnvironmentId(1)) == Some(&releases)
    };
    wait_until("the request is reported under its release", || reports_in_flight(1)).await;
    drop(client);
    wait_until("the client has disconnected", || edge.in_flight(1) == 0).await;
    assert!(reports_in_flight(0), "a release in the table should still be reported: {:?}", edge.report());
    assert_eq!(edge.traffic().failed(), 0, "a client disconnect is not a failure");
}

#[tokio::test(flavor = "multi_thread")]
async fn keep_alive_client_switches_to_new_release() {
    let edge = Edge::start_single().await;
    let (app1, app2) = (App::start("one").await, App::start("two").await);
    edge.apply_table(1, table_serving(1, &app1, &app2)).await;
    let mut client = Client::connect(edge.http).await;
    assert_eq!(client.get(HOST, "/").await.text(), "one");
    edge.apply_table(2, table_serving(2, &app1, &app2)).await;
    assert_eq!(client.get(HOST, "/").await.text(), "two");
    edge.apply_table(3, table_serving(1, &app1, &app2)).await;
    assert_eq!(client.get(HOST, "/").await.text(), "one", "the old instance should serve again");
}

/// A rolling update of two instances on two nodes, with clients on all three nodes.
#[tokio::test(flavor = "multi_thread")]
async fn rollout_across_three_nodes_fails_no_request() {
    let authority = Authority::new();
    let edges = [
        EdgeBuilder::node(1).start(&authority).await,
        EdgeBuilder::node(2).start(&authority).await,
        EdgeBuilder::node(3).start(&authority).await,
    ];
    let all_edges: Vec<&Edge> = edges.iter().collect();
    let mut old_apps = [App::start("v0").await, App::start("v0").await];
    let mut index = 1;
    // Publishes the serving and draining instances, given as (node, release, app), to every edge.
    let publish = async |index, serving: &[(usize, u64, &App)], draining: &[(usize, u64, &App)]| {
        let backends: Vec<_> =
            serving.iter().map(|(node, release, _)| choice(*release, *node as u64, 1)).collect();
        for edge in &edges {
            let is_local = |(node, _, _): &&(usize, u64, &App)| *node as u64 == edge.node;
            let mut local_targets = Vec::new();
            for (node, release, app) in serving.iter().filter(is_local) {
                local_targets.push(target(release * 10 + *node as u64, *release, app));
            }
            for (node, release, app) in draining.iter().filter(is_local) {
                local_targets.push(target(release * 10 + *node as u64, *release, app));
                local_targets.last_mut().unwrap().draining = true;
            }
            let peers: Vec<&Edge> =
                all_edges.iter().copied().filter(|other| other.node != edge.node).collect();
            let version = edge.publish(index, table(backends.clone(), local_targets, &peers));
            wait_until("the table is acknowledged", || edge.report().version == version).await;
        }
    };
    publish(index, &[(1, 10, &old_apps[0]), (2, 10, &old_apps[1])], &[]).await;
    let addresses: Vec<_> = edges.iter().map(|edge| edge.http).collect();
    let load = LoadGenerator::start(&addresses, 18, "/slow?3");
    for release in 11..15 {
        let new_apps = [App::start(&format!("v{release}")).await, App::start(&format!("v{release}")).await];
        let old_release = release - 1;
        index += 1;
        publish(
            index,
            &[(1, old_release, &old_apps[0]), (2, old_release, &old_apps[1]), (1, release, &new_apps[0])],
            &[],
        )
        .await;
        for node in 0..2 {
            index += 1;
            let serving_instances =
                [(1, release, &new_apps[0]), (2, old_release, &old_apps[1]), (2, release, &new_apps[1])];
            let serving_instances = if node == 0 { &serving_instances[..2] } else { &serving_instances[..] };
            let serving_instances: Vec<_> = serving_instances
                .iter()
                .copied()
                .filter(|(n, r, _)| !(node == 1 && *n == 2 && *r == old_release))
                .collect();
            let draining_instance = (node + 1, old_release, &old_apps[node]);
            publish(index, &serving_instances, &[draining_instance]).await;
            // Like the agent, trust only a count that was taken after all edges acknowledged the withdrawal.
            index += 1;
            publish(index, &serving_instances, &[draining_instance]).await;
            let instance = old_release * 10 + node as u64 + 1;
            wait_until("the old instance is drained", || edges[node].in_flight(instance) == 0).await;
            // The instance stops without a graceful shutdown.
            old_apps[node].stop_listening().await;
            let count_after_drain = old_apps[node].request_count();
            let total = load.total();
            wait_until("the load continues", || load.total() > total + 30).await;
            assert_eq!(
                old_apps[node].request_count(),
                count_after_drain,
                "release {release}, node {}",
                node + 1
            );
        }
        old_apps = new_apps;
    }
    let results = load.stop().await;
    assert_eq!(results.failures, [""; 0]);
    assert!(results.counts_by_body.len() >= 4, "{results:?}");
    for edge in &edges {
        assert_eq!(edge.traffic().failed(), 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "timed"]
async fn table_ack_waits_for_requests_in_transit_timed() {
    let authority = Authority::new();
    // A single worker reads client requests in the order they were sent.
    let ingress = EdgeBuilder { workers: 1, ..EdgeBuilder::node(1) }.start(&authority).await;
    let app_edge = EdgeBuilder::node(2).start(&authority).await;
    let (app, other_app) = (App::start("app").await, App::start("other").await);
    let relay = FlakyLink::start(app_edge.peer).await;
    let table_via_relay = |choices, local_targets| {
        let mut new_table = table(choices, local_targets, &[&app_edge]);
        new_table.peers.insert(NodeId(2), Peer { address: relay.address.to_string(), ..Peer::default() });
        new_table
    };
    ingress.apply_table(1, table_via_relay(vec![choice(1, 2, 1)], vec![])).await;
    app_edge.apply_table(1, table(vec![choice(1, 2, 1)], vec![target(1, 1, &app)], &[&ingress])).await;

    // Node 2 already counts the request as in flight, so node 1 can acknowledge the routing table before the
    // response arrives.
    let mut client = Client::connect(ingress.http).await;
    client.send(format!("GET /slow?4000 HTTP/1.1\r\nHost: {HOST}\r\n\r\n")).await;
    wait_until("the request arrives", || app.request_count() == 1).await;
    let start = Instant::now();
    ingress.apply_table(2, table_via_relay(vec![choice(2, 1, 1)], vec![target(2, 2, &other_app)])).await;
    let elapsed = start.elapsed();
    assert!(elapsed < Duration::from_millis(1500), "{elapsed:?}");
    wait_until("the request is in flight on node 2", || app_edge.in_flight(1) == 1).await;
    assert_eq!(client.read_response().await.text(), "app");

    // A request that may still be in transit delays the acknowledgement, but only for a bounded time.
    ingress.apply_table(3, table_via_relay(vec![choice(1, 2, 1)], vec![])).await;
    relay.is_up.send_replace(false);
    // Use a POST, because a GET would be hedged to another instance.
    client.send(format!("POST / HTTP/1.1\r\nHost: {HOST}\r\nContent-Length: 0\r\n\r\n")).await;
    // Wait for the response to a later request, which proves that the edge has routed the POST.
    assert_eq!(get(ingress.http, "b.test", "/").await.status, 404);
    let start = Instant::now();
    ingress.apply_table(4, table_via_relay(vec![choice(2, 1, 1)], vec![target(2, 2, &other_app)])).await;
    let elapsed = start.elapsed();
    assert!(elapsed > Duration::from_millis(1500) && elapsed < Duration::from_millis(5000), "{elapsed:?}");
    assert_eq!(app.request_count(), 1);
    relay.is_up.send_replace(true);
    assert_eq!(client.read_response().await.text(), "app");
}

//! Tests of instances that exit without closing their connections. The edge only learns of the exit when the
//! next routing table omits the instance.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use temps_core::routing::table::{Route, Table, Target};
use tokio::task::JoinHandle;

use crate::support::{
    App, Authority, Client, Edge, EdgeBuilder, HOST, LoadGenerator, TIMEOUT, choice, get, route_mut, table,
    target, wait_until, with_timeout,
};

/// Maximum time for a request to fail over once the edge knows that its instance has exited. Allows for a
/// busy machine, but is shorter than the grace period for responses in progress.
const MAX_FAILOVER_TIME: Duration = Duration::from_millis(2500);

/// Starts an application that responds until the returned flag is set. After that it reads requests and keeps
/// its connections open, but never responds.
async fn app_that_can_hang(name: &str, start_silent: bool) -> (App, Arc<AtomicBool>) {
    let (app_name, is_silent) = (name.to_owned(), Arc::new(AtomicBool::new(start_silent)));
    let app_is_silent = Arc::clone(&is_silent);
    let app = App::with_script(name, move |mut conn| {
        let (app_name, app_is_silent) = (app_name.clone(), Arc::clone(&app_is_silent));
        async move {
            while let Some(head) = conn.read_head().await {
                if conn.read_body(&head).await.is_none() || app_is_silent.load(Ordering::SeqCst) {
                    break;
                }
                conn.respond("200 OK", &app_name).await;
            }
            while conn.fill_buffer().await.is_some() {}
        }
    });
    (app.await, is_silent)
}

fn table_with_two_apps(app1: &App, app2: &App) -> Table {
    table(vec![choice(1, 1, 1)], vec![target(1, 1, app1), target(2, 1, app2)], &[])
}

fn table_with_targets(local_targets: Vec<Target>) -> Table {
    table(vec![choice(1, 1, 1)], local_targets, &[])
}

/// Sends a request in the background. The task returns the response status and body.
fn spawn_request(edge: &Edge, method: &'static str) -> JoinHandle<(u16, String)> {
    let address = edge.http;
    tokio::spawn(async move {
        let mut client = Client::connect(address).await;
        let response = match method {
            "POST" => client.post(HOST, "/", "hello").await,
            _ => client.get(HOST, "/").await,
        };
        (response.status, response.text())
    })
}

async fn expect_failover(
    request: JoinHandle<(u16, String)>,
    start: Instant,
    time_limit: Duration,
) -> (u16, String) {
    let response = with_timeout("waiting for a response after the instance exited", request).await.unwrap();
    assert!(start.elapsed() < time_limit, "after {:?}: {response:?}", start.elapsed());
    response
}

#[tokio::test(flavor = "multi_thread")]
async fn pending_requests_fail_over_when_instance_exits() {
    check_local_failover(TIMEOUT).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "timed"]
async fn pending_requests_fail_over_when_instance_exits_timed() {
    check_local_failover(MAX_FAILOVER_TIME).await;
}

async fn check_local_failover(time_limit: Duration) {
    // Test both new and reused connections.
    for reuse_connections in [false, true] {
        let edge = Edge::start_single().await;
        let (exiting_app, is_silent) = app_that_can_hang("dies", !reuse_connections).await;
        let healthy_app = App::start("lives").await;
        edge.apply_table(1, table_with_targets(vec![target(1, 1, &exiting_app)])).await;
        let warmup_tasks: Vec<_> =
            (0..if reuse_connections { 8 } else { 0 }).map(|_| spawn_request(&edge, "GET")).collect();
        for task in warmup_tasks {
            assert_eq!(with_timeout("waiting for the response", task).await.unwrap().1, "dies");
        }
        is_silent.store(true, Ordering::SeqCst);
        let count_before = exiting_app.request_count();
        let get_tasks: Vec<_> = (0..4).map(|_| spawn_request(&edge, "GET")).collect();
        let post_tasks: Vec<_> = (0..4).map(|_| spawn_request(&edge, "POST")).collect();
        wait_until("all requests are pending", || exiting_app.request_count() == count_before + 8).await;

        let start = Instant::now();
        edge.apply_table(2, table_with_targets(vec![target(2, 1, &healthy_app)])).await;
        for get in get_tasks {
            assert_eq!(expect_failover(get, start, time_limit).await, (200, "lives".to_owned()));
        }
        for post in post_tasks {
            let (status, text) = expect_failover(post, start, time_limit).await;
            assert_eq!(status, 502, "{text}");
            assert!(text.contains(HOST) && text.contains("the instance exited"), "{text}");
        }
        assert_eq!(exiting_app.request_count(), count_before + 8);
        assert!(healthy_app.requests().iter().all(|head| head.method == "GET"), "a POST is never sent twice");
        assert_eq!(healthy_app.request_count(), 4);
        wait_until("nothing is in flight", || edge.in_flight(1) == 0).await;
        wait_until("the exited instance's connections are closed", || exiting_app.open_connections() == 0)
            .await;
        wait_until("the failures are counted", || edge.traffic().failed() == 4).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn closes_pooled_connections_when_instance_exits() {
    let edge = Edge::start_single().await;
    let (exiting_app, survivor) = (App::start("dies").await, App::start("lives").await);
    edge.apply_table(1, table_with_two_apps(&exiting_app, &survivor)).await;
    let load = LoadGenerator::start(&[edge.http], 8, "/slow?2");
    wait_until("both instances respond", || {
        load.count_with_body("dies") > 20 && load.count_with_body("lives") > 20
    })
    .await;
    load.stop().await;
    assert!(exiting_app.open_connections() > 0);
    edge.apply_table(2, table_with_targets(vec![target(2, 1, &survivor)])).await;
    wait_until("the pooled connections are closed", || exiting_app.open_connections() == 0).await;
    assert!(survivor.open_connections() > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn draining_instance_is_not_treated_as_exited() {
    let edge = Edge::start_single().await;
    let may_respond = Arc::new(AtomicBool::new(false));
    let app_may_respond = Arc::clone(&may_respond);
    let old_app = App::with_script("old", move |mut conn| {
        let app_may_respond = Arc::clone(&app_may_respond);
        async move {
            conn.read_head().await;
            wait_until("the test allows the response", || app_may_respond.load(Ordering::SeqCst)).await;
            conn.respond("200 OK", "old").await;
        }
    })
    .await;
    let new_app = App::start("new").await;
    edge.apply_table(1, table_with_targets(vec![target(1, 1, &old_app)])).await;
    let (get, post) = (spawn_request(&edge, "GET"), spawn_request(&edge, "POST"));
    wait_until("both requests are pending", || old_app.request_count() == 2).await;
    let mut draining_target = target(1, 1, &old_app);
    draining_target.draining = true;
    edge.apply_table(2, table_with_targets(vec![draining_target, target(2, 1, &new_app)])).await;
    // The routing table omits the instance because every edge has stopped routing to it, but the instance is
    // still handling requests.
    edge.apply_table(3, table_with_targets(vec![target(2, 1, &new_app)])).await;
    for _ in 0..5 {
        assert_eq!(self::get(edge.http, HOST, "/").await.text(), "new");
    }
    assert_eq!(edge.in_flight(1), 2);
    may_respond.store(true, Ordering::SeqCst);
    for request in [get, post] {
        assert_eq!(with_timeout("waiting for the response", request).await.unwrap(), (200, "old".to_owned()));
    }
    assert_eq!(edge.traffic().failed(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn responses_in_progress_are_cut_after_grace_period() {
    let edge = Edge::start_single().await;
    let may_respond = Arc::new(AtomicBool::new(false));
    let app_may_respond = Arc::clone(&may_respond);
    let exiting_app = App::with_script("dies", move |mut conn| {
        let app_may_respond = Arc::clone(&app_may_respond);
        async move {
            let Some(head) = conn.read_head().await else { return };
            if head.path == "/ws" {
                conn.send("HTTP/1.1 101 x\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\nhello\n").await;
            } else {
                conn.send("HTTP/1.1 200 OK\r\nContent-Length: 8\r\n\r\nhalf").await;
            }
            if head.path == "/ends" {
                wait_until("the test allows the response to finish", || {
                    app_may_respond.load(Ordering::SeqCst)
                })
                .await;
                conn.send("end.").await;
            }
            while conn.fill_buffer().await.is_some() {}
        }
    })
    .await;
    let healthy_app = App::start("lives").await;
    edge.apply_table(1, table_with_targets(vec![target(1, 1, &exiting_app)])).await;
    let mut clients = Vec::new();
    for path in ["/ends", "/never", "/ws"] {
        let mut client = Client::connect(edge.http).await;
        let upgrade = if path == "/ws" { "Connection: Upgrade\r\nUpgrade: websocket\r\n" } else { "" };
        client.send(format!("GET {path} HTTP/1.1\r\nHost: {HOST}\r\n{upgrade}\r\n")).await;
        client.read_head().await.unwrap();
        assert_eq!(client.read_bytes(4).await.unwrap(), if path == "/ws" { b"hell" } else { b"half" });
        clients.push(client);
    }
    wait_until("all requests are in flight", || edge.in_flight(1) == 3).await;
    edge.apply_table(2, table_with_targets(vec![target(2, 1, &healthy_app)])).await;
    may_respond.store(true, Ordering::SeqCst);
    assert_eq!(
        with_timeout("reading the rest of the body", clients[0].read_bytes(4)).await.unwrap(),
        b"end."
    );
    assert!(clients[1].read_to_end().await.is_empty(), "the response should be cut without more data");
    assert_eq!(clients[2].read_to_end().await, b"o\n");
    wait_until("nothing is in flight", || edge.in_flight(1) == 0).await;
    wait_until("the exited instance's connections are closed", || exiting_app.open_connections() == 0).await;
    wait_until("one response is counted as cut", || edge.traffic().failed() == 1).await;
}

/// A pooled connection must not be reused after another instance takes over the address. In this test, each
/// connection responds with the name of the application that owned the address at accept time.
#[tokio::test(flavor = "multi_thread")]
async fn reused_address_never_serves_the_wrong_environment() {
    const OTHER_HOST: &str = "b.test";
    let edge = Edge::start_single().await;
    let is_reassigned = Arc::new(AtomicBool::new(false));
    let app_reassigned = Arc::clone(&is_reassigned);
    let shared_app = App::with_script("address", move |mut conn| {
        let name = if app_reassigned.load(Ordering::SeqCst) { "b" } else { "a" };
        async move { while conn.serve(name).await.is_some() {} }
    })
    .await;
    let healthy_app = App::start("a").await;
    // Instance 1 belongs to the first application and instance 3 to the second. They use the same address in
    // turn.
    let make_table = |first_owns_address: bool| {
        let mut first_target = target(1, 1, &shared_app);
        first_target.endpoint.incarnation = "first".to_owned();
        let mut second_target = target(3, 3, &shared_app);
        second_target.endpoint.incarnation = "second".to_owned();
        let mut local_targets = vec![target(2, 1, &healthy_app)];
        local_targets.extend(first_owns_address.then_some(first_target));
        let mut new_table = table(vec![choice(1, 1, 1)], local_targets, &[]);
        let mut other_route = Route::clone(route_mut(&mut new_table));
        other_route.environment.0 = 2;
        other_route.hosts = vec![OTHER_HOST.to_owned()];
        other_route.backends = if first_owns_address { Vec::new() } else { vec![choice(3, 1, 1)] };
        other_route.local_targets = if first_owns_address { Vec::new() } else { vec![second_target] };
        new_table.routes.extend([other_route]);
        new_table
    };
    for round in 0..10_u64 {
        is_reassigned.store(false, Ordering::SeqCst);
        edge.apply_table(round * 2 + 1, make_table(true)).await;
        let count_before = shared_app.request_count();
        let load = LoadGenerator::start(&[edge.http], 8, "/slow?1");
        wait_until("connections to the address are pooled", || {
            shared_app.request_count() > count_before + 20
        })
        .await;
        edge.apply_table(round * 2 + 2, make_table(false)).await;
        is_reassigned.store(true, Ordering::SeqCst);
        for _ in 0..20 {
            assert_eq!(get(edge.http, OTHER_HOST, "/").await.text(), "b", "round {round}");
        }
        let results = load.stop().await;
        assert_eq!(results.failures, [""; 0], "round {round}");
        assert_eq!(results.counts_by_body.keys().collect::<Vec<_>>(), ["a"], "round {round}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_instance_does_not_reuse_old_connections() {
    let edge = Edge::start_single().await;
    let app = App::with_script("app", |mut conn| async move {
        let peer_address = conn.stream.peer_addr().unwrap().to_string();
        while conn.serve(&peer_address).await.is_some() {}
    })
    .await;
    let mut instance = target(1, 1, &app);
    let mut client = Client::connect(edge.http).await;
    let mut peer_addresses = Vec::new();
    for index in 1..6 {
        instance.endpoint.incarnation = format!("start {index}");
        edge.apply_table(index, table_with_targets(vec![instance.clone()])).await;
        let peer_address = client.get(HOST, "/").await.text();
        assert_eq!(
            client.get(HOST, "/").await.text(),
            peer_address,
            "the connection should be reused until the instance restarts"
        );
        peer_addresses.push(peer_address);
    }
    peer_addresses.sort();
    peer_addresses.dedup();
    assert_eq!(peer_addresses.len(), 5);
}

#[tokio::test(flavor = "multi_thread")]
async fn forwarded_request_fails_over_to_third_node() {
    check_forwarded_failover(TIMEOUT).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "timed"]
async fn forwarded_request_fails_over_to_third_node_timed() {
    check_forwarded_failover(MAX_FAILOVER_TIME).await;
}

async fn check_forwarded_failover(time_limit: Duration) {
    let authority = Authority::new();
    let edges = [
        EdgeBuilder::node(1).start(&authority).await,
        EdgeBuilder::node(2).start(&authority).await,
        EdgeBuilder::node(3).start(&authority).await,
    ];
    let [edge1, edge2, edge3] = &edges;
    let (exiting_app, _) = app_that_can_hang("dies", true).await;
    let healthy_app = App::start("lives").await;
    let backends = vec![choice(1, 2, 1)];
    edge1.apply_table(1, table(backends.clone(), vec![], &[edge2, edge3])).await;
    edge2.apply_table(1, table(backends, vec![target(2, 1, &exiting_app)], &[edge1, edge3])).await;
    let backends = vec![choice(1, 3, 1)];
    edge3.apply_table(1, table(backends.clone(), vec![target(3, 1, &healthy_app)], &[edge1, edge2])).await;
    let (get, post) = (spawn_request(edge1, "GET"), spawn_request(edge1, "POST"));
    wait_until("both requests are pending", || exiting_app.request_count() == 2).await;
    let start = Instant::now();
    edge2.apply_table(2, table(backends, vec![], &[edge1, edge3])).await;
    assert_eq!(expect_failover(get, start, time_limit).await, (200, "lives".to_owned()));
    let (status, text) = expect_failover(post, start, time_limit).await;
    assert_eq!(status, 502, "{text}");
    assert!(text.contains("the instance exited"), "{text}");
    assert_eq!((exiting_app.request_count(), healthy_app.request_count()), (2, 1));
    wait_until("one failure is counted", || edge1.traffic().failed() == 1).await;
}

//! Tests of slow and stalled clients, and of per-address connection limits.

use std::time::{Duration, Instant};

use temps_edge::Limits;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpSocket, TcpStream};

use crate::support::{
    App, Authority, Client, Edge, EdgeBuilder, HOST, choice, get, patient_limits, table, target, wait_until,
    with_timeout,
};

/// Starts two edges with these limits: node 1 runs the application, and node 2 forwards to node 1.
pub(crate) async fn start_edge_pair(limits: Limits, app: &App) -> [Edge; 2] {
    let authority = Authority::new();
    let app_edge = EdgeBuilder { limits, ..EdgeBuilder::node(1) }.start(&authority).await;
    let ingress = EdgeBuilder { limits, ..EdgeBuilder::node(2) }.start(&authority).await;
    app_edge.apply_table(1, table(vec![choice(1, 1, 1)], vec![target(1, 1, app)], &[&ingress])).await;
    ingress.apply_table(1, table(vec![choice(1, 1, 1)], vec![], &[&app_edge])).await;
    [app_edge, ingress]
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "timed"]
async fn allows_slow_body_and_times_out_stalled_body_timed() {
    let app = App::start("app").await;
    let limits = Limits { body_timeout: Duration::from_secs(1), ..patient_limits() };
    let [app_edge, ingress] = start_edge_pair(limits, &app).await;
    let framings = ["Content-Length: 6\r\n\r\n", "Transfer-Encoding: chunked\r\n\r\n2\r\n"];
    let cases = [&app_edge, &ingress].into_iter().flat_map(|edge| framings.map(|framing| (edge, framing)));
    futures_util::future::join_all(cases.map(async |(edge, framing)| {
        let request = format!("PUT / HTTP/1.1\r\nHost: {HOST}\r\n{framing}");
        let mut slow_client = Client::connect(edge.http).await;
        slow_client.send(format!("PUT / HTTP/1.1\r\nHost: {HOST}\r\nContent-Length: 6\r\n\r\n")).await;
        let mut stalled_client = Client::connect(edge.http).await;
        stalled_client.send(format!("{request}h")).await;
        let start = Instant::now();
        for _ in 0..6 {
            tokio::time::sleep(Duration::from_millis(400)).await;
            slow_client.send("x").await;
        }
        assert_eq!(
            slow_client.read_response().await.text(),
            "6",
            "a body that makes progress should not time out"
        );
        let response = stalled_client.read_response().await;
        assert_eq!((response.status, response.header("connection")), (408, Some("close")), "{framing:?}");
        assert!(stalled_client.read_to_end().await.is_empty());
        assert!(start.elapsed() < Duration::from_secs(10));
    }))
    .await;
    wait_until("nothing is in flight", || app_edge.in_flight(1) == 0).await;
    assert_eq!(
        app_edge.release_counts(1).failed() + app_edge.traffic().failed() + ingress.traffic().failed(),
        0
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn body_timeout_ignores_idle_streams_and_blocked_uploads() {
    let app = App::with_script("quiet", |mut conn| async move {
        while let Some(head) = conn.read_head().await {
            if head.path == "/events" {
                conn.send("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n").await;
                tokio::time::sleep(Duration::from_millis(2_500)).await;
                conn.send("1\r\nb\r\n0\r\n\r\n").await;
            } else if head.header("upgrade").is_some() {
                conn.send("HTTP/1.1 101 x\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n").await;
                while let Some(line) = conn.read_line().await {
                    conn.send(&line).await;
                }
            } else {
                // Pause reading for longer than the body timeout.
                let first_part = conn.read_bytes(5).await.unwrap();
                tokio::time::sleep(Duration::from_millis(2_500)).await;
                let second_part = conn.read_bytes(900_000).await.unwrap();
                conn.respond("200 OK", &(first_part.len() + second_part.len()).to_string()).await;
            }
        }
    })
    .await;
    let limits = Limits { body_timeout: Duration::from_secs(1), ..patient_limits() };
    for edge in start_edge_pair(limits, &app).await {
        let mut events_client = Client::connect(edge.http).await;
        events_client.send(format!("GET /events HTTP/1.1\r\nHost: {HOST}\r\n\r\n")).await;
        let mut tunnel = Client::connect(edge.http).await;
        tunnel
            .send(format!(
                "GET / HTTP/1.1\r\nHost: {HOST}\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\none\r\n"
            ))
            .await;
        assert_eq!(tunnel.read_head().await.unwrap().status, 101);
        assert_eq!(tunnel.read_until(b"\r\n").await.unwrap(), b"one\r\n");
        let mut upload_client = Client::connect(edge.http).await;
        let body = "x".repeat(900_005);
        let request = format!("PUT / HTTP/1.1\r\nHost: {HOST}\r\nContent-Length: 900005\r\n\r\n{body}");
        // The client sends the whole body. The body timeout must not fire while the application delays
        // reading it.
        upload_client.send(request).await;
        assert_eq!(events_client.read_response().await.text(), "ab");
        tunnel.send("two\r\n").await;
        assert_eq!(with_timeout("an echo", tunnel.read_until(b"\r\n")).await.unwrap(), b"two\r\n");
        assert_eq!(upload_client.read_response().await.text(), "900005");
    }
}

/// Connects a client that has a small receive buffer, sends a GET and returns the client.
async fn small_buffer_client(edge: &Edge) -> Client {
    let mut client = Client::connect_with_buffer(edge.http, 16 * 1024).await;
    client.send(format!("GET / HTTP/1.1\r\nHost: {HOST}\r\n\r\n")).await;
    client
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "timed"]
async fn serves_slow_reader_and_disconnects_non_reader_timed() {
    let app = App::with_script("endless", |mut conn| async move {
        conn.read_head().await;
        conn.send("HTTP/1.1 200 OK\r\nContent-Length: 1000000000\r\n\r\n").await;
        let chunk = "x".repeat(64 * 1024);
        while conn.send(&chunk).await.is_some() {}
    })
    .await;
    let limits = Limits { send_timeout: Duration::from_secs(2), ..patient_limits() };
    let [app_edge, ingress] = start_edge_pair(limits, &app).await;
    let mut slow_client = small_buffer_client(&app_edge).await;
    let stalled_clients = [small_buffer_client(&app_edge).await, small_buffer_client(&ingress).await];
    wait_until("all requests are in flight", || app_edge.in_flight(1) == 3).await;
    // Keep reading slowly on this client until the send timeout has disconnected the stalled clients.
    for _ in 0..50 {
        assert!(with_timeout("reading part of the body", slow_client.read_bytes(8 * 1024)).await.is_some());
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    wait_until("the non-reading clients are disconnected", || app_edge.in_flight(1) == 1).await;
    assert!(slow_client.read_bytes(1024 * 1024).await.is_some(), "the slow reader should still be served");
    drop((slow_client, stalled_clients));
    wait_until("nothing is in flight", || app_edge.in_flight(1) == 0).await;
    assert_eq!(app_edge.traffic().failed() + ingress.traffic().failed(), 0);
}

/// Connects from the loopback address `127.0.0.n`.
async fn connect_from(n: u8, edge: &Edge) -> Client {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(std::net::SocketAddr::from(([127, 0, 0, n], 0))).unwrap();
    Client::from_stream(socket.connect(edge.http).await.unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn limits_connections_per_address() {
    let app = App::start("app").await;
    let limits = Limits { max_per_address: 3, ..patient_limits() };
    let edge = EdgeBuilder { limits, ..EdgeBuilder::node(1) }.start(&Authority::new()).await;
    edge.apply_table(1, table(vec![choice(1, 1, 1)], vec![target(1, 1, &app)], &[])).await;
    let mut tunnel = connect_from(1, &edge).await;
    tunnel.send(format!("GET / HTTP/1.1\r\nHost: {HOST}\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n")).await;
    assert_eq!(tunnel.read_head().await.unwrap().status, 101);
    let mut clients = [connect_from(1, &edge).await, connect_from(1, &edge).await];
    for client in &mut clients {
        assert_eq!(client.get(HOST, "/").await.text(), "app");
    }
    let mut excess_client = connect_from(1, &edge).await;
    let _ =
        excess_client.stream.write_all(format!("GET / HTTP/1.1\r\nHost: {HOST}\r\n\r\n").as_bytes()).await;
    assert!(
        excess_client.try_read_response().await.is_none(),
        "a connection over the limit should be closed"
    );
    assert_eq!(
        connect_from(2, &edge).await.get(HOST, "/").await.text(),
        "app",
        "another address has its own limit"
    );
    assert_eq!(clients[0].get(HOST, "/").await.text(), "app", "existing connections should stay open");
    drop(tunnel);
    wait_until("the tunnel is closed", || edge.in_flight(1) == 0).await;
    // Retry, because the edge may take a moment to free the tunnel's connection slot.
    let mut new_client = loop {
        let mut client = connect_from(1, &edge).await;
        let _ = client.stream.write_all(format!("GET / HTTP/1.1\r\nHost: {HOST}\r\n\r\n").as_bytes()).await;
        if client.try_read_response().await.is_some() {
            break client;
        }
    };
    assert_eq!(new_client.get(HOST, "/").await.text(), "app", "the address is below its limit again");
}

/// Returns each edge's 99th percentile latency of 300 requests, each on a new connection. Both get their requests at the
/// same time, so that other load on the machine affects them alike.
async fn measure_p99_latencies(first: &Edge, second: &Edge) -> [Duration; 2] {
    let measure = async |edge: &Edge| {
        let start = Instant::now();
        assert_eq!(with_timeout("waiting for the response", get(edge.http, HOST, "/")).await.text(), "app");
        start.elapsed()
    };
    let mut latencies = (Vec::new(), Vec::new());
    for _ in 0..300 {
        latencies.extend([tokio::join!(measure(first), measure(second))]);
    }
    [latencies.0, latencies.1].map(|mut latencies: Vec<Duration>| {
        latencies.sort();
        latencies[latencies.len() * 99 / 100]
    })
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "timed"]
async fn slowloris_connections_do_not_delay_other_clients_timed() {
    let app = App::start("app").await;
    let start_edge = async || {
        let limits = Limits { max_per_address: 10_000, ..patient_limits() };
        let edge = EdgeBuilder { limits, ..EdgeBuilder::node(1) }.start(&Authority::new()).await;
        edge.apply_table(1, table(vec![choice(1, 1, 1)], vec![target(1, 1, &app)], &[])).await;
        edge
    };
    let (quiet_edge, edge) = (start_edge().await, start_edge().await);
    let mut slow_streams: Vec<TcpStream> = Vec::new();
    for _ in 0..2_000 {
        let mut stream = TcpStream::connect(edge.http).await.unwrap();
        stream.write_all(b"G").await.unwrap();
        slow_streams.push(stream);
    }
    let trickle_task = tokio::spawn(async move {
        let head = format!("ET / HTTP/1.1\r\nHost: {HOST}\r\nX: {}", "x".repeat(100));
        for byte in head.bytes() {
            // Each connection sends about one byte per second, staggered over that second.
            for batch in slow_streams.chunks_mut(100) {
                for stream in batch {
                    let _ = stream.write_all(&[byte]).await;
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    });
    let [baseline_p99, p99_under_load] = measure_p99_latencies(&quiet_edge, &edge).await;
    trickle_task.abort();
    // Allow twice the baseline, or 100 ms of noise on a busy machine.
    assert!(
        p99_under_load < (baseline_p99 * 2).max(Duration::from_millis(100)),
        "{baseline_p99:?} without the slow connections, and {p99_under_load:?} with them"
    );
}

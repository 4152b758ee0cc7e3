//! Tests of the access log.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde_json::{Value, json};
use tempfile::TempDir;
use temps_edge::{EdgeConfig, EdgeError};
use tokio::io::AsyncWriteExt;

use crate::support::{
    App, Authority, Client, Edge, EdgeBuilder, HOST, LoadGenerator, TIMEOUT, choice, config_in, get, table,
    target, wait_until,
};

/// Parses the complete lines logged so far.
fn read_entries(path: &Path) -> Vec<Value> {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    let complete_lines = text.rfind('\n').map_or("", |end| &text[..end]);
    complete_lines
        .split('\n')
        .filter(|line| !line.is_empty())
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

async fn wait_for_entry(path: &Path, n: usize) -> Value {
    wait_until("the request is logged", || read_entries(path).len() >= n).await;
    let entries = read_entries(path);
    assert_eq!(entries.len(), n, "{entries:?}");
    entries[n - 1].clone()
}

fn log_path(directory: &Arc<TempDir>) -> PathBuf {
    directory.path().join("access.log")
}

fn logging_edge_builder(node: u64) -> (EdgeBuilder, PathBuf) {
    let directory = Arc::new(tempfile::tempdir().unwrap());
    let path = log_path(&directory);
    (
        EdgeBuilder { directory: Some(directory), access_log: Some(path.clone()), ..EdgeBuilder::node(node) },
        path,
    )
}

async fn start_single_edge() -> (Edge, PathBuf) {
    let (builder, path) = logging_edge_builder(1);
    (builder.start(&Authority::new()).await, path)
}

#[tokio::test(flavor = "multi_thread")]
async fn logs_request_details_and_serving_instance() {
    let authority = Authority::new();
    let ((front_builder, front_log), (back_builder, back_log)) =
        (logging_edge_builder(1), logging_edge_builder(2));
    let front_edge = EdgeBuilder { trusted_proxies: vec!["127.0.0.2".parse().unwrap()], ..front_builder }
        .start(&authority)
        .await;
    let back_edge = back_builder.start(&authority).await;
    let app = App::start("app").await;
    front_edge.apply_table(1, table(vec![choice(7, 2, 1)], vec![], &[&back_edge])).await;
    back_edge.apply_table(1, table(vec![choice(7, 2, 1)], vec![target(5, 7, &app)], &[&front_edge])).await;
    let head =
        "Host: A.test:80\r\nX-Forwarded-For: 192.0.2.7\r\nX-Request-Id: {\"1\"}\r\nContent-Length: 6\r\n";
    for (edge, path, client, id) in
        [(&front_edge, &front_log, "192.0.2.7", Some("{\"1\"}")), (&back_edge, &back_log, "127.0.0.2", None)]
    {
        let mut balancer = Client::connect_from("127.0.0.2", edge.http).await;
        let mut request =
            format!("POST /p\"%0a\\?token=CANARY HTTP/1.1\r\n{head}User-Agent: \"").into_bytes();
        request.extend(b"\\n\x80\t{}\r\n\r\nCANARY");
        balancer.send(request).await;
        let response = balancer.read_response().await;
        assert_eq!(response.text(), "6");
        let mut entry = wait_for_entry(path, 1).await;
        assert_eq!(entry["request_id"], response.header("x-request-id").unwrap());
        assert!(id.is_none_or(|id| entry["request_id"] == id));
        let time = entry["time"].as_str().unwrap();
        assert!(time.len() == 24 && time.ends_with('Z') && time.as_bytes()[19] == b'.', "{time}");
        let (first_byte, duration) =
            (entry["first_byte_ms"].as_f64().unwrap(), entry["duration_ms"].as_f64().unwrap());
        assert!(
            0.0 < first_byte && first_byte <= duration && duration < TIMEOUT.as_secs_f64() * 1e3,
            "{first_byte} {duration}"
        );
        for variable_field in ["time", "request_id", "first_byte_ms", "duration_ms"] {
            entry.as_object_mut().unwrap().remove(variable_field);
        }
        let expected = json!({
            "client": client, "method": "POST", "host": "A.test:80", "path": "/p\"%0a\\", "status": 200,
            "bytes_in": 6, "bytes_out": 1, "environment": 1, "release": 7, "instance": 5, "node": 2,
            "protocol": "HTTP/1.1", "user_agent": "\"\\n\u{fffd}\t{}", "retries": 0, "error": null,
        });
        assert_eq!(entry, expected);
        assert!(!std::fs::read_to_string(path).unwrap().contains("CANARY"));
    }
    // Only the edge that accepts a request logs it. Forwarded requests are not logged again.
    assert_eq!((read_entries(&front_log).len(), read_entries(&back_log).len()), (1, 1));
    let leaked_headers =
        app.requests().iter().filter(|head| head.raw.to_lowercase().contains("temps-")).count();
    assert_eq!(leaked_headers, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn logs_failures_with_their_reason() {
    let authority = Authority::new();
    let ((back_builder, back_log), (front_builder, front_log)) =
        (logging_edge_builder(1), logging_edge_builder(2));
    let (back_edge, front_edge) =
        (back_builder.start(&authority).await, front_builder.start(&authority).await);
    let app = App::with_script("app", |mut conn| async move {
        while let Some(head) = conn.read_head().await {
            match head.path.as_str() {
                "/half" => {
                    conn.send("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf").await;
                    return;
                }
                "/hang" => while conn.fill_buffer().await.is_some() {},
                _ => return conn.reset(),
            }
        }
    })
    .await;
    back_edge.apply_table(1, table(vec![choice(1, 1, 1)], vec![target(1, 1, &app)], &[&front_edge])).await;
    front_edge.apply_table(1, table(vec![choice(1, 1, 1)], vec![], &[&back_edge])).await;
    for (edge, log) in [(&back_edge, &back_log), (&front_edge, &front_log)] {
        let assert_entry = |entry: &Value, status: Value, bytes: u64, instance: Value, error: &str| {
            let message = entry["error"].as_str().unwrap();
            assert!(message.contains(error), "{entry}");
            assert_eq!((&entry["status"], &entry["bytes_out"]), (&status, &json!(bytes)), "{entry}");
            assert_eq!(entry["instance"], instance, "{entry}");
        };
        let response = get(edge.http, "b.test", "/").await;
        let entry = wait_for_entry(log, 1).await;
        assert_entry(
            &entry,
            json!(404),
            response.body.len() as u64,
            Value::Null,
            "no application is served at b.test",
        );
        assert_eq!((&entry["environment"], &entry["node"]), (&Value::Null, &Value::Null));
        let mut client = Client::connect(edge.http).await;
        client.send(format!("POST / HTTP/1.1\r\nHost: {HOST}\r\nContent-Length: 1\r\n\r\nx")).await;
        let response = client.read_response().await;
        let entry = wait_for_entry(log, 2).await;
        assert_entry(&entry, json!(502), response.body.len() as u64, Value::Null, "failed before responding");
        assert_eq!(entry["environment"], 1);
        let mut client = Client::connect(edge.http).await;
        client.send(format!("GET /half HTTP/1.1\r\nHost: {HOST}\r\n\r\n")).await;
        client.read_to_end().await;
        assert_entry(&wait_for_entry(log, 3).await, json!(200), 4, json!(1), "the response was interrupted");
        let mut client = Client::connect(edge.http).await;
        let initial_count = app.request_count();
        client.send(format!("GET /hang HTTP/1.1\r\nHost: {HOST}\r\n\r\n")).await;
        wait_until("the request reaches the application", || app.request_count() > initial_count).await;
        drop(client);
        assert_entry(&wait_for_entry(log, 4).await, Value::Null, 0, Value::Null, "the client left");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn logs_retries() {
    let (edge, log) = start_single_edge().await;
    let (dead_app, app) = (App::start("gone").await, App::start("app").await);
    dead_app.stop_listening().await;
    let targets = vec![target(1, 1, &dead_app), target(2, 1, &app)];
    edge.apply_table(1, table(vec![choice(1, 1, 2)], targets, &[])).await;
    let mut entry_count = 0;
    loop {
        assert_eq!(get(edge.http, HOST, "/").await.text(), "app");
        entry_count += 1;
        let entry = wait_for_entry(&log, entry_count).await;
        assert_eq!(entry["instance"], 2);
        if entry["retries"] == 1 {
            break;
        }
        assert_eq!(entry["retries"], 0, "{entry}");
        assert!(entry_count < 20, "the dead instance was never tried");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn logs_tunnel_when_it_closes() {
    let (edge, log) = start_single_edge().await;
    let app = App::start("app").await;
    edge.apply_table(1, table(vec![choice(1, 1, 1)], vec![target(1, 1, &app)], &[])).await;
    let mut client = Client::connect(edge.http).await;
    client
        .send(format!("GET /echo HTTP/1.1\r\nHost: {HOST}\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n"))
        .await;
    assert_eq!(client.read_response().await.status, 101);
    client.send("12345").await;
    assert_eq!(client.read_bytes(15).await.unwrap(), b"hello app\n12345");
    // The tunnel is logged only when it closes, so a later request appears in the log first.
    get(edge.http, HOST, "/").await;
    assert_eq!(wait_for_entry(&log, 1).await["status"], 200);
    client.stream.shutdown().await.unwrap();
    drop(client);
    let entry = wait_for_entry(&log, 2).await;
    assert_eq!(
        (&entry["status"], &entry["bytes_in"], &entry["bytes_out"]),
        (&json!(101), &json!(5), &json!(15))
    );
    assert_eq!(entry["instance"], 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn reopens_log_after_rotation() {
    let (edge, log) = start_single_edge().await;
    let app = App::start("app").await;
    edge.apply_table(1, table(vec![choice(1, 1, 1)], vec![target(1, 1, &app)], &[])).await;
    let mut client = Client::connect(edge.http).await;
    client.get(HOST, "/one").await;
    wait_for_entry(&log, 1).await;
    let rotated_log = log.with_extension("1");
    std::fs::rename(&log, &rotated_log).unwrap();
    client.get(HOST, "/two").await;
    assert_eq!(wait_for_entry(&log, 1).await["path"], "/two");
    assert_eq!(read_entries(&rotated_log).len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn successor_edge_appends_to_same_log() {
    let (mut edge, log) = start_single_edge().await;
    let app = App::start("app").await;
    let make_table = || table(vec![choice(1, 1, 1)], vec![target(1, 1, &app)], &[]);
    edge.apply_table(1, make_table()).await;
    let load = LoadGenerator::start(&[edge.http], 8, "/slow?1");
    wait_until("the load runs", || load.total() > 50).await;
    let mut config: EdgeConfig = config_in(edge.directory.path().to_owned());
    config.takeover = Some(edge.socket());
    config.access_log = Some(log.clone());
    let successor: std::thread::JoinHandle<Result<(), EdgeError>> =
        std::thread::spawn(move || temps_edge::run(config));
    let predecessor = edge.thread.replace(successor).unwrap();
    wait_until("the previous edge exits", || predecessor.is_finished()).await;
    predecessor.join().unwrap().unwrap();
    edge.apply_table(2, make_table()).await;
    let total = load.total();
    wait_until("the load runs", || load.total() > total + 50).await;
    let results = load.stop().await;
    assert_eq!(results.failures, [""; 0]);
    // Stopping the edge flushes the log.
    edge.stop().await;
    let success_count =
        read_entries(&log).iter().filter(|line| line["status"] == 200 && line["error"].is_null()).count();
    assert_eq!(success_count, results.total());
}

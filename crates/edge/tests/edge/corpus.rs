//! A corpus of raw HTTP requests, each with the requests that the application must receive. Every case runs
//! through the application's local edge and through another node's edge.
//!
//! Each request is followed by `GET /next`, because request smuggling exploits disagreement about where one
//! request ends and the next begins.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use temps_core::model::EnvironmentId;
use temps_core::routing::table::{ByEnvironment, Route, Table};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::support::{App, Authority, Client, Edge, EdgeBuilder, TIMEOUT, choice, table, target};

mod cases;

pub(crate) use self::cases::CASES;

/// A raw request and its expected outcome. `@` in the request stands for the host name.
pub(crate) struct Case {
    pub(crate) name: &'static str,
    pub(crate) request: &'static [u8],
    /// Method, path, body framing and body of each request that the application must receive.
    pub(crate) received: &'static [&'static str],
    /// Expected status of each response, followed by `end` if the connection then closes.
    pub(crate) statuses: &'static str,
}

/// An application that records complete requests.
struct RecordingApp {
    app: App,
    received_requests: Arc<Mutex<Vec<String>>>,
}

impl RecordingApp {
    async fn start(n: usize) -> Self {
        let received_requests: Arc<Mutex<Vec<String>>> = Arc::default();
        let log = Arc::clone(&received_requests);
        let app = App::with_script(&format!("w{n}"), move |mut conn| {
            let log = Arc::clone(&log);
            async move {
                while let Some(head) = conn.read_head().await {
                    let mut line = format!("{} {}", head.method, head.path);
                    // Treat an empty body like no body.
                    for length in head.header_values("content-length").iter().filter(|length| *length != "0")
                    {
                        line.push_str(&format!(" length={length}"));
                    }
                    for coding in head.header_values("transfer-encoding") {
                        line.push_str(&format!(" {coding}"));
                    }
                    // Do not record a request whose body is incomplete.
                    let Some(body) = conn.read_body(&head).await else { return };
                    if !body.is_empty() {
                        line.push_str(&format!(" {:?}", String::from_utf8_lossy(&body)));
                    }
                    for trailer in conn.trailers.drain(..) {
                        line.push_str(&format!(" {trailer}"));
                    }
                    log.lock().push(line);
                    let response = if head.method == "HEAD" {
                        "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n"
                    } else {
                        "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
                    };
                    if conn.send(response).await.is_none() {
                        return;
                    }
                }
            }
        })
        .await;
        Self { app, received_requests }
    }
}

fn host(n: usize) -> String {
    format!("c{n}.test")
}

/// Returns the routes for `local_node`, one per test case. All applications run on `app_node`.
fn routes(recorders: &[RecordingApp], app_node: u64, local_node: u64) -> ByEnvironment<Route> {
    let route = |(n, recorder): (usize, &RecordingApp)| {
        let number = n as u64 + 1;
        Route {
            environment: EnvironmentId(number),
            hosts: vec![host(n)],
            path_prefix: "/".to_owned(),
            backends: vec![choice(number, app_node, 1)],
            local_targets: if app_node == local_node {
                vec![target(number, number, &recorder.app)]
            } else {
                Vec::new()
            },
            ..Route::default()
        }
    };
    recorders.iter().enumerate().map(route).collect()
}

/// Sends a case and returns the response statuses, followed by `end` if the connection closed.
async fn send_case(edge: &Edge, n: usize, case: &Case) -> String {
    let mut bytes = Vec::new();
    for (i, part) in case.request.split(|byte| *byte == b'@').enumerate() {
        if i > 0 {
            bytes.extend(host(n).as_bytes());
        }
        bytes.extend(part);
    }
    bytes.extend(format!("GET /next HTTP/1.1\r\nHost: {}\r\n\r\n", host(n)).as_bytes());
    let mut client = Client::connect(edge.http).await;
    // The edge may reject the request before all of it is written.
    let _ = client.stream.write_all(&bytes).await;
    let (mut bytes, mut buf) = (Vec::new(), [0; 4096]);
    loop {
        let mut statuses = parse_statuses(&bytes);
        let expects_more = statuses.len() < case.statuses.split_whitespace().count();
        let timeout = if expects_more { TIMEOUT } else { IDLE_TIMEOUT };
        match tokio::time::timeout(timeout, client.stream.read(&mut buf)).await {
            Ok(Ok(n @ 1..)) => bytes.extend(&buf[..n]),
            result => {
                statuses.extend(result.is_ok().then(|| "end".to_owned()));
                return statuses.join(" ");
            }
        }
    }
}

fn parse_statuses(responses: &[u8]) -> Vec<String> {
    let parse_status =
        |line: &str| Some(line.trim_start_matches("ok").strip_prefix("HTTP/1.")?.get(2..5)?.to_owned());
    String::from_utf8_lossy(responses).split("\r\n").filter_map(parse_status).collect()
}

/// How long to watch for surplus responses after the expected ones.
const IDLE_TIMEOUT: Duration = Duration::from_millis(1_500);

async fn run_cases(edge: &Edge, recorders: &[RecordingApp], label: &str) -> Vec<String> {
    let requests = CASES.iter().enumerate().map(|(n, case)| send_case(edge, n, case));
    let statuses = futures_util::future::join_all(requests).await;
    let mut mismatches = Vec::new();
    for ((case, statuses), recorder) in CASES.iter().zip(statuses).zip(recorders) {
        let received_requests = std::mem::take(&mut *recorder.received_requests.lock());
        if received_requests != case.received || statuses != case.statuses {
            mismatches.push(format!(
                "{label}: {}\n    received {received_requests:?}\n    expected {:?}\n    statuses {statuses:?}, expected {:?}",
                case.name, case.received, case.statuses
            ));
        }
    }
    mismatches
}

#[tokio::test(flavor = "multi_thread")]
async fn frames_every_corpus_request_unambiguously() {
    let authority = Authority::new();
    let (ingress, app_edge) =
        (EdgeBuilder::node(1).start(&authority).await, EdgeBuilder::node(2).start(&authority).await);
    let mut recorders = Vec::new();
    for n in 0..CASES.len() {
        recorders.push(RecordingApp::start(n).await);
    }
    let table = |app_node, local_node, peer| Table {
        routes: routes(&recorders, app_node, local_node),
        ..table(vec![], vec![], &[peer])
    };
    ingress.apply_table(1, table(2, 1, &app_edge)).await;
    app_edge.apply_table(1, table(2, 2, &ingress)).await;
    let mut mismatches = run_cases(&app_edge, &recorders, "local edge").await;
    mismatches.extend(run_cases(&ingress, &recorders, "remote edge").await);
    assert!(mismatches.is_empty(), "{} of {}:\n{}", mismatches.len(), CASES.len() * 2, mismatches.join("\n"));
    assert!(CASES.len() >= 80, "{} cases", CASES.len());
}

//! Fuzz test: whatever bytes a client sends, the application receives only unambiguous requests, and the
//! client gets a response to each of them.
//!
//! The inputs are fixed, unless `TEMPS_FUZZ_SEED` or `TEMPS_SIM_SEED` sets the seed, or `TEMPS_NEW_SEEDS=1` draws one.
//! `TEMPS_FUZZ_SECONDS` sets a minimum duration.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use temps_core::model::EnvironmentId;
use temps_core::routing::table::{ByEnvironment, Route, Table};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use self::mutate::{Rng, mutate, shrink};
use crate::corpus::CASES;
use crate::support::{App, Authority, Client, Edge, EdgeBuilder, TIMEOUT, choice, table, target};
use parser::{ParseStatus, expects_continue, find_bytes, parse_request};

mod mutate;
mod parser;

/// Number of parallel fuzzing tasks ("lanes"). Each lane has its own application. Half of the lanes send
/// their requests through a second node.
const LANE_COUNT: usize = 24;

/// Minimum number of inputs per lane.
const MIN_ITERATIONS: u64 = 20;

/// Idle time after which no more responses are expected.
const IDLE_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The sequence numbers of the requests that an application received in full, and the application's parse
/// errors.
#[derive(Debug, Default)]
struct RequestLog {
    count: usize,
    completed_requests: Vec<String>,
    errors: Vec<String>,
}

struct FuzzLane {
    host: String,
    app: App,
    request_log: Arc<Mutex<RequestLog>>,
}

impl FuzzLane {
    async fn start(n: usize) -> Self {
        let request_log = Arc::<Mutex<RequestLog>>::default();
        let log = Arc::clone(&request_log);
        let app = App::with_script(&format!("l{n}"), move |mut conn| {
            let log = Arc::clone(&log);
            async move {
                let (mut bytes, mut buf, mut sent_continue) = (Vec::new(), vec![0; 16 * 1024], false);
                loop {
                    match parse_request(&bytes) {
                        Ok(ParseStatus::Complete(length)) => {
                            drop(bytes.drain(..length));
                            sent_continue = false;
                            let number = {
                                let mut log = log.lock();
                                log.count += 1;
                                let number = log.count.to_string();
                                log.completed_requests.push(number.clone());
                                number
                            };
                            // Without a body, the same response is valid for every request method.
                            let response = format!(
                                "HTTP/1.1 200 OK\r\nX-Number: {number};\r\nContent-Length: 0\r\n\r\n"
                            );
                            if conn.send(&response).await.is_none() {
                                return;
                            }
                            continue;
                        }
                        Ok(ParseStatus::Partial(true)) if !sent_continue && expects_continue(&bytes) => {
                            sent_continue = true;
                            conn.send("HTTP/1.1 100 Continue\r\n\r\n").await;
                        }
                        Ok(ParseStatus::Partial(_)) => {}
                        Err(reason) => {
                            let text = String::from_utf8_lossy(&bytes).into_owned();
                            log.lock().errors.push(format!("{reason}: {text:?}"));
                            return;
                        }
                    }
                    match conn.stream.read(&mut buf).await {
                        Ok(n @ 1..) => bytes.extend(&buf[..n]),
                        Ok(_) | Err(_) => return,
                    }
                }
            }
        })
        .await;
        Self { host: format!("l{n}.test"), app, request_log }
    }

    /// Sends `bytes` through `edge` and returns a description of the violation, if there is one.
    async fn check_input(&self, edge: &Edge, bytes: &[u8]) -> Option<String> {
        {
            let mut log = self.request_log.lock();
            log.completed_requests.clear();
            log.errors.clear();
        }
        let mut client = Client::connect(edge.http).await;
        let mut input = Vec::new();
        for (n, part) in bytes.split(|byte| *byte == b'@').enumerate() {
            if n > 0 {
                input.extend(self.host.as_bytes());
            }
            input.extend(part);
        }
        // This final request usually closes the connection.
        input.extend(
            format!("GET /end HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n\r\n", self.host).as_bytes(),
        );
        let _ = client.stream.write_all(&input).await;
        let (mut responses, mut buf) = (Vec::new(), vec![0; 16 * 1024]);
        let mut timeout = IDLE_TIMEOUT;
        loop {
            match tokio::time::timeout(timeout, client.stream.read(&mut buf)).await {
                Ok(Ok(n @ 1..)) => responses.extend(&buf[..n]),
                Ok(_) => break,
                // On a busy machine, outstanding responses may need more time.
                Err(_) if timeout == IDLE_TIMEOUT && self.find_violation(&responses).is_some() => {
                    timeout = TIMEOUT
                }
                // The edge is probably waiting for the rest of a request. Drain the connection in case it is
                // only slow, so that its work is not attributed to the next input.
                Err(_) => {
                    let _ = client.stream.shutdown().await;
                    responses.extend(client.read_to_end().await);
                    break;
                }
            }
        }
        self.find_violation(&responses)
    }

    fn find_violation(&self, responses: &[u8]) -> Option<String> {
        let log = self.request_log.lock();
        let mut response_numbers = Vec::new();
        let mut rest = responses;
        while let Some(pos) = find_bytes(rest, b"x-number: ") {
            rest = &rest[pos + 10..];
            let end = find_bytes(rest, b";").unwrap_or(0);
            response_numbers.push(String::from_utf8_lossy(&rest[..end]).into_owned());
        }
        if let Some(error) = log.errors.first() {
            return Some(error.clone());
        }
        (response_numbers != log.completed_requests).then(|| {
            format!(
                "the application received {:?}, but the client got responses to {response_numbers:?}",
                log.completed_requests
            )
        })
    }
}

async fn start_lanes() -> (Vec<FuzzLane>, Edge, Edge) {
    let authority = Authority::new();
    let (ingress, app_edge) =
        (EdgeBuilder::node(1).start(&authority).await, EdgeBuilder::node(2).start(&authority).await);
    let mut lanes = Vec::new();
    for n in 0..LANE_COUNT {
        lanes.push(FuzzLane::start(n).await);
    }
    let routes = |local_node: u64| -> ByEnvironment<Route> {
        let route = |(n, lane): (usize, &FuzzLane)| {
            let number = n as u64 + 1;
            Route {
                environment: EnvironmentId(number),
                hosts: vec![lane.host.clone()],
                path_prefix: "/".to_owned(),
                backends: vec![choice(number, 2, 1)],
                local_targets: if local_node == 2 {
                    vec![target(number, number, &lane.app)]
                } else {
                    Vec::new()
                },
                ..Route::default()
            }
        };
        lanes.iter().enumerate().map(route).collect()
    };
    ingress.apply_table(1, Table { routes: routes(1), ..table(vec![], vec![], &[&app_edge]) }).await;
    app_edge.apply_table(1, Table { routes: routes(2), ..table(vec![], vec![], &[&ingress]) }).await;
    (lanes, ingress, app_edge)
}

fn env_u64(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|value| value.parse().expect("a whole number"))
}

// Printing is allowed here, so that long fuzzing runs can report how many inputs they tried.
#[allow(clippy::print_stdout)]
#[tokio::test(flavor = "multi_thread")]
async fn mutated_requests_cannot_smuggle_a_request() {
    let seconds = env_u64("TEMPS_FUZZ_SECONDS").unwrap_or(0);
    let default_seed = if env_u64("TEMPS_NEW_SEEDS") == Some(1) { rand::random::<u32>().into() } else { 1 };
    let seed = env_u64("TEMPS_FUZZ_SEED").or_else(|| env_u64("TEMPS_SIM_SEED")).unwrap_or(default_seed);
    println!("TEMPS_FUZZ_SEED={seed}");
    let seeds: Vec<&[u8]> = CASES.iter().map(|case| case.request).collect();
    let (lanes, ingress, app_edge) = start_lanes().await;
    let deadline = Instant::now() + Duration::from_secs(seconds);
    let lane_totals = futures_util::future::join_all(lanes.iter().enumerate().map(async |(n, lane)| {
        let edge = if n % 2 == 0 { &ingress } else { &app_edge };
        let mut rng = Rng::new(seed.wrapping_mul(1_000) + n as u64);
        let (mut iterations, mut request_count) = (0_u64, 0_usize);
        while Instant::now() < deadline || iterations < MIN_ITERATIONS {
            let bytes = mutate(&mut rng, &seeds);
            iterations += 1;
            request_count += lane.request_log.lock().completed_requests.len();
            if let Some(violation) = lane.check_input(edge, &bytes).await {
                println!("{violation}\n  {}", bytes.escape_ascii());
                let minimal_input =
                    shrink(bytes.clone(), async |candidate| lane.check_input(edge, candidate).await.is_some()).await;
                panic!(
                    "with TEMPS_FUZZ_SEED={seed}, in lane {n} after {iterations} inputs:\n  {violation}\n  {}\n  minimized from {}",
                    minimal_input.escape_ascii(),
                    bytes.escape_ascii()
                );
            }
        }
        (iterations, request_count)
    }))
    .await;
    let (iterations, request_count) =
        lane_totals.iter().fold((0, 0), |sum, lane| (sum.0 + lane.0, sum.1 + lane.1));
    println!("{iterations} inputs tried, {request_count} requests received, seed {seed}");
    assert!(
        request_count as u64 > iterations / 20,
        "only {request_count} requests received from {iterations} inputs"
    );
}

#[test]
fn strict_parser_rejects_ambiguous_requests() {
    let request = |suffix: &str| {
        format!(
            "GET / HTTP/1.1\r\nhost: a\r\nx-forwarded-for: b\r\nx-forwarded-proto: http\r\nx-forwarded-host: a\r\nx-forwarded-port: 80\r\nx-real-ip: b\r\nx-request-id: c\r\n{suffix}"
        )
    };
    assert!(matches!(parse_request(request("\r\n").as_bytes()), Ok(ParseStatus::Complete(_))));
    assert!(matches!(
        parse_request(request("content-length: 2\r\n\r\nx").as_bytes()),
        Ok(ParseStatus::Partial(true))
    ));
    assert!(matches!(
        parse_request(request("transfer-encoding: chunked\r\n\r\n2\r\nab\r\n0\r\n\r\n").as_bytes()),
        Ok(ParseStatus::Complete(_))
    ));
    for invalid_suffix in [
        "host: b\r\n\r\n",
        "content-length: 02\r\n\r\nab",
        "content-length: 2\r\ntransfer-encoding: chunked\r\n\r\n",
        "transfer-encoding: gzip, chunked\r\n\r\n",
        "transfer-encoding: chunked\r\n\r\n2;x\r\nab\r\n0\r\n\r\n",
        "transfer-encoding: chunked\r\n\r\n2\r\nabc\r\n0\r\n\r\n",
        "transfer-encoding: chunked\r\n\r\n0\r\nhost: b\r\n\r\n",
        "x-forwarded-for: c\r\n\r\n",
        "temps-release: 1\r\n\r\n",
        "keep-alive: 1\r\n\r\n",
        "connection: close\r\n\r\n",
        "te: gzip\r\n\r\n",
        "a: b\rc\r\n\r\n",
        "a: b\nc: d\r\n\r\n",
        " a: b\r\n\r\n",
    ] {
        assert!(parse_request(request(invalid_suffix).as_bytes()).is_err(), "{invalid_suffix:?}");
    }
}

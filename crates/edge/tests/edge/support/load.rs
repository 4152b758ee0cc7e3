//! A load generator. Its clients never retry, and half of them open a new connection for each request.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinHandle;

use super::{Client, HOST};

/// Results of a load run: response counts by body, and failures.
#[derive(Debug, Default)]
pub(crate) struct LoadResults {
    pub(crate) counts_by_body: BTreeMap<String, usize>,
    pub(crate) failures: Vec<String>,
}

impl LoadResults {
    pub(crate) fn total(&self) -> usize {
        self.counts_by_body.values().sum()
    }

    fn record(&mut self, result: Result<String, String>, new_connection: bool) {
        match result {
            Ok(body) => *self.counts_by_body.entry(body).or_default() += 1,
            Err(error) => self.failures.push(format!("{error} (new connection: {new_connection})")),
        }
    }
}

pub(crate) struct LoadGenerator {
    is_stopped: Arc<AtomicBool>,
    results: Arc<Mutex<LoadResults>>,
    clients: Vec<JoinHandle<()>>,
}

impl LoadGenerator {
    /// Starts `client_count` clients, spread over `edges`. Each sends a GET every few milliseconds.
    pub(crate) fn start(edges: &[SocketAddr], client_count: usize, path: &'static str) -> Self {
        Self::spawn_clients(edges, client_count, format!("GET {path} HTTP/1.1\r\nHost: {HOST}\r\n\r\n"))
    }

    /// Like [`Self::start`], but sends POST requests, which must not be retried.
    pub(crate) fn start_posts(edges: &[SocketAddr], client_count: usize, path: &'static str) -> Self {
        let head = format!("POST {path} HTTP/1.1\r\nHost: {HOST}\r\nContent-Length: 5\r\n\r\n");
        Self::spawn_clients(edges, client_count, head + "hello")
    }

    fn spawn_clients(edges: &[SocketAddr], client_count: usize, request: String) -> Self {
        let is_stopped = Arc::new(AtomicBool::new(false));
        let results = Arc::new(Mutex::new(LoadResults::default()));
        let clients = (0..client_count)
            .map(|n| {
                let (stopped, results) = (Arc::clone(&is_stopped), Arc::clone(&results));
                let address = edges[n % edges.len()];
                let request = request.clone();
                let uses_new_connection = (n / edges.len()).is_multiple_of(2);
                tokio::spawn(async move {
                    let mut client = None;
                    while !stopped.load(Ordering::SeqCst) {
                        let result = send_request(address, &mut client, &request).await;
                        if result.is_err() {
                            client = None;
                        }
                        results.lock().record(result, uses_new_connection);
                        if uses_new_connection {
                            client = None;
                        }
                        tokio::time::sleep(Duration::from_millis(4)).await;
                    }
                })
            })
            .collect();
        Self { is_stopped, results, clients }
    }

    /// Returns the number of responses received so far whose body equals `body`.
    pub(crate) fn count_with_body(&self, body: &str) -> usize {
        self.results.lock().counts_by_body.get(body).copied().unwrap_or(0)
    }

    pub(crate) fn total(&self) -> usize {
        self.results.lock().total()
    }

    pub(crate) async fn stop(self) -> LoadResults {
        self.is_stopped.store(true, Ordering::SeqCst);
        for client in self.clients {
            client.await.unwrap();
        }
        std::mem::take(&mut self.results.lock())
    }
}

async fn send_request(
    address: SocketAddr,
    idle_client: &mut Option<Client>,
    request: &str,
) -> Result<String, String> {
    let mut client = match idle_client.take() {
        Some(client) => client,
        None => Client::try_connect(address).await.map_err(|error| format!("connect: {error}"))?,
    };
    tokio::io::AsyncWriteExt::write_all(&mut client.stream, request.as_bytes())
        .await
        .map_err(|error| format!("send: {error}"))?;
    let response = client.try_read_response().await.ok_or("no response")?;
    if response.status != 200 {
        return Err(format!("status {}: {}", response.status, response.text()));
    }
    if response.header("connection") != Some("close") {
        *idle_client = Some(client);
    }
    Ok(response.text())
}

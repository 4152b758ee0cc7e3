//! Registers stored in a cluster, and clients that read and write them through the HTTP API of any node while
//! recording the history.
//!
//! Each register is an environment variable in a project that is never deployed.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use http::Method;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use super::http_client::{HttpClient, HttpResponse};
use super::linearizability::{Action, Operation};
use crate::cluster::Cluster;
use crate::cluster::deployment::{json_list, json_str};
use crate::error::{Context, Result, TestError};
use crate::wait;

pub const REGISTER_NAMES: [&str; 3] = ["A", "B", "C"];

const PROJECT: &str = "registers";

/// The host name that every node's certificate contains.
const HOST: &str = "cluster.temps.internal";

/// How long a client waits for a response before it considers the response lost.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a client retries a request that must eventually succeed.
const RETRY_TIMEOUT: Duration = Duration::from_secs(40);

/// Number of recent writes that a client may replay. Older writes are excluded because their idempotency keys
/// expire.
const REPLAY_WINDOW: usize = 20;

/// Maximum delay between two operations of a client, in milliseconds.
const MAX_DELAY_MS: u64 = 40;

/// Number of audit log entries per response.
const AUDIT_PAGE_SIZE: usize = 1_000;

/// The registers of one cluster, with the history of all client operations.
#[derive(Debug)]
pub struct Registers {
    nodes: Vec<(String, SocketAddr)>,
    ca_pem: String,
    authorization: String,
    started: Instant,
    history: Mutex<Vec<Operation>>,
    acknowledged_writes: AtomicUsize,
}

impl Registers {
    /// Creates a handle to the cluster's registers. In a new cluster, all registers are unset.
    pub fn new(cluster: &Cluster) -> Result<Self> {
        cluster.create_project(PROJECT)?;
        let ca_path = cluster.nodes[0].dir().join("identity/ca.pem");
        Ok(Self {
            nodes: cluster.nodes.iter().map(|node| (node.name.clone(), node.config.listen_addr)).collect(),
            ca_pem: std::fs::read_to_string(&ca_path).context(ca_path.display())?,
            authorization: format!("Bearer {}", cluster.cli().token),
            started: Instant::now(),
            history: Mutex::default(),
            acknowledged_writes: AtomicUsize::new(0),
        })
    }

    /// Returns a client whose random choices are determined by `number` and `seed`.
    #[must_use]
    pub fn client(&self, number: usize, seed: u64) -> Client<'_> {
        let rng = StdRng::seed_from_u64(seed ^ (number as u64) << 32);
        let connections = self.nodes.iter().map(|_| None).collect();
        Client { registers: self, number, rng, connections, writes: Vec::new() }
    }

    /// Returns all operations recorded so far.
    #[must_use]
    pub fn history(&self) -> Vec<Operation> {
        self.history.lock().clone()
    }

    /// Returns the number of writes acknowledged so far.
    #[must_use]
    pub fn acknowledged_writes(&self) -> usize {
        self.acknowledged_writes.load(Ordering::SeqCst)
    }

    /// Returns the current time on the history's clock.
    #[must_use]
    pub fn now(&self) -> Duration {
        self.started.elapsed()
    }
}

/// A client that performs one operation at a time.
#[derive(Debug)]
pub struct Client<'a> {
    registers: &'a Registers,
    number: usize,
    rng: StdRng,
    /// Open connections, indexed by node.
    connections: Vec<Option<HttpClient>>,
    /// The register and value of each write by this client.
    writes: Vec<(&'static str, String)>,
}

impl Client<'_> {
    /// Sleeps briefly, then writes, reads, or replays a recent write. Fails if a node refuses the request.
    pub fn step(&mut self) -> Result {
        wait::sleep(Duration::from_millis(self.rng.random_range(0..MAX_DELAY_MS)))?;
        let node = self.random_node();
        match self.rng.random_range(0..10) {
            0..4 => {
                let register = REGISTER_NAMES[self.rng.random_range(0..REGISTER_NAMES.len())];
                let skip_retry = self.rng.random_ratio(1, 4);
                self.write(register, skip_retry).map(drop)
            }
            4 => {
                let replayed_write =
                    self.writes.iter().rev().nth(self.rng.random_range(0..REPLAY_WINDOW)).cloned();
                replayed_write
                    .map_or(Ok(()), |(register, value)| self.set(node, register, &value, &value).map(drop))
            }
            _ => self.read(node).map(drop),
        }
    }

    /// Writes a new value through a random node and returns the value. If the response is lost, retries on
    /// random nodes with the same idempotency key, unless `skip_retry` is set.
    ///
    /// # Errors
    /// Fails if a node refuses the write, or if no node acknowledges it within `RETRY_TIMEOUT`.
    pub fn write(&mut self, register: &'static str, skip_retry: bool) -> Result<String> {
        let value = format!("W{}_{}", self.number, self.writes.len());
        self.writes.push((register, value.clone()));
        let started = self.registers.now();
        loop {
            let node = self.random_node();
            let is_acknowledged = self.set(node, register, &value, &value)?;
            let now = self.registers.now();
            if is_acknowledged || skip_retry {
                self.record(
                    node,
                    register,
                    Action::Write(value.clone()),
                    started,
                    is_acknowledged.then_some(now),
                );
                return Ok(value);
            }
            if wait::is_interrupted() || now > started + RETRY_TIMEOUT {
                return Err(TestError::new(format!("no node acknowledged {register} = {value}")));
            }
        }
    }

    /// Sends one write to a node with an idempotency key, and returns whether the node acknowledged it. Fails
    /// if the node refuses it.
    pub fn set(&mut self, node: usize, register: &str, value: &str, key: &str) -> Result<bool> {
        // The audit log records names but not values, so also remove a nonexistent variable whose name
        // identifies this write.
        let body = json!({ "set": { register: value }, "remove": [value] }).to_string();
        let headers = [("content-type", "application/json"), ("idempotency-key", key)];
        Ok(self.request(node, Method::PATCH, &variables_path(), &headers, &body)?.is_some())
    }

    /// Reads all registers from a node, and returns whether it sent a response that is not marked stale.
    /// Fails if the node refuses the read.
    pub fn read(&mut self, node: usize) -> Result<bool> {
        let started = self.registers.now();
        let response =
            self.request(node, Method::GET, &format!("{}?values=true", variables_path()), &[], "")?;
        let ended_at = Some(self.registers.now());
        let Some(response) = response.filter(|response| response.header("temps-stale").is_empty()) else {
            return Ok(false);
        };
        let json: Value = serde_json::from_slice(&response.body)?;
        for register in REGISTER_NAMES {
            let value = json["variables"][register].as_str().map(str::to_owned);
            self.record(node, register, Action::Read(value), started, ended_at);
        }
        Ok(true)
    }

    /// Returns how often each value was written, according to the audit log.
    pub fn write_counts(&mut self) -> Result<BTreeMap<String, usize>> {
        let (mut counts, mut after_index) = (BTreeMap::new(), 0);
        loop {
            let path = format!("/api/v1/audit?project={PROJECT}&after={after_index}&limit={AUDIT_PAGE_SIZE}");
            let response = wait::find("the audit log", RETRY_TIMEOUT, || {
                let node = self.random_node();
                self.request(node, Method::GET, &path, &[], "").transpose()
            });
            let response: Value = serde_json::from_slice(&response??.body)?;
            let entries = json_list(&response, "entries");
            for entry in entries {
                let object = json_str(entry, "object");
                let value = object.rsplit_once("remove ").map_or(object.as_str(), |(_, value)| value);
                *counts.entry(value.to_owned()).or_default() += 1;
            }
            match entries.last().and_then(|last| last["index"].as_u64()) {
                Some(last_index) => after_index = last_index,
                None => return Ok(counts),
            }
        }
    }

    fn random_node(&mut self) -> usize {
        self.rng.random_range(0..self.connections.len())
    }

    /// Sends a request to a node. Returns `None` if the outcome is unknown: there was no response, or it was
    /// a 503.
    fn request(
        &mut self,
        node: usize,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> Result<Option<HttpResponse>> {
        let Registers { nodes, ca_pem, authorization, .. } = self.registers;
        let connection = self.connections[node].take().filter(|connection| !connection.is_closed());
        let connect_result = connection.map_or_else(
            || HttpClient::connect_tls_timeout(nodes[node].1, HOST, ca_pem, REQUEST_TIMEOUT),
            Ok,
        );
        let Ok(mut connection) = connect_result else { return Ok(None) };
        let mut headers = headers.to_vec();
        headers.push(("authorization", authorization));
        let Ok(response) = connection.send(method, path, &headers, body) else { return Ok(None) };
        self.connections[node] = Some(connection);
        match response.status {
            200 => Ok(Some(response)),
            503 => Ok(None),
            status => Err(TestError::new(format!(
                "{} returned {status} for {path}: {}",
                nodes[node].0,
                response.text()
            ))),
        }
    }

    fn record(
        &self,
        node: usize,
        register: &str,
        action: Action,
        started_at: Duration,
        ended_at: Option<Duration>,
    ) {
        if ended_at.is_some() && matches!(action, Action::Write(_)) {
            self.registers.acknowledged_writes.fetch_add(1, Ordering::SeqCst);
        }
        let node = self.registers.nodes[node].0.clone();
        let operation = Operation {
            client: self.number,
            node,
            register: register.to_owned(),
            action,
            started_at,
            ended_at,
        };
        self.registers.history.lock().push(operation);
    }
}

fn variables_path() -> String {
    format!("/api/v1/projects/{PROJECT}/environments/production/variables")
}

//! Posts numbered rows through all edges at a fixed rate, and records which of them the application confirmed.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::TIMEOUT;
use crate::clients::http_client;
use crate::cluster::Cluster;
use crate::error::Result;
use crate::{check, wait};

const INTERVAL: Duration = Duration::from_millis(100);
const PATIENCE: Duration = Duration::from_secs(60);
/// Ends the load after about three hours.
const MAX_ROWS: usize = 100_000;

#[derive(Debug)]
pub struct Writer {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug, Default)]
struct Shared {
    host: String,
    is_stopped: AtomicBool,
    /// By node.
    is_excluded: [AtomicBool; 3],
    records: Mutex<Vec<Record>>,
}

#[derive(Debug)]
struct Record {
    number: usize,
    sent: Instant,
    ended: Instant,
    failure: Option<String>,
}

/// What became of the requests that ended since some moment.
#[derive(Debug)]
pub struct Writes {
    pub confirmed: usize,
    pub failures: Vec<String>,
    /// The longest time in which no row was confirmed.
    pub longest_gap: Duration,
    /// The longest time that one request took.
    pub slowest: Duration,
}

impl Writer {
    #[must_use]
    pub fn start(cluster: &Cluster) -> Self {
        Self::start_for(cluster, "shop", INTERVAL)
    }

    /// Posts a row every `interval` to a project that has the same paths as the shop.
    #[must_use]
    pub fn start_for(cluster: &Cluster, project: &str, interval: Duration) -> Self {
        let shared = Arc::new(Shared { host: format!("{project}.localhost"), ..Shared::default() });
        let edges = cluster.edges();
        let state = Arc::clone(&shared);
        let thread = thread::spawn(move || {
            let state = &*state;
            thread::scope(|scope| {
                for number in (0..MAX_ROWS).take_while(|_| !state.is_stopped.load(Ordering::SeqCst)) {
                    let (node, sent) = (number % edges.len(), Instant::now());
                    let edge = edges[node].address;
                    if !state.is_excluded[node].load(Ordering::SeqCst) {
                        scope.spawn(move || {
                            let failure = post(edge, &state.host, number)
                                .err()
                                .map(|error| format!("row {number} at {edge}: {error}"));
                            let mut records = state.records.lock();
                            records.push(Record { number, sent, ended: Instant::now(), failure });
                        });
                    }
                    thread::sleep(interval);
                }
            });
        });
        Self { shared, thread: Some(thread) }
    }

    /// Sends nothing to the edges of `nodes`, as a load balancer would.
    pub fn exclude(&self, nodes: &[usize]) {
        for (node, flag) in self.shared.is_excluded.iter().enumerate() {
            flag.store(nodes.contains(&node), Ordering::SeqCst);
        }
    }

    /// Waits until ten rows are confirmed that are sent from now on.
    pub fn await_progress(&self) -> Result {
        let now = Instant::now();
        wait::until("new rows to be confirmed", TIMEOUT, || {
            self.read(|records| {
                records.iter().filter(|record| record.sent > now && record.failure.is_none()).count()
            }) >= 10
        })
    }

    #[must_use]
    pub fn since(&self, start: Instant) -> Writes {
        self.read(|records| {
            let records = records.iter().filter(|record| record.ended >= start);
            let confirmations =
                records.clone().filter(|record| record.failure.is_none()).map(|record| record.ended);
            let times: Vec<_> = [start].into_iter().chain(confirmations).collect();
            Writes {
                confirmed: times.len() - 1,
                slowest: records.clone().map(|record| record.ended - record.sent).max().unwrap_or_default(),
                failures: records.filter_map(|record| record.failure.clone()).collect(),
                longest_gap: times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or(start.elapsed()),
            }
        })
    }

    /// Checks that the application can read every row that it has confirmed, and returns their number.
    pub fn check_nothing_is_lost(&self, cluster: &Cluster) -> Result<usize> {
        self.check_rows_before(cluster, Instant::now())
    }

    /// Like [`Self::check_nothing_is_lost`], for the rows that were confirmed before `time`.
    pub fn check_rows_before(&self, cluster: &Cluster, time: Instant) -> Result<usize> {
        let is_included = |node: &usize| !self.shared.is_excluded[*node].load(Ordering::SeqCst);
        let nodes: Vec<_> =
            (0..cluster.nodes.len().min(self.shared.is_excluded.len())).filter(is_included).collect();
        self.check_rows_at(cluster, &nodes, time)
    }

    /// Like [`Self::check_rows_before`], but reads through the edges of `nodes`.
    pub(super) fn check_rows_at(&self, cluster: &Cluster, nodes: &[usize], time: Instant) -> Result<usize> {
        let is_confirmed = |record: &&Record| record.failure.is_none() && record.ended <= time;
        let confirmed: BTreeSet<_> =
            self.read(|records| records.iter().filter(is_confirmed).map(|r| r.number).collect());
        let edges = cluster.edges_of(nodes);
        let page = wait::find("the list of rows", TIMEOUT, || {
            edges.iter().find_map(|edge| {
                http_client::get(edge.address, &self.shared.host, "/rows")
                    .ok()
                    .filter(|page| page.status == 200)
            })
        })?;
        let stored: BTreeSet<usize> =
            page.text().split(' ').filter_map(|number| number.parse().ok()).collect();
        check!(
            !confirmed.is_empty() && confirmed.is_subset(&stored),
            "confirmed rows are lost: {:?}",
            &confirmed - &stored
        );
        Ok(confirmed.len())
    }

    /// Waits for the open requests.
    pub fn stop(&mut self) {
        self.shared.is_stopped.store(true, Ordering::SeqCst);
        let _ = self.thread.take().map(JoinHandle::join);
    }

    fn read<T>(&self, read: impl FnOnce(&[Record]) -> T) -> T {
        read(&self.shared.records.lock())
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.shared.is_stopped.store(true, Ordering::SeqCst);
    }
}

fn post(edge: SocketAddr, host: &str, number: usize) -> io::Result<()> {
    let mut stream = TcpStream::connect_timeout(&edge, Duration::from_secs(5))?;
    stream.set_read_timeout(Some(PATIENCE))?;
    let request = format!(
        "POST /rows/{number} HTTP/1.1\r\nHost: {host}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
    );
    stream.write_all(request.as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    if response.starts_with("HTTP/1.1 201") { Ok(()) } else { Err(io::Error::other(response)) }
}

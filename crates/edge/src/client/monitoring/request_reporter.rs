//! Sends the [tallies of requests](super::request_tally) to the node's server, which stores them. A dedicated thread
//! does this, so requests never wait for the server. While the server is down, the tallies grow up to their limits.

use std::io::{self, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle, Thread};
use std::time::{Duration, Instant};

use foldhash::HashMap;
use parking_lot::Mutex;
use socket2::{Domain, SockAddr, Socket, Type};
use temps_core::model::EnvironmentId;
use temps_logs::requests::Report;

use super::request_tally::RequestTally;

/// Interval at which the counts are sent. Lines are sent at once.
const INTERVAL: Duration = Duration::from_secs(1);
/// Minimum time between two reports.
const BATCH_DELAY: Duration = Duration::from_millis(20);
const SEND_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
struct Shared {
    tallies: Mutex<HashMap<EnvironmentId, Arc<RequestTally>>>,
    is_stopping: AtomicBool,
}

/// Gives the workers their tallies.
#[derive(Debug)]
pub(crate) struct RequestTallies {
    shared: Arc<Shared>,
    reporter: Thread,
    worker_count: usize,
}

impl RequestTallies {
    pub(crate) fn of(&self, environment: EnvironmentId) -> Arc<RequestTally> {
        let mut tallies = self.shared.tallies.lock();
        let tally =
            tallies.entry(environment).or_insert_with(|| Arc::new(RequestTally::new(self.worker_count)));
        tally.wake_for_lines(&self.reporter);
        Arc::clone(tally)
    }
}

/// Owns the thread. Dropping the guard blocks until it has tried to send the last report.
#[derive(Debug)]
pub(crate) struct ReporterGuard {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

impl Drop for ReporterGuard {
    fn drop(&mut self) {
        self.shared.is_stopping.store(true, Ordering::SeqCst);
        if let Some(thread) = self.thread.take() {
            thread.thread().unpark();
            let _ = thread.join();
        }
    }
}

pub(crate) fn start(socket: PathBuf, worker_count: usize) -> io::Result<(RequestTallies, ReporterGuard)> {
    let shared = Arc::<Shared>::default();
    let of_thread = Arc::clone(&shared);
    let thread =
        thread::Builder::new().name("edge-requests".to_owned()).spawn(move || run(&of_thread, &socket))?;
    let tallies =
        RequestTallies { shared: Arc::clone(&shared), reporter: thread.thread().clone(), worker_count };
    Ok((tallies, ReporterGuard { shared, thread: Some(thread) }))
}

fn run(shared: &Shared, socket: &Path) {
    let (mut unsent, mut counted_at) = (Vec::new(), Instant::now());
    loop {
        thread::park_timeout(INTERVAL.saturating_sub(counted_at.elapsed()));
        let is_last = shared.is_stopping.load(Ordering::SeqCst);
        let takes_counts = is_last || counted_at.elapsed() >= INTERVAL;
        if takes_counts {
            counted_at = Instant::now();
        }
        if send(socket, &unsent).is_ok() {
            unsent = collect(shared, takes_counts);
            if send(socket, &unsent).is_ok() {
                unsent.clear();
            }
        }
        if is_last {
            return;
        }
        thread::sleep(BATCH_DELAY);
    }
}

fn collect(shared: &Shared, takes_counts: bool) -> Vec<Report> {
    let mut reports = Vec::new();
    shared.tallies.lock().retain(|environment, tally| {
        let is_used = Arc::strong_count(tally) > 1;
        let mut report = Report { environment: *environment, ..Report::default() };
        tally.take(&mut report, takes_counts || !is_used);
        if !report.paths.is_empty() || !report.lines.is_empty() || report.has_dropped_lines {
            reports.push(report);
        }
        is_used
    });
    reports
}

/// Sends the reports on a connection of their own. The server ignores them unless they arrive whole.
fn send(socket: &Path, reports: &[Report]) -> io::Result<()> {
    if reports.is_empty() {
        return Ok(());
    }
    let stream = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    // This also limits the wait for a frozen server whose queue of connections is full.
    stream.set_write_timeout(Some(SEND_TIMEOUT))?;
    stream.connect(&SockAddr::unix(socket)?)?;
    UnixStream::from(stream).write_all(&serde_json::to_vec(reports)?)
}

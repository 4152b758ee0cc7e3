//! An open-loop load generator. Each request is sent at its scheduled time, whether or not earlier requests
//! have completed, and its latency is measured from that time. Every request is recorded and none is retried.
//!
//! A request *fails* if a user would see a failure: a connect error, a reset, a timeout, a response that did
//! not come from the application, or a wrong or truncated body. A 5xx response from the application itself is
//! counted separately.

mod audit;
mod exchange;
mod fault_window;
mod kind;
mod multiplex;
mod record;
mod reply;
mod report;
mod socket;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;
use tokio_util::task::TaskTracker;

pub use self::kind::RequestKind;
pub use self::report::{KindReport, Report};
pub use fault_window::FaultTarget;
pub use record::{Cause, Failure, RequestOutcome, RequestRecord};

use self::audit::Audit;
use self::exchange::ConnectionPool;
use crate::clients::cli::Cli;
use crate::clients::failures;
use crate::error::{Result, TestError};
use fault_window::FaultWindow;

/// How long a request may exceed its expected duration before it counts as failed.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// An edge that receives load.
#[derive(Clone, Debug)]
pub struct Target {
    /// Name shown in reports.
    pub name: String,
    pub address: SocketAddr,
    /// The CLI of the edge's cluster, whose reports are compared with the load's results. `None` for another server.
    pub cli: Option<Cli>,
}

/// The requests to send, with a rate for each kind.
#[derive(Clone, Debug)]
pub struct RequestMix {
    /// The `Host` header of every request.
    pub host: String,
    /// The project that is expected to respond.
    pub project: String,
    /// Requests per second for each kind, summed over all edges.
    pub rates: Vec<(RequestKind, f64)>,
    /// How much later than expected a response may be complete.
    pub patience: Duration,
}

impl RequestMix {
    /// Creates a mix with the given rates. The first label of `host` is the project name.
    #[must_use]
    pub fn new(host: &str, rates: Vec<(RequestKind, f64)>) -> Self {
        let project = host.split('.').next().unwrap_or_default().to_owned();
        Self { host: host.to_owned(), project, rates, patience: RESPONSE_TIMEOUT }
    }

    /// Returns a mix of all request kinds except `Count`, `Page` and `Order`, at rates that a busy machine can sustain.
    #[must_use]
    pub fn all_kinds(host: &str) -> Self {
        let rates = vec![
            (RequestKind::NewConnection, 25.0),
            (RequestKind::KeepAlive, 50.0),
            (RequestKind::Post, 15.0),
            (RequestKind::Chunked, 6.0),
            (RequestKind::Download, 4.0),
            (RequestKind::Upload, 4.0),
            (RequestKind::Http2, 20.0),
            (RequestKind::Slow, 3.0),
            (RequestKind::WebSocket, 2.0),
            (RequestKind::Events, 1.0),
        ];
        Self::new(host, rates)
    }

    /// Halves all rates, for hour-long runs that share the machine with other work.
    #[must_use]
    pub fn at_half_rate(mut self) -> Self {
        self.rates.iter_mut().for_each(|(_, rate)| *rate /= 2.0);
        self
    }

    /// Adds a request kind to the mix.
    #[must_use]
    pub fn with_rate(mut self, kind: RequestKind, rate: f64) -> Self {
        self.rates.push((kind, rate));
        self
    }

    /// Returns a mix of short requests only, on new and reused connections.
    #[must_use]
    pub fn short_requests(host: &str) -> Self {
        let rates = vec![
            (RequestKind::NewConnection, 20.0),
            (RequestKind::KeepAlive, 40.0),
            (RequestKind::Post, 10.0),
        ];
        Self::new(host, rates)
    }
}

/// A running load generator.
#[derive(Debug)]
pub struct Load {
    stop_flag: Arc<AtomicBool>,
    rate_factor: Arc<AtomicU32>,
    records: Arc<Mutex<Vec<RequestRecord>>>,
    started: Instant,
    faults: Mutex<Vec<FaultWindow>>,
    audit: Option<Audit>,
    thread: JoinHandle<std::io::Result<()>>,
}

/// State shared by all requests.
#[derive(Debug)]
struct LoadState {
    host: String,
    project: String,
    patience: Duration,
    targets: Vec<Target>,
    pools: Vec<ConnectionPool>,
    started: Instant,
    next_request_number: AtomicU64,
    stop_flag: Arc<AtomicBool>,
    rate_factor: Arc<AtomicU32>,
    records: Arc<Mutex<Vec<RequestRecord>>>,
}

impl Load {
    /// Starts generating load on a dedicated thread.
    #[must_use]
    pub fn start(targets: Vec<Target>, mix: RequestMix) -> Self {
        let stop_flag = Arc::new(AtomicBool::new(false));
        let rate_factor = Arc::new(AtomicU32::new(1));
        let records = Arc::new(Mutex::new(Vec::new()));
        let started = Instant::now();
        let audit = targets.iter().find_map(|target| Some(Audit::new(target.cli.clone()?, &mix.project)));
        let state = Arc::new(LoadState {
            host: mix.host,
            project: mix.project,
            patience: mix.patience,
            pools: targets.iter().map(|t| ConnectionPool::new(t.address)).collect(),
            targets,
            started,
            next_request_number: AtomicU64::new(0),
            stop_flag: Arc::clone(&stop_flag),
            rate_factor: Arc::clone(&rate_factor),
            records: Arc::clone(&records),
        });
        let thread = std::thread::spawn(move || {
            // Visitors have their own processors. Here, two busy clusters can starve this thread until its requests time
            // out. On Linux, the priority applies only to this thread, and only root can raise it.
            let _ = rustix::process::setpriority_process(None, -10);
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(generate_load(state, mix.rates));
            Ok(())
        });
        Self { stop_flag, rate_factor, records, started, faults: Mutex::default(), audit, thread }
    }

    /// Multiplies the rates of the mix from now on.
    pub(crate) fn set_rate_factor(&self, factor: u32) {
        self.rate_factor.store(factor, Ordering::SeqCst);
    }

    /// Returns the current time relative to the start of the load, as the records do.
    pub(crate) fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// Returns the completed requests that were due since `time`.
    pub(crate) fn records_since(&self, time: Duration) -> Vec<RequestRecord> {
        let records = self.records.lock();
        records.iter().filter(|record| record.scheduled_at >= time).cloned().collect()
    }

    /// Returns the number of requests completed so far.
    #[must_use]
    pub fn completed_count(&self) -> usize {
        self.records.lock().len()
    }

    /// Returns a report of the requests completed so far.
    #[must_use]
    pub fn snapshot(&self) -> Report {
        self.report()
    }

    /// Injects a destructive fault. Requests that the fault unavoidably breaks are not counted as failures.
    /// `fault` must return only after everything has recovered. It returns the time at which the target was
    /// destroyed, if known.
    ///
    /// # Errors
    /// Returns the error from `fault`.
    pub fn inject_fault(
        &self,
        target: FaultTarget,
        fault: impl FnOnce() -> Result<Option<Instant>>,
    ) -> Result {
        let started_at = self.started.elapsed();
        let injected_at = fault()?;
        let recovered_at = self.started.elapsed();
        let injected_at = injected_at
            .map_or(recovered_at, |injected_at| injected_at.saturating_duration_since(self.started));
        let window = FaultWindow { target, started_at, injected_at, recovered_at };
        self.faults.lock().push(window);
        Ok(())
    }

    fn report(&self) -> Report {
        let faults = self.faults.lock();
        Report::new(&self.records.lock(), &faults)
    }

    /// Stops sending, waits for all in-flight requests and returns the report.
    ///
    /// # Errors
    /// Fails if Temps's reports differ from what the clients saw, or if the load generator itself failed.
    pub fn stop(mut self) -> Result<Report> {
        let faults = std::mem::take(&mut self.faults);
        let faults = faults.into_inner();
        Ok(Report::new(&self.stop_with_records()?, &faults))
    }

    /// Like [`Load::stop`], but returns the record of every request.
    ///
    /// # Errors
    /// Fails if Temps's reports differ from what the clients saw, or if the load generator itself failed.
    pub fn stop_with_records(self) -> Result<Vec<RequestRecord>> {
        let (records, audit) = self.stop_and_audit()?;
        audit.map(|()| records)
    }

    /// Like [`Load::stop_with_records`], but returns the records even if the audit fails.
    pub(crate) fn stop_and_audit(self) -> Result<(Vec<RequestRecord>, Result)> {
        let records = || self.records.lock().clone();
        let alarm = self.audit.iter().try_for_each(|audit| audit.await_alarm(self.started, records));
        self.stop_flag.store(true, Ordering::SeqCst);
        self.thread.join().map_err(|_| TestError::new("the load generator thread panicked"))??;
        let records = records();
        let audit = alarm.and_then(|()| self.audit.iter().try_for_each(|audit| audit.compare(&records)));
        Ok((records, audit))
    }
}

async fn generate_load(state: Arc<LoadState>, rates: Vec<(RequestKind, f64)>) {
    let in_flight = TaskTracker::new();
    let mut schedulers = Vec::new();
    for (kind, rate) in rates {
        let (state, in_flight) = (Arc::clone(&state), in_flight.clone());
        schedulers.push(tokio::spawn(async move { schedule_requests(&state, kind, rate, &in_flight).await }));
    }
    for scheduler in schedulers {
        // A scheduler task only exits when the load is stopped.
        let _ = scheduler.await;
    }
    in_flight.close();
    in_flight.wait().await;
}

/// Starts requests of one kind on schedule. If the scheduler falls behind, it catches up without skipping
/// any.
async fn schedule_requests(state: &Arc<LoadState>, kind: RequestKind, rate: f64, in_flight: &TaskTracker) {
    let period = Duration::from_secs_f64(1.0 / rate.max(0.001));
    // A random offset keeps the request kinds from starting in lockstep.
    let mut due_at = Instant::now() + period.mul_f64(rand::random_range(0.0..1.0));
    while !state.stop_flag.load(Ordering::SeqCst) {
        tokio::time::sleep_until(due_at.into()).await;
        in_flight.spawn(send_and_record(Arc::clone(state), kind, due_at));
        due_at += period / state.rate_factor.load(Ordering::SeqCst);
    }
}

async fn send_and_record(state: Arc<LoadState>, kind: RequestKind, due_at: Instant) {
    let number = state.next_request_number.fetch_add(1, Ordering::SeqCst);
    let index = usize::try_from(number).unwrap_or(0) % state.targets.len().max(1);
    let deadline = due_at + kind.duration(number) + state.patience;
    let sent_at = state.started.elapsed();
    let request = exchange::send_and_verify(kind, number, &state.pools[index], &state.host);
    let outcome = match tokio::time::timeout_at(deadline.into(), request).await {
        Ok(Ok(response)) if ![state.project.as_str(), ""].contains(&response.project.as_str()) => {
            let detail =
                format!("response came from version {} of project {}", response.version, response.project);
            RequestOutcome::Failed(Failure::new(Cause::WrongApp, detail))
        }
        Ok(Ok(response)) => RequestOutcome::Responded(response),
        Ok(Err(failure)) => RequestOutcome::Failed(failure),
        Err(_) => RequestOutcome::Failed(Failure::new(Cause::Timeout, "timed out waiting for a response")),
    };
    let record = RequestRecord {
        number,
        kind,
        edge: state.targets[index].name.clone(),
        scheduled_at: due_at.saturating_duration_since(state.started),
        sent_at,
        latency: due_at.elapsed(),
        outcome,
    };
    if !record.is_success() {
        failures::record(
            state.targets[index].address,
            SystemTime::now() - due_at.elapsed()..SystemTime::now(),
        );
    }
    state.records.lock().push(record);
}

//! The control thread: receives routing tables from the server, distributes them to the workers, and sends
//! reports.
//!
//! This thread handles no client requests. While no server is connected, it keeps the current routing table.

use std::io;
use std::os::unix::net::UnixStream as StdUnixStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use temps_core::routing::table::{Certificates, EdgeReport, Table};
use tokio::net::{UnixListener, UnixStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, MissedTickBehavior};
use tracing::{debug, info, warn};

use super::commands::{BacklogPolicy, WorkerCommand, WorkerHandle};
use super::sessions::{Event, HELLO_TIMEOUT, accept_sessions, serve_predecessor, serve_server};
use crate::client::connections::certificates::{Keyring, KeyringBuilder};
use crate::names::listener::NameListener;
use crate::process::config::{EdgeError, Limits};
use crate::process::frames::{self, Channel, MessageToEdge};
use crate::process::handover::Listeners;
use crate::process::report::{SessionId, TableTracker, apply_delta, merge_reports};
use crate::process::store::{self, SequencedTable};
use crate::routing::compile::Compiler;
use crate::routing::table::TableUpdate;
use crate::upstream::ping::PeerMonitor;
use crate::worker::SharedState;

/// Interval between periodic reports.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);

/// Limits periodic reports to 1% of the control thread's time, because aggregating thousands of busy
/// environments is slow.
const REPORT_THROTTLE_FACTOR: u32 = 100;

/// How long a successor edge may take to confirm the handover.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug)]
struct ServerSession {
    session: SessionId,
    /// A watch channel, because a slow server needs only the latest report.
    reports: watch::Sender<EdgeReport>,
    task: JoinHandle<()>,
}

/// The predecessor edge, which is still draining after the handover.
#[derive(Debug)]
struct PreviousEdge {
    tables: mpsc::UnboundedSender<Table>,
    report: EdgeReport,
}

/// Converts the server's routing tables and certificates into the form that workers use.
#[derive(Debug)]
pub(crate) struct Builders {
    pub(crate) compiler: Compiler,
    pub(crate) keyring_builder: KeyringBuilder,
    pub(crate) keyring: watch::Sender<Arc<Keyring>>,
}

#[derive(Debug)]
pub(crate) struct Control {
    data_dir: PathBuf,
    fingerprint: u64,
    /// Identifies the edge that started the counters: this one or its earliest predecessor.
    counter_epoch: u64,
    limits: Limits,
    shared: Arc<SharedState>,
    compiler: Compiler,
    keyring_builder: KeyringBuilder,
    keyring: watch::Sender<Arc<Keyring>>,
    workers: Vec<WorkerHandle>,
    running_workers: usize,
    listeners: Option<Listeners>,
    events: mpsc::UnboundedSender<Event>,
    accept_task: Option<JoinHandle<()>>,
    /// Receives the listening sockets of internal host names from their placeholder containers.
    name_listener: Option<NameListener>,
    /// Why the last attempt to start `name_listener` has failed.
    names_error: Option<String>,
    peer_monitor: PeerMonitor,
    table: Option<Table>,
    tracker: TableTracker,
    server: Option<ServerSession>,
    last_session: SessionId,
    previous_edge: Option<PreviousEdge>,
    save_tx: watch::Sender<SequencedTable>,
    saved_seq: Arc<AtomicU64>,
    is_stopping: bool,
    logged_retries: u64,
    /// Periodic reports are suppressed until this time. Events still trigger a report.
    next_report_at: Instant,
}

impl Control {
    pub(crate) fn new(
        (data_dir, fingerprint): (PathBuf, u64),
        limits: Limits,
        shared: Arc<SharedState>,
        builders: Builders,
        workers: Vec<WorkerHandle>,
        listeners: Listeners,
        events: mpsc::UnboundedSender<Event>,
    ) -> Self {
        Self {
            data_dir,
            fingerprint,
            counter_epoch: new_counter_epoch(),
            limits,
            peer_monitor: PeerMonitor::new(shared.tls.clone(), Arc::clone(&shared.wakeup)),
            shared,
            compiler: builders.compiler,
            keyring_builder: builders.keyring_builder,
            keyring: builders.keyring,
            running_workers: workers.len(),
            workers,
            listeners: Some(listeners),
            events,
            accept_task: None,
            name_listener: None,
            names_error: None,
            table: None,
            tracker: TableTracker::default(),
            server: None,
            last_session: 0,
            previous_edge: None,
            save_tx: watch::Sender::new(None),
            saved_seq: Arc::default(),
            is_stopping: false,
            logged_retries: 0,
            next_report_at: Instant::now(),
        }
    }

    /// Runs until the workers have exited. `initial_table` is the routing table that they started with.
    pub(crate) async fn run(
        mut self,
        mut event_rx: mpsc::UnboundedReceiver<Event>,
        initial_table: Option<(Table, TableUpdate)>,
        predecessor: Option<(StdUnixStream, EdgeReport)>,
    ) -> Result<(), EdgeError> {
        let worker_error = |error: io::Error| EdgeError::Worker(error.to_string());
        let mut sigterm = signal(SignalKind::terminate()).map_err(worker_error)?;
        let mut sigint = signal(SignalKind::interrupt()).map_err(worker_error)?;
        // Handle and ignore SIGHUP, so that closing a terminal does not stop the edge.
        let mut sighup = signal(SignalKind::hangup()).map_err(worker_error)?;
        let save_task = store::save_tables(
            self.data_dir.clone(),
            self.save_tx.subscribe(),
            Arc::clone(&self.saved_seq),
            Arc::clone(&self.shared.wakeup),
        );
        spawn_local(save_task);
        if let Some((table, update)) = initial_table {
            let seq = update.table.seq;
            // The routing table is already saved: it came from disk or from the previous edge.
            self.saved_seq.store(seq, Ordering::Release);
            self.peer_monitor.set_peers(&update.table.peers);
            self.tracker.add(seq, &table, 0, update.table);
            if predecessor.is_some() {
                self.saved_seq.store(0, Ordering::Release);
                self.save_tx.send_replace(Some((seq, table.clone())));
            }
            self.table = Some(table);
        }
        if let Some((stream, report)) = predecessor {
            self.attach_predecessor(stream, report).map_err(worker_error)?;
        }
        self.spawn_accept_task().map_err(worker_error)?;
        self.ensure_name_listener();
        let mut ticks = tokio::time::interval(REPORT_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let wakeup = Arc::clone(&self.shared.wakeup);
        loop {
            let mut has_event = true;
            tokio::select! {
                event = event_rx.recv() => {
                    if let Some(event) = event {
                        self.handle_event(event).await?;
                    }
                }
                () = wakeup.notified() => {}
                _ = ticks.tick() => {
                    has_event = false;
                    self.ensure_name_listener();
                }
                _ = sigterm.recv() => self.stop(self.limits.drain_timeout, BacklogPolicy::Served),
                _ = sigint.recv() => self.stop(self.limits.drain_timeout, BacklogPolicy::Served),
                _ = sighup.recv() => {}
            }
            if has_event || Instant::now() >= self.next_report_at {
                self.report();
            }
            // The previous edge's in-flight requests are reported through this edge, so also wait for the
            // previous edge to exit.
            if self.running_workers == 0 && self.previous_edge.is_none() {
                // Flush the last report now, because dropping the runtime closes the connection.
                if let Some(ServerSession { reports, task, .. }) = self.server.take() {
                    drop(reports);
                    let _ = tokio::time::timeout(HELLO_TIMEOUT, task).await;
                }
                return Ok(());
            }
        }
    }

    async fn handle_event(&mut self, event: Event) -> Result<(), EdgeError> {
        match event {
            Event::ServerConnected(channel) if self.listeners.is_some() => self.attach_server(*channel),
            // The server connected just before a handover. It will reconnect to the new edge.
            Event::ServerConnected(_) => {}
            Event::TakeoverRequested(channel) => self.hand_over(*channel).await,
            Event::Message(session, message)
                if self.server.as_ref().is_some_and(|server| server.session == session) =>
            {
                match message {
                    Some(MessageToEdge::Table(table)) => self.apply_table(*table, session),
                    Some(MessageToEdge::Certificates(certificates)) => self.set_certificates(&certificates),
                    Some(MessageToEdge::Shutdown { grace_ms }) => {
                        self.stop(Duration::from_millis(grace_ms), BacklogPolicy::Served);
                    }
                    Some(MessageToEdge::Taken) => self.stop_after_handover(),
                    // `serve_server` applies patches, so only full routing tables arrive here.
                    Some(MessageToEdge::Hello | MessageToEdge::Takeover | MessageToEdge::Patch(_)) => {}
                    None => {
                        info!("server disconnected; continuing with the current routing table");
                        self.server = None;
                        self.shared.server_connected.store(false, Ordering::Relaxed);
                    }
                }
            }
            Event::Message(..) => {}
            Event::PredecessorReport(Some(delta)) => {
                if let Some(previous_edge) = &mut self.previous_edge {
                    apply_delta(&mut previous_edge.report, *delta);
                    self.compiler.tally.inherit_totals(&previous_edge.report.traffic);
                }
            }
            Event::PredecessorReport(None) => {
                if self.previous_edge.take().is_some() {
                    info!("previous edge exited");
                }
            }
            Event::WorkerExited(index) => {
                self.running_workers -= 1;
                // An exited worker has no requests left, so treat it as having acknowledged every routing
                // table.
                self.shared.acknowledged_seqs[index].store(u64::MAX, Ordering::Release);
                if !self.is_stopping {
                    return Err(EdgeError::Worker(format!("worker {index} exited unexpectedly")));
                }
            }
        }
        Ok(())
    }

    /// Makes this connection the current server, replacing any previous one.
    fn attach_server(&mut self, channel: Channel) {
        self.last_session += 1;
        let session = self.last_session;
        let (reports, rx) = watch::channel(EdgeReport::default());
        let task = spawn_local(serve_server(channel, session, rx, self.events.clone()));
        self.server = Some(ServerSession { session, reports, task });
    }

    /// Saves and installs new certificates. They change rarely, so blocking on the disk is acceptable.
    fn set_certificates(&mut self, certificates: &Certificates) {
        if self.listeners.is_some() {
            store::save_certificates(&self.data_dir, certificates);
        }
        self.keyring.send_replace(Arc::new(self.keyring_builder.build(certificates)));
    }

    fn apply_table(&mut self, table: Table, session: SessionId) {
        // Count the server as connected only once it sends a routing table. The server opens the connection
        // earlier, while it is still replaying its log and cannot yet keep the routes current.
        self.shared.server_connected.store(true, Ordering::Relaxed);
        if !self.tracker.is_newer(&table, session) {
            debug!(index = table.index, "ignoring outdated routing table");
            return;
        }
        let update = self.compiler.compile(&table);
        self.peer_monitor.set_peers(&update.table.peers);
        self.tracker.add(update.table.seq, &table, session, Arc::clone(&update.table));
        for worker in &self.workers {
            let _ = worker.send(WorkerCommand::SetTable(update.clone()));
        }
        if let Some(previous_edge) = &self.previous_edge {
            let _ = previous_edge.tables.send(Table { version: update.table.seq, ..table.clone() });
        }
        if self.listeners.is_some() {
            self.save_tx.send_replace(Some((update.table.seq, table.clone())));
        } else {
            // After a handover, the successor edge saves the routing table.
            self.saved_seq.store(update.table.seq, Ordering::Release);
        }
        let names_changed = self.table.as_ref().is_none_or(|old_table| old_table.names != table.names);
        self.table = Some(table);
        if names_changed {
            self.update_names();
        }
    }

    fn report(&mut self) {
        let started_at = Instant::now();
        let worker_seq =
            self.shared.acknowledged_seqs.iter().map(|seq| seq.load(Ordering::Acquire)).min().unwrap_or(0);
        let previous_seq =
            self.previous_edge.as_ref().map_or(u64::MAX, |previous_edge| previous_edge.report.version);
        self.tracker.acknowledge(worker_seq.min(self.saved_seq.load(Ordering::Acquire)).min(previous_seq));
        let retries = self.shared.retries.sum();
        if retries != self.logged_retries {
            debug!(retries, "requests were retried");
            self.logged_retries = retries;
        }
        let Some(server) = &self.server else { return };
        let (index, version) = self.tracker.served_version(server.session);
        // Read the in-flight counts before the traffic counters, so that every request reported as finished
        // is also counted.
        let in_flight = self.compiler.in_flight(worker_seq);
        self.compiler.sweep_counters(started_at.into_std());
        let (traffic, waiting_requests) = self.compiler.tally.collect();
        let (unreachable_peers, suspect_peers) = self.peer_monitor.report();
        let has_names = self.table.as_ref().is_some_and(|table| !table.names.is_empty());
        let local_report = EdgeReport {
            index,
            version,
            in_flight,
            in_flight_by_release: self.compiler.in_flight_by_release().into_iter().collect(),
            traffic,
            waiting_requests,
            pid: std::process::id(),
            fingerprint: self.fingerprint,
            counter_epoch: self.counter_epoch,
            accepts_patches: true,
            unreachable_peers,
            suspect_peers,
            stalled_instances: self.compiler.stalled_instances(),
            busy_instances: self.compiler.busy_instances(),
            write_errors: crate::write_errors::describe(),
            names_error: self.names_error.clone().filter(|_| has_names),
        };
        let previous_report = self.previous_edge.as_ref().map(|previous_report| &previous_report.report);
        server.reports.send_replace(merge_reports(local_report, previous_report));
        self.next_report_at = started_at + started_at.elapsed() * REPORT_THROTTLE_FACTOR;
    }

    fn stop(&mut self, grace: Duration, backlog: BacklogPolicy) {
        info!(grace_s = grace.as_secs(), "stopping");
        self.is_stopping = true;
        let deadline = Instant::now() + grace;
        for worker in &self.workers {
            let _ = worker.send(WorkerCommand::Stop { deadline, backlog });
        }
        if backlog == BacklogPolicy::Served {
            // Release the listeners and the data directory lock, so that another edge can start.
            self.stop_listening();
        }
    }

    fn stop_listening(&mut self) {
        if let Some(accept_task) = self.accept_task.take() {
            accept_task.abort();
        }
        self.listeners = None;
        self.name_listener = None;
    }

    /// Starts the listener for internal host names, unless it is running or has been handed over to the next
    /// edge. If it fails to start, those names do not work, but clients are still served.
    fn ensure_name_listener(&mut self) {
        if self.name_listener.is_some() || self.listeners.is_none() || self.is_stopping {
            return;
        }
        match NameListener::start(&self.data_dir, self.workers.clone()) {
            Ok(listener) => {
                (self.name_listener, self.names_error) = (Some(listener), None);
                self.update_names();
                info!("listening for internal host names");
            }
            Err(error) => self.names_error = Some(error.to_string()),
        }
    }

    fn update_names(&self) {
        if let (Some(listener), Some(table)) = (&self.name_listener, &self.table) {
            listener.update(table);
        }
    }

    /// Sends the listeners and the routing table to a successor edge. This edge keeps serving until the
    /// successor confirms.
    async fn hand_over(&mut self, mut channel: Channel) {
        let Some(listeners) = self.listeners.as_ref().filter(|_| !self.is_stopping) else { return };
        let handover_future = async {
            // Wait for the pending save, because two edges must not write the routing table file at the same
            // time.
            while self.saved_seq.load(Ordering::Acquire) < self.compiler.latest_seq() {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
            listeners.send_to(&channel).await?;
            let table = match &self.table {
                Some(table) => MessageToEdge::Table(Box::new(table.clone())),
                None => MessageToEdge::Hello,
            };
            frames::send(&mut channel, &table).await?;
            frames::receive::<MessageToEdge>(&mut channel).await
        };
        // Workers keep serving during the wait; only routing tables and reports are delayed.
        match tokio::time::timeout(HANDOVER_TIMEOUT, handover_future).await {
            Ok(Ok(Some(MessageToEdge::Taken))) => {
                self.attach_server(channel);
                self.stop_after_handover();
            }
            Ok(Ok(_)) | Ok(Err(_)) | Err(_) => {
                warn!("another edge started a handover but did not complete it")
            }
        }
    }

    /// Drains and exits, because a successor now accepts the connections.
    fn stop_after_handover(&mut self) {
        info!("another edge has taken over");
        self.stop_listening();
        self.stop(self.limits.retire_timeout, BacklogPolicy::Inherited);
    }

    /// Sends routing tables to the previous edge and receives its reports until it exits.
    fn attach_predecessor(&mut self, stream: StdUnixStream, report: EdgeReport) -> io::Result<()> {
        stream.set_nonblocking(true)?;
        let channel = frames::framed_channel(UnixStream::from_std(stream)?);
        let (tables, rx) = mpsc::unbounded_channel();
        spawn_local(serve_predecessor(channel, rx, self.events.clone()));
        if let Some(table) = &self.table {
            // The previous edge already has this routing table. Resend it only to tell that edge our sequence
            // number.
            let _ = tables.send(Table { version: self.compiler.latest_seq(), ..table.clone() });
        }
        // Continue the previous edge's counters.
        if report.counter_epoch > 0 {
            self.counter_epoch = report.counter_epoch;
        }
        self.compiler.tally.inherit_totals(&report.traffic);
        self.previous_edge = Some(PreviousEdge { tables, report });
        Ok(())
    }

    fn spawn_accept_task(&mut self) -> io::Result<()> {
        let Some(listeners) = &self.listeners else { return Ok(()) };
        let listener = UnixListener::from_std(listeners.control.try_clone()?)?;
        self.accept_task = Some(spawn_local(accept_sessions(listener, self.events.clone())));
        Ok(())
    }
}

/// Returns an ID that is unique among this machine's edges: the start time in nanoseconds.
fn new_counter_epoch() -> u64 {
    let since_epoch = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_epoch.as_nanos()).unwrap_or(u64::MAX)
}

//! The server's side of the control connection: starts the edge process, or adopts a running one, and sends
//! it routing tables.
//!
//! The edge outlives its server. It runs in its own process group and logs to a file, and the next server
//! connects to its socket.

use std::ffi::OsString;
use std::io;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use command_fds::{CommandFdExt, FdMapping};
use temps_core::backoff;
use temps_core::model::Index;
use temps_core::routing::table::{Certificates, EdgeReport, Table};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::sync::{oneshot, watch};
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use crate::process::config::EdgeConfig;
use crate::process::frames::{self, Channel, MessageToEdge};
use crate::process::patch::Patch;
use crate::process::report::apply_delta;

/// How long a newly started edge may take to listen on its socket.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(10);
const INITIAL_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(5);

/// The edge's data directory and the command that starts it.
#[derive(Clone, Debug)]
pub struct LinkOptions {
    pub data_dir: PathBuf,
    /// The program to start if no edge is running.
    pub program: PathBuf,
    pub args: Vec<OsString>,
    /// Named listening sockets, passed as in systemd socket activation: starting at file descriptor 3, with
    /// their names in `LISTEN_FDNAMES`.
    pub sockets: Arc<Vec<(String, TcpListener)>>,
}

/// The connection between a server and its edge, maintained until this value is dropped.
#[derive(Debug)]
pub struct Link {
    /// The first field, so that the task is aborted before its channels close.
    task: AbortOnDropHandle<()>,
    options: LinkOptions,
    tables: watch::Sender<Option<Arc<Table>>>,
    certificates: watch::Sender<Option<Certificates>>,
    reports: watch::Receiver<EdgeReport>,
    stop_tx: oneshot::Sender<Duration>,
}

impl Link {
    /// Connects to the edge running in the data directory, or starts one. Reconnects whenever the connection
    /// is lost.
    ///
    /// # Panics
    /// Panics if called outside a tokio runtime.
    #[must_use]
    pub fn start(options: LinkOptions) -> Self {
        let tables = watch::Sender::new(None);
        let certificates = watch::Sender::new(None);
        let (report_tx, reports) = watch::channel(EdgeReport::default());
        let (stop_tx, stop_rx) = oneshot::channel();
        let link_task = LinkTask {
            options: options.clone(),
            tables: tables.subscribe(),
            certificates: certificates.subscribe(),
            report_tx,
            child: None,
        };
        let task = AbortOnDropHandle::new(tokio::spawn(link_task.run(stop_rx)));
        Self { task, options, tables, certificates, reports, stop_tx }
    }

    /// Sends a routing table to the edge. Only the latest table is delivered.
    pub fn publish(&self, table: Table) {
        self.tables.send_replace(Some(Arc::new(table)));
    }

    /// Replaces the edge's certificates. Until the first call, the edge keeps using its previous ones.
    pub fn set_certificates(&self, certificates: Certificates) {
        self.certificates.send_if_modified(|current| {
            let is_changed = current.as_ref() != Some(&certificates);
            *current = Some(certificates);
            is_changed
        });
    }

    /// Subscribes to the edge's reports. They arrive several times a second, and immediately when a routing
    /// table is applied or a drain finishes.
    ///
    /// A report's version is 0 until the edge uses a routing table published through this link.
    #[must_use]
    pub fn reports(&self) -> watch::Receiver<EdgeReport> {
        self.reports.clone()
    }

    /// Starts a new edge that takes over the running edge's listeners without refusing any connection. The
    /// program must support `--takeover SOCKET`.
    ///
    /// # Errors
    /// Fails if the program cannot be started.
    pub fn start_takeover(&self) -> io::Result<()> {
        let socket = EdgeConfig::socket_path(&self.options.data_dir);
        let mut child = spawn(&self.options, &["--takeover".into(), socket.into()])?;
        tokio::spawn(async move {
            let status = child.wait().await;
            info!(?status, "the replacement edge exited");
        });
        Ok(())
    }

    /// Stops the edge, giving in-flight requests up to `grace` to finish. Use this only when the node itself
    /// is shutting down.
    pub async fn stop(self, grace: Duration) {
        let _ = self.stop_tx.send(grace);
        let _ = tokio::time::timeout(grace + STARTUP_TIMEOUT, self.task).await;
    }
}

/// The first descriptor passed by socket activation.
const LISTEN_FDS_START: i32 = 3;

/// Starts an edge that outlives this process.
fn spawn(options: &LinkOptions, extra_args: &[OsString]) -> io::Result<Child> {
    std::fs::create_dir_all(&options.data_dir)?;
    let log =
        std::fs::OpenOptions::new().create(true).append(true).open(options.data_dir.join("edge.log"))?;
    let mut command = Command::new(&options.program);
    let mut mappings = Vec::new();
    for (i, (_, socket)) in options.sockets.iter().enumerate() {
        let child_fd = LISTEN_FDS_START + i32::try_from(i).map_err(io::Error::other)?;
        mappings.push(FdMapping { parent_fd: socket.try_clone()?.into(), child_fd });
    }
    if !mappings.is_empty() {
        let names: Vec<_> = options.sockets.iter().map(|(name, _)| name.as_str()).collect();
        command.env("LISTEN_FDS", mappings.len().to_string()).env("LISTEN_FDNAMES", names.join(":"));
        command.fd_mappings(mappings).map_err(io::Error::other)?;
    }
    command
        .args(&options.args)
        .args(extra_args)
        // Ctrl-C in the terminal should reach only the server.
        .process_group(0)
        .kill_on_drop(false)
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .spawn()
}

/// The last routing table sent to the edge. Most cluster changes do not affect routing, so a newer but
/// equivalent table is not sent.
#[derive(Default)]
struct SentTable {
    table: Option<Arc<Table>>,
    /// Index and version of the newest routing table that is equivalent to the one sent.
    newest_version: (Index, u64),
    /// Whether the edge has reported on this connection that it accepts patches.
    accepts_patches: bool,
}

fn version_key(table: &Table) -> (Index, u64) {
    (table.index, table.version)
}

impl SentTable {
    /// Returns whether `table` is equivalent to the last one sent, and if so records its index and version.
    fn is_up_to_date(&mut self, table: &Table) -> bool {
        let is_same = self.table.as_ref().is_some_and(|sent_table| sent_table.is_equivalent(table));
        if is_same {
            self.newest_version = version_key(table);
        }
        is_same
    }

    /// Builds the message that delivers `table`, and records the table as sent.
    fn build_message(&mut self, table: Arc<Table>) -> MessageToEdge {
        let full_table = Table::clone(&table);
        self.newest_version = version_key(&table);
        match self.table.replace(table).filter(|_| self.accepts_patches) {
            Some(previous) => MessageToEdge::Patch(Box::new(Patch::between(&previous, full_table))),
            None => MessageToEdge::Table(Box::new(full_table)),
        }
    }

    /// If newer routing tables were skipped because they were equivalent, sets the report's index and version
    /// to those of the newest one. Returns whether the report changed.
    fn update_report_version(&self, report: &mut EdgeReport) -> bool {
        let is_serving = self.table.as_ref().is_some_and(|sent_table| {
            (version_key(sent_table)..=self.newest_version).contains(&(report.index, report.version))
                && report.version > 0
        });
        let is_outdated = is_serving && (report.index, report.version) != self.newest_version;
        if is_outdated {
            (report.index, report.version) = self.newest_version;
        }
        is_outdated
    }
}

/// How a session with the edge ended.
enum SessionEnd {
    /// The edge closed the connection unexpectedly.
    Disconnected,
    /// The edge was shut down, or the link was dropped.
    Stopped,
}

/// The background task that maintains the connection.
struct LinkTask {
    options: LinkOptions,
    tables: watch::Receiver<Option<Arc<Table>>>,
    certificates: watch::Receiver<Option<Certificates>>,
    report_tx: watch::Sender<EdgeReport>,
    /// The edge process, if this server started it.
    child: Option<Child>,
}

impl LinkTask {
    async fn run(mut self, mut stop_rx: oneshot::Receiver<Duration>) {
        let socket = EdgeConfig::socket_path(&self.options.data_dir);
        let mut failures: u32 = 0;
        loop {
            // Not cancellable: an edge that was just started must still receive the shutdown request.
            match self.connect(&socket).await {
                Ok(channel) => {
                    failures = 0;
                    match self.run_session(channel, &mut stop_rx).await {
                        Ok(SessionEnd::Stopped) => return,
                        Ok(SessionEnd::Disconnected) => warn!("the connection to the edge was lost"),
                        Err(error) => warn!(%error, "the connection to the edge was lost"),
                    }
                }
                Err(error) => {
                    warn!(%error, log = %self.options.data_dir.join("edge.log").display(), "cannot connect to the edge");
                    tokio::select! {
                        () = tokio::time::sleep(backoff::delay(INITIAL_BACKOFF, MAX_BACKOFF, failures)) => {}
                        _ = &mut stop_rx => return,
                    }
                    failures = failures.saturating_add(1);
                }
            }
        }
    }

    /// Connects to the running edge, or starts one and waits until it listens.
    async fn connect(&mut self, socket: &Path) -> io::Result<Channel> {
        if let Ok(stream) = UnixStream::connect(socket).await {
            info!("connected to the running edge");
            return Ok(frames::framed_channel(stream));
        }
        let mut child = spawn(&self.options, &[])?;
        info!(pid = child.id(), "started an edge");
        let wait_for_socket = async {
            loop {
                if let Ok(stream) = UnixStream::connect(socket).await {
                    return Ok(frames::framed_channel(stream));
                }
                if let Some(status) = child.try_wait()? {
                    return Err(io::Error::other(format!("the edge exited during startup with {status}")));
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let connect_result = tokio::time::timeout(STARTUP_TIMEOUT, wait_for_socket).await;
        if connect_result.is_err() {
            child.start_kill()?;
        }
        self.child = Some(child);
        connect_result.unwrap_or_else(|_| {
            Err(io::Error::new(io::ErrorKind::TimedOut, "timed out waiting for the edge to listen"))
        })
    }

    async fn run_session(
        &mut self,
        mut channel: Channel,
        stop_rx: &mut oneshot::Receiver<Duration>,
    ) -> io::Result<SessionEnd> {
        frames::send(&mut channel, &MessageToEdge::Hello).await?;
        self.tables.mark_changed();
        self.certificates.mark_changed();
        let mut is_stopping = false;
        let mut has_report = false;
        let mut sent_table = SentTable::default();
        let report_tx = self.report_tx.clone();
        let mut on_report = |delta: EdgeReport, sent_table: &mut SentTable| {
            sent_table.accepts_patches = delta.accepts_patches;
            report_tx.send_modify(|report| {
                if !std::mem::replace(&mut has_report, true) {
                    // The previous report may be from a different edge process.
                    *report = EdgeReport::default();
                }
                apply_delta(report, delta);
                sent_table.update_report_version(report);
            });
        };
        loop {
            let message = tokio::select! {
                // Send certificates first, because a routing table may redirect clients to HTTPS.
                biased;
                change_result = self.certificates.changed() => {
                    if change_result.is_err() {
                        return Ok(SessionEnd::Stopped);
                    }
                    let Some(certificates) = self.certificates.borrow_and_update().clone() else { continue };
                    MessageToEdge::Certificates(certificates)
                }
                change_result = self.tables.changed() => {
                    if change_result.is_err() {
                        return Ok(SessionEnd::Stopped);
                    }
                    let Some(table) = self.tables.borrow_and_update().clone() else { continue };
                    if sent_table.is_up_to_date(&table) {
                        self.report_tx.send_if_modified(|report| sent_table.update_report_version(report));
                        continue;
                    }
                    sent_table.build_message(table)
                }
                report = frames::receive::<EdgeReport>(&mut channel) => match report {
                    Ok(Some(delta)) => {
                        on_report(delta, &mut sent_table);
                        continue;
                    }
                    Ok(None) | Err(_) if is_stopping => {
                        self.reap_child().await;
                        return Ok(SessionEnd::Stopped);
                    }
                    Ok(None) => return Ok(SessionEnd::Disconnected),
                    Err(error) => return Err(error),
                },
                grace = &mut *stop_rx, if !is_stopping => {
                    is_stopping = true;
                    // Dropping the link leaves the edge running.
                    let Ok(grace) = grace else { return Ok(SessionEnd::Stopped) };
                    MessageToEdge::Shutdown { grace_ms: u64::try_from(grace.as_millis()).unwrap_or(u64::MAX) }
                }
            };
            frames::send_to_edge(&mut channel, &message, |delta| on_report(delta, &mut sent_table)).await?;
        }
    }

    async fn reap_child(&mut self) {
        if let Some(child) = &mut self.child {
            let _ = child.wait().await;
        }
    }
}

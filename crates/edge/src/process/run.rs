//! Starts an edge: binds the sockets, spawns the workers, and runs the control loop on the calling thread.

use std::collections::HashMap;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;
use std::{fs, io};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use socket2::SockRef;
use tokio::net::TcpListener;
use tokio::runtime::{Builder, LocalOptions, LocalRuntime};
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, MissedTickBehavior};
use tracing::{info, warn};

use super::commands::{BacklogPolicy, WorkerCommand};
use super::sessions::Event;
use crate::assets::archive::Archives;
use crate::client::connections::certificates::{Keyring, KeyringBuilder};
use crate::client::connections::connection_limit::ConnectionLimiter;
use crate::client::connections::listeners::{Sockets, bind, bind_https};
use crate::client::connections::tls;
use crate::client::connections::{self, TICK};
use crate::client::monitoring::{access_log, request_reporter};
use crate::client::spool::SpoolSpace;
use crate::counters::ShardedCounter;
use crate::names::relay;
use crate::process::config::{EdgeConfig, EdgeError, Limits};
use crate::process::control::{Builders, Control};
use crate::process::handover::{self, Listeners};
use crate::process::store;
use crate::routing::compile::Compiler;
use crate::routing::table::{TableUpdate, Uptime};
use crate::upstream::{peer_server, peer_tls};
use crate::worker::{SharedState, Worker};

/// Serves until stopped by the server, a signal or a successor edge.
///
/// Blocks the calling thread. The caller installs the tracing subscriber.
///
/// # Errors
/// Fails if the edge cannot start; see [`EdgeError`].
pub fn run(config: EdgeConfig) -> Result<(), EdgeError> {
    let EdgeConfig {
        data_dir, socket, http, https, peer, identity_dir, workers, takeover, mut limits, ..
    } = config;
    let trusted_proxies = config.trusted_proxies.into();
    let proxy_protocol_networks = config.proxy_protocol;
    // The guard is dropped last, after all workers have finished logging.
    let (log, _log_guard) = config.access_log.map(access_log::start).transpose()?.unzip();
    limits.max_connections = limits.max_connections.min(raise_fd_limit() / 3).max(1);
    if workers > MAX_WORKERS {
        warn!("edge.workers is {workers}, but the edge runs at most {MAX_WORKERS}; lower it in server.toml");
    }
    let tls = peer_tls::load(&identity_dir)?;
    let (mut listeners, mut predecessor) = match &takeover {
        Some(path) => {
            let (listeners, predecessor) = handover::take_over(path)?;
            (listeners, Some(predecessor))
        }
        None => {
            let lock = store::lock(&data_dir)?;
            let sockets = bind(http, peer, workers.clamp(1, MAX_WORKERS))?;
            (Listeners { lock, control: listen(&socket)?, sockets }, None)
        }
    };
    if listeners.sockets.iter().all(|set| set.https.is_empty()) {
        bind_https(&mut listeners.sockets, https)?;
    }
    let table = match &mut predecessor {
        Some(predecessor) => predecessor.table.take(),
        None => store::load(&data_dir),
    };

    let Listeners { lock, control, sockets } = listeners;
    let worker_count = sockets.len();
    let wakeup = Arc::new(Notify::new());
    let uptime = Uptime::start();
    let worker_error = |error: io::Error| EdgeError::Worker(error.to_string());
    let (requests, _reporter_guard) =
        request_reporter::start(EdgeConfig::requests_socket_path(&data_dir), worker_count)
            .map_err(worker_error)?;
    let shared = Arc::new(SharedState {
        uptime,
        wakeup: Arc::clone(&wakeup),
        acknowledged_seqs: (0..worker_count).map(|_| AtomicU64::new(0)).collect(),
        retries: ShardedCounter::new(worker_count),
        server_connected: AtomicBool::new(false),
        limiter: Arc::new(ConnectionLimiter::default()),
        tls,
        trusted_proxies,
        proxy_protocol_networks,
        log,
        requests,
        spool_space: SpoolSpace::new(&data_dir),
        guess_limiter: Arc::default(),
        webhook_limiter: Arc::default(),
        webhook_socket: EdgeConfig::webhook_socket_path(&data_dir),
    });
    let mut compiler = Compiler::new(worker_count, uptime, wakeup)
        .with_archives(Archives::new(EdgeConfig::artifacts_dir(&data_dir)));
    let initial_update = table.as_ref().map(|table| compiler.compile(table));
    let mut keyring_builder = KeyringBuilder::new().map_err(|error| worker_error(io::Error::other(error)))?;
    let keyring = watch::Sender::new(Arc::new(keyring_builder.build(&store::load_certificates(&data_dir))));
    let https_address = sockets.first().and_then(|set| set.https.first()?.local_addr().ok());
    let https_port = https_address.map(|address| config.https_public_port.unwrap_or(address.port()));
    let duplicate_sockets =
        sockets.iter().map(Sockets::duplicate).collect::<io::Result<_>>().map_err(worker_error)?;
    let handover_listeners = Listeners { lock, control, sockets: duplicate_sockets };
    let (events, event_rx) = mpsc::unbounded_channel();
    let mut worker_handles = Vec::new();
    let mut threads = Vec::new();
    for (index, sockets) in sockets.into_iter().enumerate() {
        let (sender, receiver) = mpsc::unbounded_channel();
        let args = WorkerArgs {
            index,
            shared: Arc::clone(&shared),
            limits,
            sockets,
            initial_update: initial_update.clone(),
            keyring: keyring.subscribe(),
            https_port,
            commands: receiver,
        };
        let exit_guard = ExitGuard { index, events: events.clone() };
        let thread = std::thread::Builder::new().name(format!("edge-{index}")).spawn(move || {
            let _exit_guard = exit_guard;
            args.run()
        });
        threads.push(thread.map_err(worker_error)?);
        worker_handles.push(sender);
    }
    let mut previous_edge = None;
    if let Some(mut predecessor) = predecessor {
        let takeover_error =
            |error: io::Error| EdgeError::Takeover { path: socket, reason: error.to_string() };
        let report = predecessor.confirm().map_err(takeover_error)?;
        previous_edge = Some((predecessor.stream, report));
    }
    info!(worker_count, index = table.as_ref().map_or(0, |table| table.index), "edge started");

    let control = Control::new(
        (data_dir, config.fingerprint),
        limits,
        shared,
        Builders { compiler, keyring_builder, keyring },
        worker_handles,
        handover_listeners,
        events,
    );
    let runtime = local_runtime().map_err(worker_error)?;
    let result = runtime.block_on(control.run(event_rx, table.zip(initial_update), previous_edge));
    drop(runtime);
    for thread in threads {
        match thread.join() {
            Ok(Ok(())) => {}
            Ok(Err(error)) => return Err(worker_error(error)),
            Err(_) => return Err(EdgeError::Worker("the worker thread panicked".to_owned())),
        }
    }
    info!("edge stopped");
    result
}

/// Raises the file descriptor limit to its maximum and returns the limit in effect. Each client connection
/// may also need a descriptor for an instance and one for a peer edge.
fn raise_fd_limit() -> usize {
    let limit = getrlimit(Resource::Nofile);
    let raised_limit = Rlimit { current: limit.maximum, maximum: limit.maximum };
    let effective_limit =
        if setrlimit(Resource::Nofile, raised_limit).is_ok() { raised_limit.current } else { limit.current };
    effective_limit.map_or(usize::MAX, |n| usize::try_from(n).unwrap_or(usize::MAX))
}

/// Maximum number of worker threads. Each worker has a socket for every listening address, and all of these
/// sockets must fit into the single message that hands them over to the next edge process.
pub const MAX_WORKERS: usize = 64;

/// Builds a single-threaded runtime, so that tasks stay on the thread that spawned them.
fn local_runtime() -> io::Result<LocalRuntime> {
    Builder::new_current_thread().enable_all().build_local(LocalOptions::default())
}

/// Binds the unix socket for the server. A stale socket file is safe to remove, because this edge holds the
/// lock.
fn listen(path: &Path) -> Result<UnixListener, EdgeError> {
    let bind_error = |source| EdgeError::Bind { address: path.display().to_string(), source };
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(bind_error(error)),
        Ok(()) | Err(_) => {}
    }
    let listener = UnixListener::bind(path).map_err(bind_error)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).map_err(bind_error)?;
    listener.set_nonblocking(true).map_err(bind_error)?;
    Ok(listener)
}

/// Notifies the control thread when a worker exits, even by panic.
struct ExitGuard {
    index: usize,
    events: mpsc::UnboundedSender<Event>,
}

impl Drop for ExitGuard {
    fn drop(&mut self) {
        let _ = self.events.send(Event::WorkerExited(self.index));
    }
}

/// The inputs of a worker thread.
struct WorkerArgs {
    index: usize,
    shared: Arc<SharedState>,
    limits: Limits,
    sockets: Sockets,
    initial_update: Option<TableUpdate>,
    keyring: watch::Receiver<Arc<Keyring>>,
    https_port: Option<u16>,
    commands: mpsc::UnboundedReceiver<WorkerCommand>,
}

impl WorkerArgs {
    fn run(self) -> io::Result<()> {
        let worker = Worker::new(self.index, self.shared, self.limits, self.keyring, self.https_port);
        let worker = Rc::new(worker);
        let runtime = local_runtime()?;
        runtime.block_on(async {
            // Install the table before accepting the first connection.
            if let Some(update) = self.initial_update {
                worker.apply_table(update);
            }
            let mut accept_tasks = Vec::new();
            let with_kind = |sockets: Vec<_>, kind| sockets.into_iter().map(move |socket| (socket, kind));
            let client_listeners = with_kind(self.sockets.http, ListenerKind::Http)
                .chain(with_kind(self.sockets.https, ListenerKind::Https));
            for (socket, kind) in client_listeners {
                // Accepted connections would inherit a timeout that the previous edge has set.
                SockRef::from(&socket).set_tcp_user_timeout(None)?;
                let listener = TcpListener::from_std(socket)?;
                accept_tasks.push(spawn_local(accept(Rc::clone(&worker), Rc::new(listener), kind)));
            }
            let listener = TcpListener::from_std(self.sockets.peer)?;
            accept_tasks.push(spawn_local(accept(Rc::clone(&worker), Rc::new(listener), ListenerKind::Peer)));
            serve(&worker, self.commands, accept_tasks).await;
            Ok(())
        })
    }
}

#[derive(Clone, Copy)]
enum ListenerKind {
    Http,
    Https,
    Peer,
}

/// Processes commands until the worker has drained.
async fn serve(
    worker: &Rc<Worker>,
    mut commands: mpsc::UnboundedReceiver<WorkerCommand>,
    accept_tasks: Vec<JoinHandle<()>>,
) {
    let ack_worker = Rc::clone(worker);
    spawn_local(async move { ack_worker.run_ack_loop().await });
    let mut accept_tasks = Some(accept_tasks);
    let mut ticks = tokio::time::interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut stop_deadline = None;
    let mut name_tasks = HashMap::new();
    loop {
        tokio::select! {
            command = commands.recv() => match command {
                Some(WorkerCommand::Open { id, socket, name }) => match relay::accept(worker, socket, name) {
                    Ok(task) => drop(name_tasks.insert(id, task)),
                    Err(error) => warn!(%error, "cannot listen on internal host name"),
                },
                Some(WorkerCommand::Close(id)) => {
                    name_tasks.remove(&id).inspect(JoinHandle::abort);
                }
                Some(WorkerCommand::SetTable(update)) => worker.apply_table(update),
                Some(WorkerCommand::Stop { deadline, backlog }) => {
                    stop_deadline = Some(deadline);
                    name_tasks.values().for_each(JoinHandle::abort);
                    if let Some(accept_tasks) = accept_tasks.take() {
                        stop_accepting(worker, accept_tasks, backlog).await;
                    }
                }
                // The control thread has exited.
                None => return,
            },
            _ = ticks.tick() => {
                let now = worker.ticks.advance();
                if now.is_multiple_of(4) || worker.stopped_accepting_at.get().is_some() {
                    worker.sweep_connections(now);
                }
            }
        }
        if let Some(stop_deadline) = stop_deadline {
            if worker.is_drained() {
                return;
            }
            if Instant::now() >= stop_deadline {
                warn!(
                    worker = worker.index,
                    open = worker.open_connection_count(),
                    "drain timed out; closing open connections"
                );
                return;
            }
        }
    }
}

async fn stop_accepting(worker: &Rc<Worker>, accept_tasks: Vec<JoinHandle<()>>, backlog: BacklogPolicy) {
    worker.stopped_accepting_at.set(Some(worker.ticks.now()));
    if backlog == BacklogPolicy::Served {
        worker.shutting_down.set(true);
        // The accept tasks drain their queues before they exit.
        worker.backlog_drain_signal.notify_waiters();
        let all_tasks = futures_util::future::join_all(accept_tasks);
        // Use a timeout, because a constant stream of connections would keep the accept queues from draining.
        let _ = tokio::time::timeout(BACKLOG_IDLE_TIMEOUT * 10, all_tasks).await;
    } else {
        accept_tasks.iter().for_each(JoinHandle::abort);
    }
}

/// The accept queue counts as drained after this long without a new connection.
const BACKLOG_IDLE_TIMEOUT: Duration = Duration::from_millis(20);

async fn accept(worker: Rc<Worker>, listener: Rc<TcpListener>, kind: ListenerKind) {
    let signal_worker = Rc::clone(&worker);
    let mut drain_signal = std::pin::pin!(signal_worker.backlog_drain_signal.notified());
    let mut is_draining = false;
    loop {
        let accept_result = if is_draining {
            match tokio::time::timeout(BACKLOG_IDLE_TIMEOUT, listener.accept()).await {
                Ok(accept_result) => accept_result,
                Err(_) => return,
            }
        } else {
            tokio::select! {
                accept_result = listener.accept() => accept_result,
                () = &mut drain_signal => {
                    is_draining = true;
                    continue;
                }
            }
        };
        match accept_result {
            Ok((stream, peer)) => match kind {
                ListenerKind::Http => {
                    drop(spawn_local(connections::serve(Rc::clone(&worker), stream, peer.ip(), None)));
                }
                ListenerKind::Https => drop(spawn_local(tls::serve(Rc::clone(&worker), stream, peer.ip()))),
                ListenerKind::Peer => drop(spawn_local(peer_server::serve(Rc::clone(&worker), stream))),
            },
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Err(error) => {
                // Probably out of file descriptors. Some are freed as requests finish.
                warn!(%error, "cannot accept connection");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

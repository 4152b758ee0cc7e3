//! `temps server`: its arguments, and a node's lifecycle from startup to shutdown.

mod adapters;
mod authorities;
mod domain;
pub(crate) mod edge;
mod edge_log;
mod expiry;
mod failed_entry;
mod files;
pub(crate) mod membership;
mod node;
mod old_format;
mod old_pools;
mod preflight;
mod publish;
mod ready;
pub(crate) mod recover;
mod runtime;
mod socket_activation;
mod tasks;

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::Args;
use temps_agent::host::reboot;
use temps_raft::OpenError;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tracing::{error, info};

use crate::config::{self, Config};
pub(crate) use files::{admin_token_file, identity_dir};
pub(crate) use membership::removal::{REMOVED_EXIT_CODE, RemovedError};
use node::{EdgeSockets, Node};
pub(crate) use runtime::clean_up;

/// Exit code when the data was written by a newer version, so restarting will not help.
const NEWER_DATA_EXIT_CODE: u8 = 10;
/// How long the node's tasks may take to stop.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an idle thread lives. Keep this short, because the allocator holds megabytes per thread.
///
/// Periodic tasks run on each idle thread in turn, which restarts that thread's timeout. With a longer
/// timeout, the extra threads from a burst of work would therefore never exit.
const THREAD_KEEP_ALIVE: Duration = Duration::from_millis(200);

/// Run a cluster node.
#[derive(Debug, Args)]
pub(crate) struct ServerArguments {
    /// Configuration file; defaults to /etc/temps/server.toml if it exists.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Create a new cluster, unless this node already belongs to one.
    #[arg(long, conflicts_with = "join")]
    bootstrap: bool,
    /// Join a cluster through the node at host:port, unless this node already belongs to one.
    #[arg(long, value_name = "ENDPOINT", requires = "token_source")]
    join: Option<String>,
    /// The join token, from `temps cluster token`.
    #[arg(long, group = "token_source", env = "TEMPS_JOIN_TOKEN", hide_env_values = true)]
    token: Option<String>,
    /// File that contains the join token.
    #[arg(long, value_name = "FILE", group = "token_source")]
    token_file: Option<PathBuf>,
    /// Create a new cluster from a backup, unless this node already belongs to one.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["bootstrap", "join"], requires = "key_file")]
    restore: Option<PathBuf>,
    /// File with the recovery key that decrypts the backup.
    #[arg(long, value_name = "FILE", requires = "restore")]
    key_file: Option<PathBuf>,
    /// Restore for inspection only: start no applications, send no notifications, order no certificates, and
    /// contact no other machines.
    #[arg(long, hide = true, requires = "restore")]
    trial: bool,
    /// The names of all other nodes, if they are permanently lost. This node then recovers as the cluster's
    /// only node.
    #[arg(long, value_name = "NAME", value_delimiter = ',', conflicts_with_all = ["bootstrap", "join", "restore"])]
    without: Vec<String>,
    /// Mark a log entry that this node cannot apply as skipped, and exit. Run this on every node that stops
    /// at that entry.
    #[arg(long, value_name = "INDEX", conflicts_with_all = ["bootstrap", "join", "restore", "without"])]
    skip_entry: Option<u64>,
    /// The node's name; defaults to the host name.
    #[arg(long)]
    name: Option<String>,
    /// Data directory; defaults to /var/lib/temps.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
}

/// How the node obtains its cluster membership at startup.
pub(crate) enum StartMode {
    Bootstrap,
    Join { endpoint: String, token: String },
    Restore(RestoreOptions),
    Existing,
}

pub(crate) struct RestoreOptions {
    backup: PathBuf,
    /// File that contains the recovery key.
    key_file: PathBuf,
    /// Whether to restore for inspection only.
    trial: bool,
}

pub(crate) fn exit_code(error: &anyhow::Error) -> u8 {
    if error.is::<RemovedError>() {
        REMOVED_EXIT_CODE
    } else if error
        .downcast_ref::<OpenError>()
        .is_some_and(|cause| matches!(cause, OpenError::NewerVersion { .. }))
    {
        NEWER_DATA_EXIT_CODE
    } else if error.is::<membership::enrollment::NoClusterError>() && ready::is_notification_expected() {
        // Use a distinct exit code only under a service manager, because existing scripts expect exit code 1.
        membership::enrollment::NO_CLUSTER_EXIT_CODE
    } else {
        1
    }
}

/// Runs the server until it receives a stop signal or hits a fatal error.
pub(crate) fn main(mut arguments: ServerArguments) -> Result<()> {
    crate::log_to_stderr();
    // With huge pages, the allocator's partly used blocks double the server's memory.
    let _ = nix::sys::prctl::set_thp_disable(true);
    let sockets = socket_activation::take_sockets()?;
    let mut raw_config = config::read(arguments.config.as_deref())?;
    raw_config.name = arguments.name.take().or(raw_config.name);
    raw_config.data_dir = arguments.data_dir.take().or(raw_config.data_dir);
    if let Some(index) = arguments.skip_entry {
        temps_raft::skip_entry(&config::resolve(raw_config)?.data_dir, index)?;
        info!("this node skips entry {index} from its next start on");
        return Ok(());
    }
    let start_mode = membership::enrollment::resolve_start_mode(&arguments, &raw_config)?;
    let config = config::resolve(raw_config)?;
    let lost_nodes = std::mem::take(&mut arguments.without);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .thread_keep_alive(THREAD_KEEP_ALIVE)
        .enable_all()
        .build()?;
    runtime.spawn(keep_blocking_thread());
    let result = runtime.block_on(run(config, start_mode, &lost_nodes, Arc::new(sockets)));
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    result
}

/// At the machine's limit of threads, tokio queues a blocking task if its pool has a thread, and panics otherwise.
async fn keep_blocking_thread() {
    while tokio::task::spawn_blocking(|| {}).await.is_ok() {
        tokio::time::sleep(THREAD_KEEP_ALIVE * 2 / 3).await;
    }
}

async fn run(
    config: Config,
    start_mode: StartMode,
    lost_nodes: &[String],
    sockets: EdgeSockets,
) -> Result<()> {
    // Install signal handlers before starting anything that needs a clean shutdown.
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut system_shutdown = signal(SignalKind::user_defined1())?;

    let was_removed = membership::removal::was_removed(&config.data_dir);
    if !was_removed {
        preflight::check(&config, &start_mode, &sockets)?;
    }
    let runtime = runtime::select(&config).await?;
    tokio::select! {
        () = temps_raft::wait_for_disk_space(&config.data_dir) => {}
        _ = terminate.recv() => return Ok(()),
        _ = interrupt.recv() => return Ok(()),
        _ = system_shutdown.recv() => return Ok(()),
    }
    let boot = files::lock_data_dir(&config.data_dir)?;
    if was_removed {
        let identity = membership::enrollment::load_or_create_identity(&config, &StartMode::Existing).await?;
        return Err(membership::removal::stop_node(&config, &identity, &runtime).await);
    }
    let listener = TcpListener::bind(config.listen_addr)
        .await
        .with_context(|| format!("cannot listen on {}", config.listen_addr))?;
    let identity = Arc::new(membership::enrollment::load_or_create_identity(&config, &start_mode).await?);
    membership::recovery::recover_without_nodes(&config, &identity, lost_nodes).await?;
    info!(node = %identity.node, name = config.name, listen = %config.listen_addr, "starting node");

    // Start the edge first, so that it serves from its saved routing table while the node replays its log.
    let edge = edge::start(&config, &identity.cert_pem, Arc::clone(&sockets))?;
    let node = Node::open(config, identity, runtime, boot.number, sockets).await?;
    let mut tasks = node.start(listener, edge, &start_mode).await?;
    ready::notify_ready();
    tokio::spawn(ready::feed_watchdog(node.ledger.clone()));

    let mut fatal_error_rx = node.ledger.watch_fatal_error();
    let mut is_powering_off = false;
    let drain_on_reboot = async {
        tokio::select! {
            _ = system_shutdown.recv() => is_powering_off = true,
            () = reboot::handle_requests(&node.ledger, &node.config.data_dir) => {}
        }
        reboot::drain_for_shutdown(&node.ledger, &node.config.data_dir).await;
    };
    let result = tokio::select! {
        () = drain_on_reboot => Ok(()),
        () = membership::removal::wait_until_removed(node.ledger.clone(), node.peers.clone()) => return node.stop_after_removal(tasks).await,
        _ = terminate.recv() => Ok(()),
        _ = interrupt.recv() => Ok(()),
        reason = fatal_error_rx.wait_for(Option::is_some) => Err(reason.ok().and_then(|w| w.clone()).unwrap_or_default()),
        task = tasks.wait_for_first_exit() => Err(format!("a node task exited unexpectedly: {task:?}")),
    };
    if let Err(reason) = &result {
        error!(reason, "fatal error; stopping node");
    } else {
        info!("stopping node; its edge and instances keep running");
        node.ledger.step_down().await;
    }
    node.close(tasks).await;
    if is_powering_off {
        // Let the edge finish its requests while the network is still up.
        membership::removal::stop_edge(&node.config).await?;
    }
    drop(boot);
    if let Err(reason) = result {
        bail!(reason);
    }
    Ok(())
}

/// Returns the instance supervisor's executable and leading arguments. The caller appends the instance
/// directory.
pub(crate) fn supervisor_command() -> Result<(PathBuf, Vec<OsString>)> {
    let program = std::env::current_exe().context("cannot find the current executable")?;
    Ok((program, vec!["supervise".into()]))
}

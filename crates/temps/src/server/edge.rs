//! The node's edge process: its entry point, and the functions that the server uses to start, replace and
//! stop the edge.

use std::ffi::OsString;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::num::NonZeroU16;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::Args;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use sha2::{Digest, Sha256};
use temps_core::routing::table::EdgeReport;
use temps_edge::{EdgeConfig, Limits, Link, LinkOptions, Listen, Network};
use temps_ledger::Ledger;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::info;

use super::socket_activation;
use crate::config::Config;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Arguments that the server passes to its edge.
#[derive(Debug, Args)]
pub(crate) struct EdgeArguments {
    /// The node's data directory.
    #[arg(long)]
    data_dir: PathBuf,
    /// HTTP listen address.
    #[arg(long)]
    http: SocketAddr,
    /// HTTPS listen address.
    #[arg(long)]
    https: Option<SocketAddr>,
    /// HTTPS port that clients connect to, if it differs from the listen port.
    #[arg(long, value_name = "PORT")]
    https_public_port: Option<NonZeroU16>,
    /// Listen address for other edges.
    #[arg(long)]
    peer: SocketAddr,
    /// Number of worker threads.
    #[arg(long)]
    workers: usize,
    /// Network of proxies whose forwarded client headers are trusted.
    #[arg(long, value_name = "NETWORK")]
    trusted: Vec<Network>,
    /// Network of load balancers whose connections start with a PROXY protocol header.
    #[arg(long, value_name = "NETWORK")]
    proxy_protocol: Vec<Network>,
    /// Access log file.
    #[arg(long, value_name = "FILE")]
    access_log: Option<PathBuf>,
    /// How long a client's connection may be idle between requests, in milliseconds.
    #[arg(long, value_name = "MS")]
    idle_timeout: Option<u64>,
    /// Fingerprint of the executable and configuration that started this edge.
    #[arg(long, default_value_t = 0)]
    mark: u64,
    /// Take over the listening sockets from the edge that owns this control socket.
    #[arg(long, value_name = "SOCKET")]
    takeover: Option<PathBuf>,
}

/// Runs the edge until it is stopped.
pub(crate) fn run(arguments: EdgeArguments) -> Result<()> {
    crate::log_to_stderr();
    let (http, https) = socket_activation::split_by_protocol(socket_activation::take_sockets()?);
    super::edge_log::start_rotation(&arguments.data_dir);
    // Sockets inherited from a service manager take precedence over the configured listen addresses.
    let to_listeners = |sockets: Vec<TcpListener>, addr: Option<SocketAddr>| match sockets.is_empty() {
        true => addr.into_iter().map(Listen::Address).collect(),
        false => sockets.into_iter().map(Listen::Bound).collect(),
    };
    let socket = EdgeConfig::socket_path(&arguments.data_dir);
    let mut limits = Limits::default();
    limits.idle_timeout = arguments.idle_timeout.map_or(limits.idle_timeout, Duration::from_millis);
    let config = EdgeConfig {
        identity_dir: crate::server::identity_dir(&arguments.data_dir),
        http: to_listeners(http, Some(arguments.http)),
        https: to_listeners(https, arguments.https),
        https_public_port: arguments.https_public_port.map(NonZeroU16::get),
        peer: Listen::Address(arguments.peer),
        workers: arguments.workers,
        takeover: arguments.takeover,
        limits,
        trusted_proxies: arguments.trusted,
        proxy_protocol: arguments.proxy_protocol,
        access_log: arguments.access_log,
        fingerprint: arguments.mark,
        socket,
        data_dir: arguments.data_dir,
    };
    Ok(temps_edge::run(config)?)
}

/// Starts the node's edge, or attaches to a running one. The result includes a fingerprint of the current
/// executable and edge configuration.
pub(super) fn start(
    config: &Config,
    cert_pem: &str,
    sockets: Arc<Vec<(String, TcpListener)>>,
) -> Result<(Link, u64)> {
    let program = std::env::current_exe().context("cannot find the current executable")?;
    let mut args = vec!["edge".into(), "--data-dir".into(), config.data_dir.clone().into_os_string()];
    for (flag, value) in [
        ("--http", Some(config.edge_http.to_string())),
        ("--https", config.edge_https.map(|addr| addr.to_string())),
        ("--https-public-port", config.edge_https_public_port.map(|port| port.to_string())),
        ("--peer", Some(config.edge_peer_addr.to_string())),
        ("--workers", Some(config.edge_workers.to_string())),
        ("--idle-timeout", Some(config.edge_idle_timeout.as_millis().to_string())),
    ] {
        args.extend(value.into_iter().flat_map(|value| [flag.into(), value.into()]));
    }
    for (flag, networks) in [
        ("--trusted", &config.edge_trusted_proxies),
        ("--proxy-protocol", &config.edge_proxy_protocol_sources),
    ] {
        args.extend(networks.iter().flat_map(|network| [flag.into(), network.to_string().into()]));
    }
    if let Some(path) = &config.edge_access_log {
        args.extend(["--access-log".into(), path.clone().into_os_string()]);
    }
    let fingerprint = compute_fingerprint(&program, &args, cert_pem)?;
    args.extend(["--mark".into(), fingerprint.to_string().into()]);
    Ok((Link::start(LinkOptions { data_dir: config.data_dir.clone(), program, args, sockets }), fingerprint))
}

/// Returns a predicate that tests whether the edge would accept connections on an IP address, assuming that
/// the address were assigned to this machine.
pub(super) fn listens_on_ip_predicate(
    config: &Config,
    sockets: &[(String, TcpListener)],
) -> impl Fn(IpAddr) -> bool + use<> {
    let mut bound_ips: Vec<_> =
        sockets.iter().filter_map(|(_, socket)| socket.local_addr().ok()).map(|addr| addr.ip()).collect();
    if bound_ips.is_empty() {
        bound_ips.push(config.edge_http.ip());
        bound_ips.extend(config.edge_https.map(|addr| addr.ip()));
    }
    // A service manager's sockets may come in pairs, one per address family.
    let required_matches = if sockets.is_empty() { bound_ips.len() } else { 1 };
    move |ip| {
        let covers_ip = |bound_ip: &&IpAddr| {
            **bound_ip == ip || bound_ip.is_unspecified() && (bound_ip.is_ipv6() || ip.is_ipv4())
        };
        bound_ips.iter().filter(covers_ip).count() >= required_matches
    }
}

/// Computes a fingerprint that changes whenever the edge needs a restart. It covers the executable's size and
/// modification time, the arguments, and the node's certificate, which an edge reads only at startup.
fn compute_fingerprint(program: &Path, args: &[OsString], cert_pem: &str) -> Result<u64> {
    let metadata = std::fs::metadata(program).context("cannot stat the current executable")?;
    let mut digest = Sha256::new().chain_update(metadata.len().to_be_bytes());
    for number in [metadata.mtime(), metadata.mtime_nsec()] {
        digest.update(number.to_be_bytes());
    }
    for arg in args {
        digest.update(arg.as_encoded_bytes());
        digest.update([0]);
    }
    let digest = digest.chain_update(cert_pem).finalize();
    Ok(digest.iter().take(8).fold(0, |hash, byte| hash << 8 | u64::from(*byte)))
}

/// Returns whether `maps`, the content of `/proc/PID/maps`, lists a shared library that has since been
/// replaced on disk.
fn has_replaced_library(maps: &str) -> bool {
    let mut deleted = maps.lines().filter_map(|line| line.strip_suffix(" (deleted)")?.rsplit('/').next());
    deleted.any(|name| name.ends_with(".so") || name.contains(".so."))
}

/// Replaces the running edge if its executable, a library or its configuration differs from the current one.
pub(super) async fn replace_if_outdated(
    link: Arc<Link>,
    fingerprint: u64,
    shutdown: CancellationToken,
) -> Result<()> {
    let mut reports = link.reports();
    tokio::select! {
        () = shutdown.cancelled() => return Ok(()),
        // Wait until the running edge has a routing table, because the takeover would block without one.
        report = reports.wait_for(|report| report.pid != 0 && report.version != 0) => {
            let report = report?;
            let maps = std::fs::read_to_string(format!("/proc/{}/maps", report.pid)).unwrap_or_default();
            if report.fingerprint != fingerprint || has_replaced_library(&maps) {
                info!("the running edge uses a different executable, library or configuration; replacing the edge");
                link.start_takeover()?;
            }
        }
    }
    shutdown.cancelled().await;
    Ok(())
}

/// Periodically checks that the edge responds and has the expected `fingerprint`, and records any problem in
/// the node's task status. Never returns.
pub(super) async fn monitor(
    ledger: Arc<dyn Ledger>,
    mut reports: watch::Receiver<EdgeReport>,
    fingerprint: u64,
) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let result = if tokio::time::timeout(CHECK_INTERVAL, next_report(&mut reports)).await != Ok(true) {
            Err("it does not start or does not respond")
        } else if reports.borrow().fingerprint != fingerprint {
            Err("it still runs with the previous program or configuration")
        } else {
            Ok(())
        };
        let result = result.map_err(|reason| format!("{reason}; see edge.log in the data directory"));
        ledger.tasks().record("the edge", result);
        let report = reports.borrow();
        let names_result = report.names_error.as_ref().map_or(Ok(()), Err);
        ledger.tasks().record("the edge's listener for the host names of links", names_result);
        ledger.tasks().record_warning("the writing of the edge's files", report.write_errors.as_deref());
    }
}

/// Waits for a report from the edge process itself. Returns `false` if the [`Link`] to the edge is closed.
///
/// Ignores reports that change the index or version, because they do not prove that the edge responds: the
/// `Link` generates such reports on its own when a new routing table equals the previous one.
async fn next_report(reports: &mut watch::Receiver<EdgeReport>) -> bool {
    let position = |report: &EdgeReport| (report.index, report.version);
    loop {
        let previous = position(&reports.borrow_and_update());
        if reports.changed().await.is_err() {
            return false;
        }
        if position(&reports.borrow()) == previous {
            return true;
        }
    }
}

/// Stops the edge process `pid` if it still uses the data directory `dir`. In-flight requests get `grace` to
/// finish. Blocks until the process exits.
pub(crate) fn stop(pid: i32, dir: &Path, grace: Duration) {
    let is_our_edge = || {
        let cmdline = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        cmdline.split(|b| *b == 0).any(|arg| arg == dir.as_os_str().as_encoded_bytes())
    };
    let deadline = Instant::now() + grace;
    if is_our_edge() {
        let _ = kill(Pid::from_raw(pid), Signal::SIGTERM);
    }
    while is_our_edge() {
        if Instant::now() > deadline {
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Keeps the edge's PID file up to date, for operators and for `temps dev`.
pub(super) async fn write_pid_file(
    mut reports: watch::Receiver<EdgeReport>,
    file: PathBuf,
    shutdown: CancellationToken,
) -> Result<()> {
    let mut written_pid = 0;
    loop {
        let pid = reports.borrow_and_update().pid;
        if pid != written_pid && pid != 0 {
            super::files::replace(&file, pid.to_string().as_bytes())?;
            written_pid = pid;
        }
        tokio::select! {
            () = shutdown.cancelled() => return Ok(()),
            changed = reports.changed() => if changed.is_err() {
                shutdown.cancelled().await;
                return Ok(());
            },
        }
    }
}

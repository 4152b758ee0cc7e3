//! Node configuration: reads the file, applies flag overrides and defaults, and validates the result.

mod public;
mod runtime;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU16;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use serde::Deserialize;
use temps_agent::runtime::docker::NetworkOptions;
use temps_core::model::{HOUR, Millis};
use temps_core::text::parse::duration;
use temps_edge::{Limits, MAX_WORKERS, Network};
use temps_project::invisible::describe_toml_error;
use temps_project::text_file;
use temps_raft::Timings;

use runtime::RawDocker;
pub(crate) use runtime::RuntimeChoice;

/// Configuration file used when `--config` is not given.
pub(crate) const DEFAULT_CONFIG_PATH: &str = "/etc/temps/server.toml";

/// The configuration file before defaults and validation.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RawConfig {
    pub(crate) name: Option<String>,
    pub(crate) data_dir: Option<PathBuf>,
    pub(crate) listen: Option<SocketAddr>,
    pub(crate) advertise: Option<String>,
    pub(crate) domain: Option<String>,
    pub(crate) ports: Option<String>,
    pub(crate) runtime: Option<String>,
    #[serde(default)]
    pub(crate) docker: RawDocker,
    #[serde(default)]
    pub(crate) labels: BTreeMap<String, String>,
    #[serde(default)]
    pub(crate) edge: RawEdge,
    #[serde(default)]
    pub(crate) logs: RawLogs,
    #[serde(default)]
    pub(crate) raft: RawRaft,
    #[serde(default)]
    pub(crate) cluster: RawCluster,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RawEdge {
    pub(crate) http: Option<SocketAddr>,
    pub(crate) https: Option<String>,
    pub(crate) https_public_port: Option<NonZeroU16>,
    pub(crate) peer: Option<SocketAddr>,
    pub(crate) advertise: Option<String>,
    pub(crate) public: Option<BTreeSet<IpAddr>>,
    pub(crate) workers: Option<usize>,
    #[serde(default)]
    pub(crate) trusted: Vec<String>,
    #[serde(default)]
    pub(crate) proxy_protocol: Vec<String>,
    pub(crate) access_log: Option<PathBuf>,
    pub(crate) idle_timeout: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RawLogs {
    keep: Option<String>,
    disk_share: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RawRaft {
    pub(crate) heartbeat: Option<String>,
    pub(crate) election: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RawCluster {
    pub(crate) bootstrap: Option<bool>,
    pub(crate) join: Option<String>,
    pub(crate) token_file: Option<PathBuf>,
    pub(crate) lease: Option<String>,
}

/// Whether the `[cluster]` section says to create or join a cluster. Ignored once the node is a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ClusterSetup {
    /// Neither `bootstrap` nor `join` is set.
    Unspecified,
    /// Create a new cluster.
    Bootstrap,
    /// Join an existing cluster through the node at `endpoint` (`host:port`).
    Join { endpoint: String, token_file: Option<PathBuf> },
}

/// Resolved and validated node configuration.
#[derive(Clone, Debug)]
pub(crate) struct Config {
    pub(crate) name: String,
    pub(crate) data_dir: PathBuf,
    /// Listen address for the API and for other nodes.
    pub(crate) listen_addr: SocketAddr,
    /// `host:port` that clients and other nodes use to reach the `listen` address.
    pub(crate) advertise_addr: String,
    pub(crate) domain: Option<String>,
    /// Port range for local processes.
    pub(crate) instance_ports: RangeInclusive<u16>,
    pub(crate) runtime: RuntimeChoice,
    pub(crate) docker_socket: PathBuf,
    pub(crate) restic_image: String,
    pub(crate) limits_builds: bool,
    pub(crate) networks: NetworkOptions,
    /// Linux capabilities that applications may request, even though they can be used to take over the
    /// machine.
    pub(crate) allowed_capabilities: BTreeSet<String>,
    /// Node labels, used for placement.
    pub(crate) labels: BTreeMap<String, String>,
    /// The edge's public HTTP listen address.
    pub(crate) edge_http: SocketAddr,
    /// The edge's public HTTPS listen address.
    pub(crate) edge_https: Option<SocketAddr>,
    /// HTTPS port that clients connect to, if it differs from the listen port.
    pub(crate) edge_https_public_port: Option<NonZeroU16>,
    /// The edge's listen address for other edges.
    pub(crate) edge_peer_addr: SocketAddr,
    /// `host:port` that other edges use to reach the `edge_peer` listener.
    pub(crate) edge_advertise_addr: String,
    /// Public IP addresses of this machine, for DNS records.
    pub(crate) edge_public_ips: BTreeSet<IpAddr>,
    pub(crate) edge_workers: usize,
    /// Proxies whose forwarded client headers are trusted.
    pub(crate) edge_trusted_proxies: Vec<Network>,
    /// Load balancers whose connections start with a PROXY protocol header.
    pub(crate) edge_proxy_protocol_sources: Vec<Network>,
    pub(crate) edge_access_log: Option<PathBuf>,
    /// Idle timeout for client connections.
    pub(crate) edge_idle_timeout: Duration,
    /// How long a line of a log is kept.
    pub(crate) log_keep: Millis,
    /// The share of the data directory's disk that stored logs may take.
    pub(crate) log_disk_percent: u64,
    pub(crate) timings: Timings,
    /// How long a node may be silent before the leader marks it lost.
    pub(crate) lease: Duration,
}

impl Config {
    /// Returns the domain of a cluster that this node bootstraps.
    pub(crate) fn initial_domain(&self) -> &str {
        self.domain.as_deref().unwrap_or("localhost")
    }
}

impl RawConfig {
    pub(crate) fn data_dir(&self) -> PathBuf {
        self.data_dir.clone().unwrap_or_else(|| PathBuf::from("/var/lib/temps"))
    }

    /// Returns whether the file says to bootstrap or join a cluster.
    pub(crate) fn cluster_setup(&self) -> Result<ClusterSetup> {
        let RawCluster { bootstrap, join, token_file, .. } = &self.cluster;
        let token_file =
            require_absolute_path("cluster.token_file", token_file.clone(), "/etc/temps/join-token")?;
        match (bootstrap, join) {
            (Some(true), Some(_)) => {
                bail!("cluster.bootstrap and cluster.join are mutually exclusive; remove one of them")
            }
            (Some(true), None) => Ok(ClusterSetup::Bootstrap),
            (_, Some(endpoint)) => Ok(ClusterSetup::Join {
                endpoint: validate_host_port("cluster.join", endpoint.clone())?,
                token_file,
            }),
            (_, None) => Ok(ClusterSetup::Unspecified),
        }
    }
}

/// Reads the file at `path`, or the default file if `path` is `None`. A missing default file is not an error.
pub(crate) fn read(path: Option<&Path>) -> Result<RawConfig> {
    let (path, is_optional) = match path {
        Some(path) => (path, false),
        None => (Path::new(DEFAULT_CONFIG_PATH), true),
    };
    match text_file::read(path) {
        Ok(text) => toml::from_str(&text)
            .map_err(|error| anyhow!(describe_toml_error(&text, &error)))
            .with_context(|| format!("{} is not valid", path.display())),
        Err(error) if is_optional && error.kind() == std::io::ErrorKind::NotFound => Ok(RawConfig::default()),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
    }
}

/// Applies defaults and validates the configuration.
pub(crate) fn resolve(raw: RawConfig) -> Result<Config> {
    raw.cluster_setup()?;
    let data_dir = raw.data_dir();
    let listen_addr = raw.listen.unwrap_or(SocketAddr::from(([0, 0, 0, 0], 7400)));
    let edge_http = raw.edge.http.unwrap_or(SocketAddr::from(([0, 0, 0, 0], 80)));
    let edge_https = https_addr(raw.edge.https.as_deref(), edge_http)?;
    let edge_peer_addr = raw.edge.peer.unwrap_or(SocketAddr::new(listen_addr.ip(), 7401));
    let advertise_addr = resolve_advertise_addr("advertise", raw.advertise, listen_addr)?;
    let default_edge_advertise = if edge_peer_addr.ip().is_unspecified() {
        let host = advertise_addr.rsplit_once(':').map_or(advertise_addr.as_str(), |(host, _)| host);
        Some(format!("{host}:{}", edge_peer_addr.port()))
    } else {
        None
    };
    let edge_advertise_addr = resolve_advertise_addr(
        "edge.advertise",
        raw.edge.advertise.or(default_edge_advertise),
        edge_peer_addr,
    )?;
    let edge_public_ips = public::resolve_addresses(raw.edge.public, &advertise_addr)?;
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let edge_workers = resolve_edge_workers(raw.edge.workers, cores)?;
    let name = match raw.name {
        Some(name) => name,
        None => host_name()?,
    };
    let lease = parse_duration("cluster.lease", raw.cluster.lease, Duration::from_secs(15))?;
    let edge_idle_timeout =
        parse_duration("edge.idle_timeout", raw.edge.idle_timeout, Limits::default().idle_timeout)?;
    ensure!(
        (1..=86_400).contains(&edge_idle_timeout.as_secs()),
        "edge.idle_timeout must be between 1s and 24h"
    );
    let timings = raft_timings(raw.raft)?;
    ensure!(
        lease >= timings.election_timeout_max * 2,
        "cluster.lease must be at least twice the longest election timeout, or nodes could be marked as lost during a leader election"
    );
    let (log_keep, log_disk_percent) = log_limits(&raw.logs)?;
    Ok(Config {
        log_keep,
        log_disk_percent,
        name,
        data_dir,
        listen_addr,
        advertise_addr,
        domain: raw.domain,
        instance_ports: parse_port_range("ports", raw.ports.as_deref().unwrap_or("20000-29999"))?,
        runtime: runtime::parse_runtime_choice(raw.runtime.as_deref())?,
        networks: runtime::resolve_networks(&raw.docker)?,
        docker_socket: runtime::resolve_socket_path(raw.docker.socket)?,
        restic_image: raw.docker.restic_image.unwrap_or_else(|| runtime::DEFAULT_RESTIC_IMAGE.to_owned()),
        limits_builds: raw.docker.limit_builds.unwrap_or(true),
        allowed_capabilities: runtime::parse_capabilities(&raw.docker.capabilities)?,
        labels: runtime::validate_labels(raw.labels)?,
        edge_http,
        edge_https,
        edge_https_public_port: raw.edge.https_public_port,
        edge_peer_addr,
        edge_advertise_addr,
        edge_public_ips,
        edge_workers,
        edge_trusted_proxies: parse_networks("edge.trusted", &raw.edge.trusted)?,
        edge_proxy_protocol_sources: parse_networks("edge.proxy_protocol", &raw.edge.proxy_protocol)?,
        edge_idle_timeout,
        edge_access_log: require_absolute_path(
            "edge.access_log",
            raw.edge.access_log,
            "/var/log/temps/access.log",
        )?,
        timings,
        lease,
    })
}

fn log_limits(RawLogs { keep, disk_share }: &RawLogs) -> Result<(Millis, u64)> {
    let (keep, share) = (keep.as_deref().unwrap_or("7d"), disk_share.as_deref().unwrap_or("5%"));
    let millis = duration::parse_retention(keep).with_context(|| format!("logs.keep = {keep:?}"))?;
    // `3m` is more likely to mean months than minutes, and would delete the logs.
    ensure!(millis >= HOUR, "logs.keep must be at least 1h, not {keep:?}; write days as in \"30d\"");
    let percent = share
        .strip_suffix('%')
        .and_then(|number| number.trim().parse().ok())
        .filter(|n| (1..=50).contains(n));
    Ok((
        millis,
        percent
            .with_context(|| format!("logs.disk_share must be between \"1%\" and \"50%\", not {share:?}"))?,
    ))
}

fn validate_host_port(key: &str, value: String) -> Result<String> {
    let parts = value.rsplit_once(':');
    ensure!(
        parts.is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok()),
        "{key} must be host:port, not {value:?}"
    );
    Ok(value)
}

fn resolve_advertise_addr(key: &str, value: Option<String>, listen: SocketAddr) -> Result<String> {
    match value {
        Some(value) => validate_host_port(key, value),
        None if listen.ip().is_unspecified() => {
            bail!(
                "{key} is required: {listen} is a wildcard address, so other nodes cannot use it to reach this node; set {key} = \"ADDRESS:{}\"",
                listen.port()
            )
        }
        None => Ok(listen.to_string()),
    }
}

fn parse_networks(key: &str, value: &[String]) -> Result<Vec<Network>> {
    value
        .iter()
        .map(|text| text.parse().with_context(|| format!("{key} has an invalid entry {text:?}")))
        .collect()
}

fn require_absolute_path(key: &str, value: Option<PathBuf>, example: &str) -> Result<Option<PathBuf>> {
    match value {
        Some(path) if !path.is_absolute() => {
            bail!("{key} must be an absolute path such as \"{example}\", not {path:?}")
        }
        value => Ok(value),
    }
}

/// Resolves the HTTPS listen address. Defaults to port 443 if HTTP uses port 80. Otherwise, HTTPS is off by
/// default.
fn https_addr(value: Option<&str>, http: SocketAddr) -> Result<Option<SocketAddr>> {
    match value {
        None => Ok((http.port() == 80).then(|| SocketAddr::new(http.ip(), 443))),
        Some("off") => Ok(None),
        Some(value) => match value.parse() {
            Ok(address) => Ok(Some(address)),
            Err(_) => {
                bail!(
                    "edge.https must be either an address (such as \"0.0.0.0:443\") or \"off\", not {value:?}"
                )
            }
        },
    }
}

/// Returns the number of edge workers. Accepts values up to 256, so that existing configuration files stay
/// valid. If the value exceeds [`MAX_WORKERS`], the edge logs a warning and uses that maximum.
fn resolve_edge_workers(configured: Option<usize>, cores: usize) -> Result<usize> {
    let workers = configured.unwrap_or(cores.min(MAX_WORKERS));
    ensure!((1..=256).contains(&workers), "edge.workers must be from 1 to {MAX_WORKERS}, not {workers}");
    Ok(workers)
}

fn host_name() -> Result<String> {
    let name = nix::unistd::gethostname().context("cannot read the host name; set `name`")?;
    let name = name.to_string_lossy().to_lowercase();
    Ok(name.split('.').next().unwrap_or(&name).to_owned())
}

fn parse_duration(key: &str, value: Option<String>, default: Duration) -> Result<Duration> {
    let Some(value) = value else { return Ok(default) };
    let millis = duration::parse(&value).with_context(|| format!("{key} = {value:?}"))?;
    Ok(Duration::from_millis(millis))
}

fn raft_timings(raw: RawRaft) -> Result<Timings> {
    let defaults = Timings::default();
    let heartbeat_interval = parse_duration("raft.heartbeat", raw.heartbeat, defaults.heartbeat_interval)?;
    let (election_timeout_min, election_timeout_max) = match raw.election {
        None => (defaults.election_timeout_min, defaults.election_timeout_max),
        Some(text) => {
            let (min, max) = text.split_once('-').with_context(|| {
                format!("raft.election must be a range such as \"250ms-400ms\", not {text:?}")
            })?;
            let parse_bound = |bound: &str| {
                parse_duration("raft.election", Some(bound.trim().to_owned()), defaults.election_timeout_min)
            };
            (parse_bound(min)?, parse_bound(max)?)
        }
    };
    ensure!(
        heartbeat_interval * 2 <= election_timeout_min && election_timeout_min < election_timeout_max,
        "raft.election must be a range MIN-MAX; MIN must be less than MAX, and MIN must be at least twice raft.heartbeat"
    );
    Ok(Timings { heartbeat_interval, election_timeout_min, election_timeout_max })
}

fn parse_port_range(key: &str, text: &str) -> Result<RangeInclusive<u16>> {
    let parse_port = |text: &str| text.trim().parse::<u16>().ok();
    let bounds = text.split_once('-').and_then(|(first, last)| Some((parse_port(first)?, parse_port(last)?)));
    match bounds {
        Some((first, last)) if 1024 <= first && first <= last => Ok(first..=last),
        _ => bail!(
            "{key} must be an ascending range of ports above 1023 (such as \"20000-29999\"), not {text:?}"
        ),
    }
}

//! Edges that run in threads of the test process, each controlled through a server `Link`.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::net::{Shutdown, SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use tempfile::TempDir;
use temps_core::model::{
    Endpoint, EnvironmentId, InstanceId, NodeId, ReleaseCounts, ReleaseId, Traffic, TrafficStats,
};
use temps_core::routing::table::{Backend, EdgeReport, Peer, Route, Table, Target};
use temps_edge::{EdgeConfig, EdgeError, Limits, Link, LinkOptions, Listen, Network};
use tokio::net::UnixStream;

use super::{App, Authority, HOUR, TIMEOUT, wait_until};

/// The host name that most tests use.
pub(crate) const HOST: &str = "a.test";

/// A running edge and the server's link to it.
pub(crate) struct Edge {
    pub(crate) node: u64,
    pub(crate) http: SocketAddr,
    pub(crate) https: SocketAddr,
    pub(crate) peer: SocketAddr,
    pub(crate) directory: Arc<TempDir>,
    pub(crate) link: Option<Link>,
    version: AtomicU64,
    pub(crate) thread: Option<JoinHandle<Result<(), EdgeError>>>,
}

pub(crate) struct EdgeBuilder {
    pub(crate) node: u64,
    pub(crate) workers: usize,
    pub(crate) limits: Limits,
    pub(crate) directory: Option<Arc<TempDir>>,
    pub(crate) trusted_proxies: Vec<Network>,
    pub(crate) proxy_protocol: Vec<Network>,
    pub(crate) access_log: Option<PathBuf>,
    pub(crate) https_public_port: Option<u16>,
}

/// Stops whichever edge runs in a directory. Edges that outlive their tests would slow down all later ones.
struct StopOnDrop(Arc<TempDir>);

impl StopOnDrop {
    fn stop(&self) -> io::Result<()> {
        let mut stream = std::os::unix::net::UnixStream::connect(EdgeConfig::socket_path(self.0.path()))?;
        for message in [r#""hello""#, r#"{"shutdown":{"grace_ms":0}}"#] {
            stream.write_all(&u32::try_from(message.len()).unwrap().to_be_bytes())?;
            stream.write_all(message.as_bytes())?;
        }
        stream.shutdown(Shutdown::Write)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        io::copy(&mut stream, &mut io::sink()).map(drop)
    }
}

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        // The test may have stopped the edge itself.
        let _ = self.stop();
    }
}

impl EdgeBuilder {
    pub(crate) fn node(node: u64) -> Self {
        // A short timeout speeds up tests in which no instance is available.
        let limits = Limits { wait_timeout: Duration::from_millis(200), ..patient_limits() };
        Self {
            node,
            workers: 2,
            limits,
            directory: None,
            trusted_proxies: Vec::new(),
            proxy_protocol: Vec::new(),
            access_log: None,
            https_public_port: None,
        }
    }

    pub(crate) async fn start(self, authority: &Authority) -> Edge {
        let directory = self.directory.unwrap_or_else(|| Arc::new(tempfile::tempdir().unwrap()));
        authority.write_node_identity(self.node, &directory.path().join("identity"));
        let (http, https, peer) = (bind_listener(), bind_listener(), bind_listener());
        let [http_address, https_address, peer_address] =
            [&http, &https, &peer].map(|socket| socket.local_addr().unwrap());
        let mut config = config_in(directory.path().to_owned());
        config.http = vec![Listen::Bound(http)];
        config.https = vec![Listen::Bound(https)];
        config.peer = Listen::Bound(peer);
        config.workers = self.workers;
        config.limits = self.limits;
        config.trusted_proxies = self.trusted_proxies;
        config.proxy_protocol = self.proxy_protocol;
        config.access_log = self.access_log;
        config.https_public_port = self.https_public_port;
        let mut edge = Edge {
            node: self.node,
            http: http_address,
            https: https_address,
            peer: peer_address,
            directory,
            link: None,
            version: AtomicU64::new(0),
            thread: Some(std::thread::spawn(move || temps_edge::run(config))),
        };
        edge.wait_for_socket().await;
        edge.connect();
        // Keep the edge running as long as the test's runtime, because its peers may need it after `Edge` is
        // dropped.
        let guard = StopOnDrop(Arc::clone(&edge.directory));
        tokio::spawn(async move {
            let _guard = guard;
            std::future::pending::<()>().await;
        });
        edge
    }
}

/// Returns limits with very long timeouts, so that they neither fail a slow test nor hide a stuck edge.
pub(crate) fn patient_limits() -> Limits {
    Limits {
        head_timeout: HOUR,
        idle_timeout: HOUR,
        body_timeout: HOUR,
        send_timeout: HOUR,
        wait_timeout: HOUR,
        drain_timeout: HOUR,
        ..Limits::default()
    }
}

/// Returns a config rooted at `directory`, without HTTP or HTTPS listeners.
pub(crate) fn config_in(directory: PathBuf) -> EdgeConfig {
    EdgeConfig {
        socket: EdgeConfig::socket_path(&directory),
        http: Vec::new(),
        https: Vec::new(),
        https_public_port: None,
        peer: Listen::Address("127.0.0.1:0".parse().unwrap()),
        identity_dir: directory.join("identity"),
        data_dir: directory,
        workers: 2,
        takeover: None,
        limits: patient_limits(),
        fingerprint: 0,
        trusted_proxies: Vec::new(),
        proxy_protocol: Vec::new(),
        access_log: None,
    }
}

fn bind_listener() -> TcpListener {
    TcpListener::bind("127.0.0.1:0").unwrap()
}

impl Edge {
    /// Starts the edge of an instance of release 1, and an edge that forwards to it.
    pub(crate) async fn start_pair(instance: Target) -> [Self; 2] {
        let authority = Authority::new();
        let [app_edge, ingress] =
            [EdgeBuilder::node(1).start(&authority).await, EdgeBuilder::node(2).start(&authority).await];
        app_edge.apply_table(1, table(vec![choice(1, 1, 1)], vec![instance], &[&ingress])).await;
        ingress.apply_table(1, table(vec![choice(1, 1, 1)], vec![], &[&app_edge])).await;
        [app_edge, ingress]
    }

    /// Starts a standalone edge as node 1.
    pub(crate) async fn start_single() -> Self {
        EdgeBuilder::node(1).start(&Authority::new()).await
    }

    pub(crate) fn socket(&self) -> PathBuf {
        EdgeConfig::socket_path(self.directory.path())
    }

    pub(crate) async fn wait_for_socket(&self) {
        let deadline = tokio::time::Instant::now() + TIMEOUT;
        while UnixStream::connect(self.socket()).await.is_err() {
            assert!(tokio::time::Instant::now() < deadline, "the edge is not listening on its socket");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Opens a new link to the edge, as a newly started server does.
    pub(crate) fn connect(&mut self) {
        let options = LinkOptions {
            data_dir: self.directory.path().to_owned(),
            // The link must never spawn a program, because the edge runs in this process.
            program: "/nonexistent/temps".into(),
            args: Vec::new(),
            sockets: Arc::default(),
        };
        self.link = Some(Link::start(options));
        self.version.store(0, Ordering::SeqCst);
    }

    pub(crate) fn report(&self) -> EdgeReport {
        self.link.as_ref().unwrap().reports().borrow().clone()
    }

    pub(crate) fn in_flight(&self, instance: u64) -> u64 {
        self.report().in_flight.get(&InstanceId(instance)).copied().unwrap_or(0)
    }

    pub(crate) fn stats(&self) -> TrafficStats {
        self.report().traffic.get(&EnvironmentId(1)).cloned().unwrap_or_default()
    }

    /// Returns the request counters for this node's instances of `release`.
    pub(crate) fn release_counts(&self, release: u64) -> ReleaseCounts {
        self.stats().releases.get(&ReleaseId(release)).cloned().unwrap_or_default()
    }

    pub(crate) fn traffic(&self) -> Traffic {
        self.stats().traffic
    }

    /// Publishes a routing table without waiting for the acknowledgement, and returns its version.
    pub(crate) fn publish(&self, index: u64, mut table: Table) -> u64 {
        let version = self.version.fetch_add(1, Ordering::SeqCst) + 1;
        table.index = index;
        table.version = version;
        table.node = NodeId(self.node);
        self.link.as_ref().unwrap().publish(table);
        version
    }

    /// Publishes a routing table and waits until the edge acknowledges it.
    pub(crate) async fn apply_table(&self, index: u64, table: Table) {
        let version = self.publish(index, table);
        wait_until("the table is acknowledged", || {
            let report = self.report();
            report.index == index && report.version == version
        })
        .await;
    }

    /// Stops the edge gracefully and waits for its thread to exit.
    pub(crate) async fn stop(&mut self) {
        if let Some(link) = self.link.take() {
            link.stop(TIMEOUT).await;
        }
        let thread = self.thread.take().unwrap();
        wait_until("the edge exits", || thread.is_finished()).await;
        thread.join().unwrap().unwrap();
    }
}

pub(crate) fn choice(release: u64, node: u64, weight: u32) -> Backend {
    Backend { release: ReleaseId(release), node: NodeId(node), weight, instances: weight }
}

pub(crate) fn target(instance: u64, release: u64, app: &App) -> Target {
    let endpoint = Endpoint { address: app.address.to_string(), incarnation: app.name.clone() };
    Target { instance: InstanceId(instance), release: ReleaseId(release), endpoint, ..Target::default() }
}

/// Builds a routing table with one environment at [`HOST`].
pub(crate) fn table(backends: Vec<Backend>, local_targets: Vec<Target>, peers: &[&Edge]) -> Table {
    let route = Route {
        environment: EnvironmentId(1),
        hosts: vec![HOST.to_owned()],
        path_prefix: "/".to_owned(),
        backends,
        local_targets,
        ..Route::default()
    };
    let peers: BTreeMap<_, _> = peers
        .iter()
        .map(|edge| (NodeId(edge.node), Peer { address: edge.peer.to_string(), ..Peer::default() }))
        .collect();
    Table { routes: [route].into_iter().collect(), peers, ..Table::default() }
}

/// Returns the single route in a routing table built by [`table`].
pub(crate) fn route_mut(table: &mut Table) -> &mut Route {
    &mut table.routes.get_mut(EnvironmentId(1))[0]
}

//! Runs two Temps edges: the one under test and a peer on the application's core.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use temps_core::model::{Endpoint, EnvironmentId, InstanceId, NodeId, ReleaseId};
use temps_core::routing::table::{Backend, Certificates, Peer, Route, Table, Target};
use temps_edge::{Link, LinkOptions};
use temps_tests::error::{Result, TestError};
use temps_tests::{faults, parallel, wait};
use tokio::runtime::Runtime;

use super::ON_CLIENT_CORE;
use super::baselines::Application;
use super::certificates::CertificateAuthority;
use super::load::Ports;
use crate::usage;

/// Interval between routing table updates in the table update benchmark.
const TABLE_UPDATE_INTERVAL: Duration = Duration::from_millis(200);

/// How long an edge may take to apply a routing table.
const TABLE_APPLY_TIMEOUT: Duration = Duration::from_secs(60);

/// A running edge process.
pub(super) struct Edge {
    node: NodeId,
    pub(super) ports: Ports,
    peer_port: u16,
    /// The control link to the edge. It restarts an edge that exits, so it must be dropped before the edge is
    /// killed.
    link: Option<Link>,
    version: AtomicU64,
    /// Memory use in bytes with the routes loaded and before any request.
    pub(super) idle_memory: u64,
}

/// Two peered edges. The front edge forwards requests for the second node to the remote edge.
pub(super) struct EdgePair {
    pub(super) front: Edge,
    pub(super) remote: Edge,
    /// Number of routes on each edge. The benchmark requests use only one route.
    route_count: usize,
    app_port: u16,
    _runtime: Runtime,
    _directory: tempfile::TempDir,
}

impl EdgePair {
    /// `launcher` is the command prefix that runs the front edge.
    pub(super) fn start(application: &Application, route_count: usize, launcher: &[&str]) -> Result<Self> {
        let directory = tempfile::Builder::new().prefix("temps-bench-edge-").tempdir()?;
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let authority = CertificateAuthority::new()?;
        let start_edge = |node: u64, launcher: &[&str]| {
            let dir = directory.path().join(format!("n{node}"));
            authority.issue_node_cert(node, &dir.join("identity"))?;
            let _guard = runtime.enter();
            Edge::start(NodeId(node), &dir, launcher)
        };
        let (front, remote) = (start_edge(1, launcher)?, start_edge(2, ON_CLIENT_CORE)?);
        let mut edges = Self {
            front,
            remote,
            route_count,
            app_port: application.server.ports.http,
            _runtime: runtime,
            _directory: directory,
        };
        if let Some(link) = &edges.front.link {
            link.set_certificates(Certificates(vec![application.certificate.clone()]));
        }
        edges.front.publish_and_wait(edges.front_table())?;
        edges.remote.publish_and_wait(edges.build_table(&edges.remote, &edges.front))?;
        edges.front.idle_memory = usage::memory_bytes(edges.front.pid())?;
        Ok(edges)
    }

    /// Runs `work` while continuously publishing new routing tables.
    pub(super) fn with_table_updates<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        let done = AtomicBool::new(false);
        let update_tables = || {
            let mut table = self.front_table();
            while !done.load(Ordering::SeqCst) {
                // Change the route that the requests use.
                if let Some(route) = table.routes.get_mut(EnvironmentId(1)).first_mut() {
                    route.path_prefix =
                        if route.path_prefix == "/" { "/small".to_owned() } else { "/".to_owned() };
                }
                self.front.publish(table.clone());
                wait::sleep(TABLE_UPDATE_INTERVAL)?;
            }
            self.front.publish_and_wait(self.front_table())
        };
        let run_and_set_done = || {
            let result = work();
            done.store(true, Ordering::SeqCst);
            result
        };
        parallel::both(update_tables, run_and_set_done).map(|((), result)| result)
    }

    fn front_table(&self) -> Table {
        self.build_table(&self.front, &self.remote)
    }

    /// Builds the routing table for the edge `local`. All applications run on its node, except for one that
    /// runs only on the second node.
    fn build_table(&self, local: &Edge, peer: &Edge) -> Table {
        let local_routes =
            (0..self.route_count).map(|n| self.route(n, &format!("app{n}.test"), local.node, local.node));
        let remote_route = self.route(self.route_count, REMOTE_HOST, self.remote.node, local.node);
        let peer_map = BTreeMap::from([(
            peer.node,
            Peer { address: format!("127.0.0.1:{}", peer.peer_port), ..Peer::default() },
        )]);
        Table { routes: local_routes.chain([remote_route]).collect(), peers: peer_map, ..Table::default() }
    }

    fn route(&self, n: usize, host: &str, host_node: NodeId, local_node: NodeId) -> Route {
        let number = n as u64 + 1;
        let target = Target {
            instance: InstanceId(number),
            release: ReleaseId(number),
            endpoint: Endpoint {
                address: format!("127.0.0.1:{}", self.app_port),
                incarnation: "1".to_owned(),
            },
            ..Target::default()
        };
        Route {
            environment: EnvironmentId(number),
            hosts: vec![host.to_owned()],
            path_prefix: "/".to_owned(),
            backends: vec![Backend { release: ReleaseId(number), node: host_node, weight: 1, instances: 1 }],
            local_targets: if host_node == local_node { vec![target] } else { Vec::new() },
            ..Route::default()
        }
    }
}

/// Host of the application that runs only on the second node.
pub(super) const REMOTE_HOST: &str = "far.test";

impl Edge {
    fn start(node: NodeId, dir: &Path, launcher: &[&str]) -> Result<Self> {
        let (ports, peer_port) = (Ports::allocate()?, crate::ports::allocate()?.port());
        let program = edge_binary()?;
        let args = launcher[1..].iter().map(Into::into).chain([
            program.into_os_string(),
            dir.as_os_str().to_owned(),
            "1".into(),
            format!("127.0.0.1:{}", ports.http).into(),
            format!("127.0.0.1:{peer_port}").into(),
            format!("127.0.0.1:{}", ports.https).into(),
        ]);
        let options = LinkOptions {
            data_dir: dir.to_owned(),
            program: launcher[0].into(),
            args: args.collect(),
            sockets: Default::default(),
        };
        Ok(Self {
            node,
            ports,
            peer_port,
            link: Some(Link::start(options)),
            version: AtomicU64::new(0),
            idle_memory: 0,
        })
    }

    pub(super) fn pid(&self) -> u32 {
        self.link.as_ref().map_or(0, |link| link.reports().borrow().pid)
    }

    fn publish(&self, mut table: Table) -> u64 {
        let version = self.version.fetch_add(1, Ordering::SeqCst) + 1;
        (table.version, table.node) = (version, self.node);
        if let Some(link) = &self.link {
            link.publish(table);
        }
        version
    }

    /// Publishes a routing table and waits until the edge has applied it.
    fn publish_and_wait(&self, table: Table) -> Result {
        let version = self.publish(table);
        let served_version = || self.link.as_ref().map(|link| link.reports().borrow().version);
        wait::until("an edge to apply its routing table", TABLE_APPLY_TIMEOUT, || {
            served_version() == Some(version)
        })
    }
}

impl Drop for Edge {
    fn drop(&mut self) {
        let pid = self.pid();
        drop(self.link.take());
        // The PID is 0 if the edge never sent a status report.
        if pid > 0 {
            // The edge may have exited already.
            let _ = faults::sigkill(pid);
        }
    }
}

/// Returns the path of the edge binary that `scripts/bench` built.
fn edge_binary() -> Result<PathBuf> {
    let path = std::env::var_os("TEMPS_BENCH_EDGE").map(PathBuf::from);
    path.filter(|path| path.exists()).ok_or_else(|| {
        TestError::new("TEMPS_BENCH_EDGE does not point to the edge binary; run scripts/bench edge")
    })
}

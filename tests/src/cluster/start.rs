//! Constructors that start a cluster.

use std::fs;
use std::path::{Path, PathBuf};

use super::backend::Backend;
use super::node::{self, Node, NodeHost};
use super::{Cluster, START_TIMEOUT, in_parallel};
use crate::clients::failures;
use crate::error::{Context, Result, TestError};
use crate::machine::{
    DOCKERD, Disk, Machine, Switch, check_netns_supported, leftovers, newest_dockerd, share_layers,
};
use crate::{paths, wait};

/// How long a silent node is still considered alive. Tests that wait for a lease to expire use a shorter
/// lease.
const DEFAULT_LEASE: &str = "15s";

/// Runs a test case on a new cluster of three nodes, all of which must be able to come back afterwards.
///
/// # Errors
/// Fails if the case does. The cluster's directory is then kept.
pub fn with_cluster(backend: Backend, case: impl FnOnce(&mut Cluster) -> Result) -> Result {
    let mut cluster = Cluster::start(backend)?;
    case(&mut cluster)?;
    cluster.heal()?;
    cluster.close()
}

impl Cluster {
    /// Starts three nodes and waits until they form a cluster.
    ///
    /// # Errors
    /// Fails if the cluster does not form.
    pub fn start(backend: Backend) -> Result<Self> {
        Self::start_with(backend, 3, DEFAULT_LEASE)
    }

    /// Starts `n` nodes. A silent node is considered lost after `lease`.
    ///
    /// # Errors
    /// Fails if the cluster does not form.
    pub fn start_with(backend: Backend, n: usize, lease: &str) -> Result<Self> {
        let mut cluster = Self::prepare_nodes(backend, n, lease)?;
        cluster.bootstrap_and_join()?;
        Ok(cluster)
    }

    /// Starts `n` nodes with production heartbeat and election timings, for benchmarks.
    ///
    /// # Errors
    /// Fails if the cluster does not form.
    pub fn start_with_default_timings(backend: Backend, n: usize) -> Result<Self> {
        Self::prepare_nodes(backend, n, DEFAULT_LEASE)?.form_with_default_timings()
    }

    /// Starts `n` machines with the default timings, whose engines share the layers of the image in `archive`.
    pub(crate) fn start_with_shared_layers(n: usize, archive: &Path) -> Result<Self> {
        let mut cluster = Self::empty(Backend::Docker)?;
        cluster.nodes = in_parallel(1..=n, |i| {
            let name = format!("n{i}");
            share_layers(archive, &cluster.engine_dir(&name))?;
            cluster.new_node(&name, DEFAULT_LEASE)
        })?;
        cluster.form_with_default_timings()
    }

    /// Starts `n` machines with the default timings, whose disks lose unsynced writes with their power.
    ///
    /// # Errors
    /// Fails if the cluster does not form.
    pub fn start_with_volatile_disks(n: usize) -> Result<Self> {
        Disk::check_supported()?;
        let mut cluster = Self::empty(Backend::Docker)?;
        cluster.has_volatile_disks = true;
        cluster.nodes = in_parallel(1..=n, |i| cluster.new_node(&format!("n{i}"), DEFAULT_LEASE))?;
        cluster.form_with_default_timings()
    }

    fn form_with_default_timings(mut self) -> Result<Self> {
        self.nodes.iter().try_for_each(Node::use_default_timings)?;
        self.bootstrap_and_join()?;
        Ok(self)
    }

    fn prepare_nodes(backend: Backend, n: usize, lease: &str) -> Result<Self> {
        let mut cluster = Self::empty(backend)?;
        // Start the engines in parallel, because each takes seconds.
        cluster.nodes = in_parallel(1..=n, |i| cluster.new_node(&format!("n{i}"), lease))?;
        Ok(cluster)
    }

    /// Starts three nodes from the given binary.
    ///
    /// # Errors
    /// Fails if the cluster does not form.
    pub fn start_with_binary(backend: Backend, program: &Path) -> Result<Self> {
        Self::start_n_with_binary(backend, 3, program)
    }

    /// Starts `n` nodes from the given binary.
    ///
    /// # Errors
    /// Fails if the cluster does not form.
    pub fn start_n_with_binary(backend: Backend, n: usize, program: &Path) -> Result<Self> {
        let mut cluster = Self::empty(backend)?;
        cluster.use_binary(program);
        cluster.nodes = in_parallel(1..=n, |i| cluster.new_node(&format!("n{i}"), DEFAULT_LEASE))?;
        cluster.bootstrap_and_join()?;
        Ok(cluster)
    }

    /// Starts a single node whose engine has only `disk_bytes` of storage.
    ///
    /// # Errors
    /// Fails if the node does not start.
    pub fn start_with_small_disk(disk_bytes: u64) -> Result<Self> {
        let mut cluster = Self::empty(Backend::Docker)?;
        let node = cluster.prepare_node("n1", DEFAULT_LEASE, Some(disk_bytes))?;
        cluster.nodes.push(node);
        cluster.bootstrap_and_join()?;
        Ok(cluster)
    }

    /// Starts `n` machines whose engines use the containerd image store, with `disk_bytes` of storage if that is set.
    ///
    /// # Errors
    /// Fails if that engine cannot be installed, or the cluster does not form.
    pub fn start_with_containerd_store(n: usize, disk_bytes: Option<u64>) -> Result<Self> {
        let mut cluster = Self::empty(Backend::Docker)?;
        cluster.dockerd = newest_dockerd()?;
        cluster.nodes =
            in_parallel(1..=n, |i| cluster.prepare_node(&format!("n{i}"), DEFAULT_LEASE, disk_bytes))?;
        let status = cluster.engine(0)?.run_client(&["info", "--format", "{{.DriverStatus}}"])?;
        crate::check!(
            status.contains("io.containerd.snapshotter"),
            "the engine has another image store: {status}"
        );
        cluster.bootstrap_and_join()?;
        Ok(cluster)
    }

    /// Starts a single node with one disk for all of its data, whose containers and builds share `memory_bytes`.
    ///
    /// # Errors
    /// Fails if the node does not start.
    pub fn start_small_machine(disk_bytes: u64, memory_bytes: u64) -> Result<Self> {
        Disk::check_supported()?;
        let mut cluster = Self::empty(Backend::Docker)?;
        cluster.has_volatile_disks = true;
        cluster.nodes.push(cluster.prepare_node("n1", DEFAULT_LEASE, Some(disk_bytes))?);
        cluster.nodes[0].machine_mut()?.limit_memory(memory_bytes)?;
        cluster.bootstrap_and_join()?;
        Ok(cluster)
    }

    /// Starts three nodes in separate network namespaces, so that they can be partitioned.
    ///
    /// # Errors
    /// Fails if the cluster does not form.
    pub fn start_partitionable(backend: Backend, lease: &str) -> Result<Self> {
        let mut cluster = Self::empty_with_switch(backend)?;
        cluster.add_three_nodes(lease)?;
        cluster.bootstrap_and_join()?;
        Ok(cluster)
    }

    /// Starts three machines configured as the packages install them: with default timings, an edge that
    /// listens on all addresses, and the address helper. Machines with an engine get volatile disks, if this host
    /// supports them.
    ///
    /// # Errors
    /// Fails if the cluster does not form.
    pub fn start_with_package_defaults(backend: Backend) -> Result<Self> {
        let mut cluster = Self::empty_with_switch(backend)?;
        cluster.has_volatile_disks = backend == Backend::Docker && Disk::check_supported().is_ok();
        cluster.add_three_nodes(DEFAULT_LEASE)?;
        for node in &mut cluster.nodes {
            node.use_default_timings()?;
            node.use_default_workers()?;
            node.serve_public_addresses()?;
        }
        cluster.bootstrap_and_join()?;
        Ok(cluster)
    }

    fn empty_with_switch(backend: Backend) -> Result<Self> {
        check_netns_supported()?;
        let mut cluster = Self::empty(backend)?;
        if cluster.switch.is_none() {
            cluster.switch = Some(Switch::new()?);
        }
        Ok(cluster)
    }

    fn add_three_nodes(&mut self, lease: &str) -> Result {
        for i in 1..=3 {
            let node = self.new_node(&format!("n{i}"), lease)?;
            self.nodes.push(node);
        }
        Ok(())
    }

    /// Bootstraps the first node and joins the others to it.
    fn bootstrap_and_join(&mut self) -> Result {
        let node_count = self.nodes.len();
        self.bootstrap()?;
        for i in 1..node_count {
            self.join(i)?;
        }
        wait::until("all nodes to be up", START_TIMEOUT, || self.up_node_count() == node_count)?;
        // Also wait until each node knows the leader, because it counts as up as soon as it has joined.
        (1..node_count).try_for_each(|node| self.await_known_leader(node))
    }

    /// Creates a cluster with no nodes.
    fn empty(backend: Backend) -> Result<Self> {
        backend.check_supported()?;
        wait::fail_on_signals()?;
        leftovers::clean_up();
        let binary = paths::temps_binary()?;
        let dir = leftovers::create_temp_dir()?;
        let root = fs::canonicalize(dir.path())?;
        fs::create_dir(root.join("home"))?;
        let switch = if backend == Backend::Docker { Some(Switch::new()?) } else { None };
        let token = String::new();
        Ok(Self {
            dir: Some(dir),
            root,
            binary,
            nodes: Vec::new(),
            token,
            switch,
            backend,
            has_volatile_disks: false,
            dockerd: DOCKERD.into(),
        })
    }

    /// Prepares a node without starting it or adding it to `nodes`.
    ///
    /// # Errors
    /// Fails if the node's ports, network or engine cannot be set up.
    pub fn new_node(&self, name: &str, lease: &str) -> Result<Node> {
        self.prepare_node(name, lease, None)
    }

    fn engine_dir(&self, node: &str) -> PathBuf {
        self.root.join(format!("{node}-engine"))
    }

    fn prepare_node(&self, name: &str, lease: &str, disk_bytes: Option<u64>) -> Result<Node> {
        let (config, host) = match (&self.switch, self.backend) {
            (None, _) => (node::loopback_config(lease)?, NodeHost::Loopback),
            (Some(switch), Backend::Processes) => {
                let network = switch.attach_namespace()?;
                (node::config_for_ip(network.address(), lease), NodeHost::Namespace(network))
            }
            (Some(switch), Backend::Docker) => {
                let engine_dir = self.engine_dir(name);
                let machine = if self.has_volatile_disks {
                    Machine::start_with_volatile_disk(switch, &engine_dir, &self.root.join(name), disk_bytes)?
                } else {
                    Machine::start_with_engine(switch, &engine_dir, &self.dockerd, disk_bytes)?
                };
                (node::config_for_ip(machine.address(), lease), NodeHost::Machine(machine))
            }
        };
        failures::register(
            [config.listen_addr, config.edge_addr, config.edge_tls_addr],
            &self.root.join("home"),
        );
        Node::prepare(&self.root, name, &self.binary, config, host)
    }

    fn bootstrap(&mut self) -> Result {
        let first_node = &mut self.nodes[0];
        first_node.launch(&["--bootstrap"])?;
        let path = first_node.dir().join("admin-token");
        let token = wait::find("the first admin token", START_TIMEOUT, || {
            let text = fs::read_to_string(&path).ok()?;
            let token = text.trim();
            (first_node.is_up() && !token.is_empty()).then(|| token.to_owned())
        });
        let failure_details = || format!("the first node did not start: {}", first_node.log_tail(20));
        self.token = token.map_err(|error| TestError::new(format!("{error}; {}", failure_details())))?;
        self.await_known_leader(0)
    }

    fn await_known_leader(&self, node: usize) -> Result {
        let cli = self.cli_at(&[node]);
        wait::until("a new node to know its leader", START_TIMEOUT, || {
            cli.json(&["cluster", "status"]).is_ok_and(|s| s.get("leader").is_some_and(|l| !l.is_null()))
        })
    }

    /// Replaces the admin token with the one that a recovery has written on a node.
    pub fn use_recovered_token(&mut self, node: usize) -> Result {
        self.token = self.nodes[node].admin_token()?;
        Ok(())
    }

    /// Starts the node at index `i`, and waits until it has joined the first.
    pub fn join(&mut self, i: usize) -> Result {
        let token = self.join_token()?;
        let seed_address = self.nodes[0].config.listen_addr.to_string();
        self.nodes[i].launch(&["--join", &seed_address, "--token", &token])?;
        let result = wait::until("a node to join", START_TIMEOUT, || self.up_node_count() > i);
        result.context(self.nodes[i].log_tail(20))
    }
}

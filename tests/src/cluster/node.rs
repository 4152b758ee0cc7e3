//! A test node: its configuration, its server process, and the edge and instances that the server starts.

mod power;
mod recover;

use std::fs::{self, File, OpenOptions};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use command_fds::{CommandFdExt, FdMapping};
use serde_json::Value;

use super::backend::Backend;
use crate::error::{Context, Result, TestError};
use crate::faults;
use crate::machine::{Machine, NetNamespace};

/// Number of instance ports per node.
const PORTS_PER_NODE: u16 = 100;

/// Twice the default Raft timeouts, because tests share CPUs.
const RAFT_TIMINGS: &str = "heartbeat = \"100ms\"\nelection = \"500ms-900ms\"";
/// Limits each edge to one worker, because several clusters share the cores of a test machine.
const ONE_WORKER: &str = "workers = 1";

/// A node's listen addresses, instance ports and lease.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// API address for other nodes and the CLI.
    pub listen_addr: SocketAddr,
    /// The edge's public HTTP address.
    pub edge_addr: SocketAddr,
    /// The edge's public HTTPS address.
    pub edge_tls_addr: SocketAddr,
    /// The edge's address for other edges.
    pub peer_addr: SocketAddr,
    /// First and last port for instances.
    pub ports: (u16, u16),
    /// How long a node may be silent before it is marked as lost, such as `15s`.
    pub lease: String,
    /// Prevents other tests from using these ports.
    _port_block: Option<Arc<PortBlock>>,
}

/// Ports of a node with its own IP address: API, HTTP, HTTPS and edge peer.
const FIXED_PORTS: [u16; 4] = [7_000, 8_080, 8_443, 7_443];

/// A test node. Dropping it leaves its processes running; see [`Node::destroy`].
#[derive(Debug)]
pub struct Node {
    pub name: String,
    pub config: NodeConfig,
    /// Overrides the server's log filter. Takes effect at the next start.
    pub log_filter: Option<&'static str>,
    /// A file of root certificates that replaces the machine's. Takes effect at the next start.
    pub root_certificates: Option<PathBuf>,
    /// Extra environment variables for the server. They take effect at its next start.
    pub variables: Vec<(&'static str, String)>,
    /// Named sockets to pass to the server at its next start, as systemd socket activation does.
    pub sockets: Vec<(&'static str, TcpListener)>,
    binary: PathBuf,
    dir: PathBuf,
    server: Option<Child>,
    address_helper: Option<Child>,
    host: NodeHost,
}

/// Where a node runs.
#[derive(Debug)]
pub enum NodeHost {
    /// The shared loopback interface.
    Loopback,
    /// A dedicated network namespace.
    Namespace(NetNamespace),
    /// A dedicated machine with a Docker engine.
    Machine(Machine),
}

impl Node {
    /// Writes the node's configuration under `parent` without starting anything.
    pub fn prepare(
        parent: &Path,
        name: &str,
        binary: &Path,
        config: NodeConfig,
        host: NodeHost,
    ) -> Result<Self> {
        let dir = parent.join(name);
        let node = Self {
            name: name.to_owned(),
            config,
            log_filter: None,
            root_certificates: None,
            variables: Vec::new(),
            sockets: Vec::new(),
            binary: binary.to_owned(),
            dir,
            server: None,
            address_helper: None,
            host,
        };
        fs::create_dir_all(&node.dir)?;
        fs::write(node.config_path(), node.render_config())?;
        Ok(node)
    }

    /// Returns the node's machine. Fails if the node runs local processes instead of containers.
    pub fn machine(&self) -> Result<&Machine> {
        match &self.host {
            NodeHost::Machine(machine) => Ok(machine),
            NodeHost::Loopback | NodeHost::Namespace(_) => {
                Err(TestError::new(format!("{} does not run on a simulated machine", self.name)))
            }
        }
    }

    /// Returns the node's machine mutably, for injecting engine faults.
    pub fn machine_mut(&mut self) -> Result<&mut Machine> {
        match &mut self.host {
            NodeHost::Machine(machine) => Ok(machine),
            NodeHost::Loopback | NodeHost::Namespace(_) => {
                Err(TestError::new(format!("{} does not run on a simulated machine", self.name)))
            }
        }
    }

    /// Returns the node's network namespace. Fails if the node is on the shared loopback interface.
    pub fn netns(&self) -> Result<&NetNamespace> {
        match &self.host {
            NodeHost::Machine(machine) => Ok(&machine.netns),
            NodeHost::Namespace(netns) => Ok(netns),
            NodeHost::Loopback => Err(TestError::new(format!("{} has no network namespace", self.name))),
        }
    }

    #[must_use]
    pub fn config_path(&self) -> PathBuf {
        self.dir.with_extension("toml")
    }

    fn render_config(&self) -> String {
        let NodeConfig {
            listen_addr,
            edge_addr,
            edge_tls_addr,
            peer_addr,
            ports: (first_port, last_port),
            lease,
            ..
        } = &self.config;
        let number = self.name.trim_start_matches('n');
        let machine = self.machine().ok();
        let socket = machine.map_or_else(|| "/var/run/docker.sock".into(), |machine| machine.engine.socket());
        let socket = socket.display();
        format!(
            r#"name = "{name}"
data_dir = "{dir}"
listen = "{listen_addr}"
ports = "{first_port}-{last_port}"
domain = "localhost"
runtime = "{runtime}"

[docker]
socket = "{socket}"

[labels]
number = "{number}"
disk = "{disk}"

[edge]
http = "{edge_addr}"
https = "{edge_tls_addr}"
peer = "{peer_addr}"
{ONE_WORKER}

[raft]
{RAFT_TIMINGS}

[cluster]
lease = "{lease}"
"#,
            name = self.name,
            dir = self.dir.display(),
            runtime = if machine.is_some() { Backend::Docker } else { Backend::Processes }.as_str(),
            disk = if matches!(number, "1" | "2") { "ssd" } else { "hdd" },
        )
    }

    /// Adds lines to an existing section of the configuration file. Takes effect at the next start.
    pub fn configure(&self, section: &str, lines: &str) -> Result {
        let text = fs::read_to_string(self.config_path())?;
        let header = format!("[{section}]\n");
        if !text.contains(&header) {
            return Err(TestError::new(format!(
                "the configuration of {} has no [{section}] section",
                self.name
            )));
        }
        fs::write(self.config_path(), text.replacen(&header, &format!("{header}{lines}\n"), 1))?;
        Ok(())
    }

    /// Switches to the default heartbeat and election timings. Takes effect at the next start.
    pub(crate) fn use_default_timings(&self) -> Result {
        self.remove_setting(RAFT_TIMINGS)
    }

    /// Sets the range of the election timeout, such as `3s-4s`. Takes effect at the next start.
    pub fn set_election_timeout(&self, range: &str) -> Result {
        self.use_default_timings()?;
        self.configure("raft", &format!("election = \"{range}\""))
    }

    /// Gives the edge a worker for each core, as a package does. Takes effect at the next start.
    pub(crate) fn use_default_workers(&self) -> Result {
        self.remove_setting(ONE_WORKER)
    }

    fn remove_setting(&self, lines: &str) -> Result {
        Ok(fs::write(self.config_path(), fs::read_to_string(self.config_path())?.replace(lines, ""))?)
    }

    /// Returns the data directory.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the path of the server's log.
    #[must_use]
    pub fn log_path(&self) -> PathBuf {
        self.dir.with_extension("log")
    }

    /// Builds the `temps server` command for this node, with its output redirected to the log.
    pub fn command(&self, extra_args: &[&str]) -> Result<Command> {
        self.subcommand("server", extra_args)
    }

    fn subcommand(&self, name: &str, extra_args: &[&str]) -> Result<Command> {
        let log: File = OpenOptions::new().create(true).append(true).open(self.log_path())?;
        let mut command = match &self.host {
            NodeHost::Loopback => Command::new(&self.binary),
            NodeHost::Namespace(netns) => netns.command(&self.binary),
            NodeHost::Machine(machine) => machine.command_with_boot_id(&self.binary),
        };
        command
            .args([name, "--config"])
            .arg(self.config_path())
            .args(extra_args)
            .env_remove("TEMPS_ENDPOINTS")
            .env_remove("TEMPS_TOKEN")
            // As in the package's service.
            .env("MALLOC_ARENA_MAX", "2")
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        if let Some(log_filter) = self.log_filter {
            command.env("TEMPS_LOG", log_filter);
        }
        command.envs(self.root_certificates.iter().map(|path| ("SSL_CERT_FILE", path)));
        command.envs(self.variables.iter().cloned());
        if !self.sockets.is_empty() {
            let names: Vec<_> = self.sockets.iter().map(|(name, _)| *name).collect();
            command.env("LISTEN_FDS", names.len().to_string()).env("LISTEN_FDNAMES", names.join(":"));
            let mut fd_mappings = Vec::new();
            for ((_, socket), child_fd) in self.sockets.iter().zip(3..) {
                fd_mappings.push(FdMapping { parent_fd: socket.try_clone()?.into(), child_fd });
            }
            command.fd_mappings(fd_mappings).context("passing sockets to the server")?;
        }
        Ok(command)
    }

    /// Selects the binary that the server runs. Takes effect at the next start.
    pub fn use_binary(&mut self, binary: &Path) {
        binary.clone_into(&mut self.binary);
    }

    /// Starts the server. Fails if it is already running.
    pub fn launch(&mut self, extra_args: &[&str]) -> Result {
        if self.is_up() {
            return Err(TestError::new(format!("the server of {} is already running", self.name)));
        }
        let child = self.command(extra_args)?.spawn().context(self.binary.display())?;
        self.server = Some(child);
        Ok(())
    }

    /// Returns whether the server process is running. Reaps it if it has exited.
    pub fn is_up(&mut self) -> bool {
        self.server.as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None)))
    }

    /// Returns the server's exit code if it exited by itself.
    pub fn exit_code(&mut self) -> Option<i32> {
        self.server.as_mut()?.try_wait().ok()??.code()
    }

    /// Returns the server's process id, or `None` if the harness has killed it.
    #[must_use]
    pub fn server_pid(&self) -> Option<u32> {
        self.server.as_ref().map(Child::id)
    }

    /// Kills the server with SIGKILL. The edge and the instances keep running.
    pub fn kill(&mut self) -> Result {
        if let Some(mut child) = self.server.take() {
            child.kill()?;
            child.wait()?;
        }
        self.kill_recovered_server()
    }

    /// Starts the server again after it was killed.
    pub fn restart(&mut self) -> Result {
        self.launch(&[])
    }

    /// Reconnects the node's machine, if it has one, and starts its engine if that is down.
    pub fn heal_machine(&mut self) -> Result {
        let Ok(machine) = self.machine_mut() else {
            return Ok(());
        };
        machine.netns.set_link_up()?;
        machine.mount_disks()?;
        if machine.engine.is_up() { Ok(()) } else { machine.engine.start() }
    }

    #[must_use]
    pub fn edge_pid(&self) -> Option<u32> {
        fs::read_to_string(self.dir.join("edge.pid")).ok()?.trim().parse().ok()
    }

    /// Returns the process ids of the instances and their supervisors.
    #[must_use]
    pub fn instance_pids(&self) -> Vec<u32> {
        if let Ok(machine) = self.machine() {
            return machine.engine.pids().into_iter().collect();
        }
        let Ok(entries) = fs::read_dir(self.dir.join("instances")) else {
            return Vec::new();
        };
        let records = entries.filter_map(|entry| {
            let text = fs::read_to_string(entry.ok()?.path().join("running.json")).ok()?;
            serde_json::from_str::<Value>(&text).ok()
        });
        records.flat_map(|record| pids_in_record(&record)).collect()
    }

    /// Kills the node's server, edge and instances, and destroys its machine.
    pub fn destroy(&mut self) -> Result {
        self.kill()?;
        self.kill_address_helper()?;
        let mut pids: Vec<u32> = self
            .edge_pid()
            .filter(|pid| faults::is_running(*pid))
            .or_else(|| self.starting_edge())
            .into_iter()
            .collect();
        if self.machine().is_err() {
            pids.extend(self.instance_pids());
        }
        let kill_result = self.kill_all(pids);
        // Destroy the machine even if one of the node's processes survived.
        self.machine_mut().map_or(Ok(()), Machine::destroy).and(kill_result)
    }

    /// Finds the PID of this node's edge by its command line, because a starting edge may not have written its PID
    /// file yet.
    fn starting_edge(&self) -> Option<u32> {
        let arguments = format!(" edge --data-dir {} ", self.dir.display());
        let mut processes = faults::processes_using(&self.dir).into_iter();
        processes.find(|(_, command_line)| command_line.contains(&arguments)).map(|(pid, _)| pid)
    }

    fn kill_all(&self, mut pids: Vec<u32>) -> Result {
        // A pid may have been reused, so kill only processes that use this node's directory.
        let node_processes = faults::processes_using(&self.dir);
        pids.retain(|pid| node_processes.iter().any(|(node_pid, _)| node_pid == pid));
        for pid in &pids {
            faults::sigkill_group(*pid)?;
        }
        pids.iter().try_for_each(|pid| faults::await_exit(*pid))
    }

    /// Returns the last lines of the server's log.
    #[must_use]
    pub fn log_tail(&self, line_count: usize) -> String {
        let text = fs::read_to_string(self.log_path()).unwrap_or_default();
        let skip_count = text.lines().count().saturating_sub(line_count);
        text.lines().skip(skip_count).collect::<Vec<_>>().join("\n")
    }
}

fn pids_in_record(record: &Value) -> Vec<u32> {
    let Some(fields) = record.as_object() else {
        return Vec::new();
    };
    let pid_fields = fields.iter().filter(|(name, _)| name.ends_with("pid"));
    let pids = pid_fields.filter_map(|(_, value)| u32::try_from(value.as_u64()?).ok());
    pids.chain(fields.values().flat_map(pids_in_record)).collect()
}

/// Reserves ports for a new node on loopback and returns its configuration.
pub fn loopback_config(lease: &str) -> Result<NodeConfig> {
    let block = PortBlock::reserve()?;
    let [listen_addr, edge_addr, edge_tls_addr, peer_addr] =
        block.listen_ports().map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    Ok(NodeConfig {
        listen_addr,
        edge_addr,
        edge_tls_addr,
        peer_addr,
        ports: block.instance_ports(),
        lease: lease.to_owned(),
        _port_block: Some(Arc::new(block)),
    })
}

/// A block of loopback ports for one node, reserved until the block is dropped. The ports are below the
/// ephemeral range, so that a load generator connection cannot take one while a server restarts.
#[derive(Debug)]
struct PortBlock {
    number: u16,
    /// Reserves the block by listening on one of its spare ports. Unlike a lock file, this works across users.
    _lock: TcpListener,
}

impl PortBlock {
    const COUNT: u16 = 120;

    fn reserve() -> Result<Self> {
        // Start at a random block, so that recently released ports are rarely reused immediately.
        let first_block = rand::random_range(0..Self::COUNT);
        for number in (first_block..Self::COUNT).chain(0..first_block) {
            if let Ok(lock) = TcpListener::bind((Ipv4Addr::LOCALHOST, 10_009 + 10 * number)) {
                let block = Self { number, _lock: lock };
                if block.is_free() {
                    return Ok(block);
                }
            }
        }
        Err(TestError::new(format!("all {} port blocks are in use", Self::COUNT)))
    }

    fn listen_ports(&self) -> [u16; 4] {
        [0, 1, 2, 3].map(|i| 10_000 + 10 * self.number + i)
    }

    fn instance_ports(&self) -> (u16, u16) {
        let first = 20_000 + PORTS_PER_NODE * self.number;
        (first, first + PORTS_PER_NODE - 1)
    }

    /// Checks that the ports can be bound, because unrelated programs ignore the reservation.
    fn is_free(&self) -> bool {
        let (first, last) = self.instance_ports();
        let can_bind = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
        // Browsers and Node.js's `fetch` refuse to connect to port 10080.
        !self.listen_ports().contains(&10_080)
            && self.listen_ports().into_iter().chain((first..=last).step_by(10)).all(can_bind)
    }
}

/// Returns the configuration of a node that has its own IP address.
#[must_use]
pub fn config_for_ip(address: Ipv4Addr, lease: &str) -> NodeConfig {
    let [listen_addr, edge_addr, edge_tls_addr, peer_addr] =
        FIXED_PORTS.map(|port| SocketAddr::from((address, port)));
    NodeConfig {
        listen_addr,
        edge_addr,
        edge_tls_addr,
        peer_addr,
        ports: (20_000, 20_099),
        lease: lease.to_owned(),
        _port_block: None,
    }
}

/// Returns `N` loopback addresses that are currently free.
pub fn free_addresses<const N: usize>() -> Result<[SocketAddr; N]> {
    // This range is above the nodes' listen ports.
    let random_port = || rand::random_range(12_000..20_000);
    let listeners =
        (0..200).filter_map(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, random_port())).ok()).take(N);
    // Keep all listeners open until every address is read, so that the ports are distinct.
    let listeners: Vec<TcpListener> = listeners.collect();
    let addresses: Vec<_> = listeners.iter().filter_map(|listener| listener.local_addr().ok()).collect();
    addresses
        .try_into()
        .map_err(|_| TestError::new(format!("cannot find {N} free ports between 12000 and 20000")))
}

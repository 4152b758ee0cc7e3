//! One node of a development cluster: its files, and its server process.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use temps_agent::runtime::Runtime;
use temps_agent::runtime::process::{ProcessOptions, ProcessRuntime};

use super::ports::NodePorts;
use super::{DevArguments, START_TIMEOUT};
use crate::config;
use crate::server::{clean_up, edge, supervisor_command};

const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for a server to write its edge's PID file.
const EDGE_PID_TIMEOUT: Duration = Duration::from_secs(3);
/// Grace period for an edge's in-flight requests when the cluster stops.
const EDGE_STOP_GRACE: Duration = Duration::from_secs(2);
/// Grace period for an instance to exit when the cluster stops.
const INSTANCE_STOP_GRACE: Duration = Duration::from_secs(2);

pub(super) struct DevNode {
    pub(super) name: String,
    pub(super) dir: PathBuf,
    pub(super) ports: NodePorts,
    pub(super) server: Option<Child>,
    /// The size of the log when the server last started.
    log_offset: usize,
    uses_docker: bool,
    /// Whether the node's data is discarded on exit.
    is_temporary: bool,
}

impl DevNode {
    pub(super) fn new(root: &Path, name: String, ports: NodePorts, arguments: &DevArguments) -> Result<Self> {
        let dir = root.join(&name);
        let config_path = dir.join("server.toml");
        fs::create_dir_all(&dir)?;
        let runtime = if arguments.docker { "docker" } else { "process" };
        let text = format!(
            "name = \"{name}\"\ndata_dir = {:?}\nlisten = \"127.0.0.1:{}\"\nports = \"{}-{}\"\nruntime = \"{runtime}\"\n\n[edge]\nhttp = \"127.0.0.1:{}\"\npeer = \"127.0.0.1:{}\"\nworkers = 1\n",
            dir.to_string_lossy(),
            ports.control,
            ports.instances.start(),
            ports.instances.end(),
            ports.http,
            ports.peer,
        );
        fs::write(&config_path, text)?;
        Ok(Self {
            name,
            dir,
            ports,
            server: None,
            log_offset: 0,
            uses_docker: arguments.docker,
            is_temporary: arguments.data_dir.is_none(),
        })
    }

    pub(super) fn control_addr(&self) -> String {
        format!("127.0.0.1:{}", self.ports.control)
    }

    pub(super) fn is_member(&self) -> bool {
        node_id_file(&self.dir).exists()
    }

    pub(super) fn start(&mut self, extra_flags: &[String]) -> Result<()> {
        let log = fs::OpenOptions::new().create(true).append(true).open(self.log_file())?;
        self.log_offset = usize::try_from(log.metadata()?.len())?;
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("server").arg("--config").arg(self.dir.join("server.toml")).args(extra_flags);
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        // Use a separate process group so that Ctrl-C reaches only this process, which then stops the servers
        // in order.
        std::os::unix::process::CommandExt::process_group(&mut command, 0);
        self.server = Some(command.spawn().context("cannot start a server")?);
        Ok(())
    }

    pub(super) fn exit_status(&mut self) -> Result<Option<ExitStatus>> {
        let Some(server) = &mut self.server else { return Ok(None) };
        Ok(server.try_wait()?)
    }

    pub(super) async fn wait_for(&mut self, description: &str, is_ready: impl Fn() -> bool) -> Result<()> {
        let deadline = Instant::now() + START_TIMEOUT;
        while !is_ready() {
            if let Some(status) = self.exit_status()? {
                // Quote the error, because a temporary cluster deletes its logs.
                let log = fs::read(self.log_file()).unwrap_or_default();
                let log = String::from_utf8_lossy(log.get(self.log_offset..).unwrap_or_default());
                bail!("{} could not start ({status}): {}", self.name, exit_reason(&log));
            }
            ensure!(
                Instant::now() < deadline,
                "{} did not write {description} within {} s",
                self.name,
                START_TIMEOUT.as_secs()
            );
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }

    /// Stops the server, then the edge and instances, which would otherwise keep running.
    pub(super) fn stop(&mut self) {
        if let Some(mut server) = self.server.take() {
            // If the server has just started, wait for the edge's PID file so that the edge can be stopped
            // too.
            let deadline = Instant::now() + EDGE_PID_TIMEOUT;
            while !self.edge_pid_file().exists()
                && matches!(server.try_wait(), Ok(None))
                && Instant::now() < deadline
            {
                std::thread::sleep(Duration::from_millis(20));
            }
            let pid = i32::try_from(server.id()).unwrap_or(i32::MAX);
            let _ = kill(Pid::from_raw(pid), Signal::SIGTERM);
            let deadline = Instant::now() + STOP_TIMEOUT;
            while matches!(server.try_wait(), Ok(None)) && Instant::now() < deadline {
                std::thread::sleep(Duration::from_millis(20));
            }
            let _ = server.kill();
            let _ = server.wait();
        }
        if let Err(error) = self.stop_edge_and_instances() {
            let _ = writeln!(std::io::stderr(), "{}: {error:#}", self.name);
        }
    }

    pub(super) fn log_file(&self) -> PathBuf {
        self.dir.join("server.log")
    }

    fn edge_pid_file(&self) -> PathBuf {
        self.dir.join("edge.pid")
    }

    fn stop_edge_and_instances(&self) -> Result<()> {
        if let Ok(text) = fs::read_to_string(self.edge_pid_file()) {
            let pid: i32 = text.trim().parse()?;
            edge::stop(pid, &self.dir, EDGE_STOP_GRACE);
        }
        // A node without an identity has started no instances.
        if !self.is_member() {
            return Ok(());
        }
        if self.uses_docker {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            return runtime.block_on(clean_up(&self.dir.join("server.toml"), self.is_temporary));
        }
        let runtime = ProcessRuntime::new(ProcessOptions {
            data_dir: self.dir.clone(),
            ports: 0..=0,
            supervisor: supervisor_command()?,
        })?;
        let stop_instances = async {
            for entry in runtime.list().await? {
                runtime.stop(entry.instance, INSTANCE_STOP_GRACE).await?;
                runtime.remove(entry.instance).await?;
            }
            Ok(())
        };
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(stop_instances)
    }
}

/// Returns the error with which a server exited, or else the last line of its log.
fn exit_reason(log: &str) -> &str {
    let log = log.trim_end();
    let error = log.rsplit_once("\ntemps: ").map(|(_, error)| error).or_else(|| log.strip_prefix("temps: "));
    error.or_else(|| log.lines().next_back()).unwrap_or("its log is empty")
}

/// Returns the path of the node ID file, which exists once the node belongs to a cluster.
pub(super) fn node_id_file(dir: &Path) -> PathBuf {
    dir.join("identity").join("node.id")
}

/// Returns the port at which the other nodes expect the node in `dir`, if it belongs to a cluster.
pub(super) fn saved_control_port(dir: &Path) -> Option<u16> {
    let config = config::read(Some(&dir.join("server.toml"))).ok()?;
    config.listen.filter(|_| node_id_file(dir).exists()).map(|address| address.port())
}

#[cfg(test)]
mod tests {
    use super::exit_reason;

    #[test]
    fn exit_reason_is_the_whole_error_or_the_last_line() {
        for (log, reason) in [
            ("temps: there is no socket\n", "there is no socket"),
            (
                "INFO temps: starting\ntemps: there is no socket\nstart Docker\n",
                "there is no socket\nstart Docker",
            ),
            ("INFO starting\nout of memory\n", "out of memory"),
            ("", "its log is empty"),
        ] {
            assert_eq!(exit_reason(log), reason);
        }
    }
}

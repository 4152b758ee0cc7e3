//! A Docker engine in a network namespace, whose lifecycle the harness controls.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use super::memory::MemoryLimit;
use super::{capture_stdout, net, run, unmount_under};
use crate::error::{Context, Result, TestError};
use crate::faults;
use crate::wait;

/// The engine that is installed on this machine.
pub(crate) const DOCKERD: &str = "dockerd";

/// Time allowed for an engine to respond after it starts, on a busy host.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// Time allowed for an engine to exit.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// A Docker engine. Its containers outlive it unless [`Engine::destroy`] is called.
#[derive(Debug)]
pub struct Engine {
    namespace: String,
    dir: PathBuf,
    /// The `dockerd` program.
    pub(super) program: PathBuf,
    process: Option<Child>,
    pub(super) memory_limit: Option<MemoryLimit>,
    /// The content of `daemon.json` at the next start.
    pub settings: serde_json::Value,
}

impl Engine {
    pub(super) fn new(namespace: &str, dir: PathBuf) -> Self {
        let settings = serde_json::json!({ "live-restore": true });
        let program = DOCKERD.into();
        Self { namespace: namespace.to_owned(), dir, program, process: None, memory_limit: None, settings }
    }

    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the path of the API socket.
    #[must_use]
    pub fn socket(&self) -> PathBuf {
        self.dir.join("docker.sock")
    }

    /// Runs Docker's client on this engine, and returns its output.
    pub(crate) fn run_client(&self, arguments: &[&str]) -> Result<String> {
        let host = format!("--host=unix://{}", self.socket().display());
        run("docker", &[&[host.as_str()], arguments].concat())
    }

    /// Returns the directory that holds images and containers.
    #[must_use]
    pub fn data_dir(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// Returns the directory that holds a container's logs.
    #[must_use]
    pub fn log_dir(&self, container: &str) -> PathBuf {
        self.data_dir().join("containers").join(container)
    }

    /// Returns the free space on the file system of the data directory.
    pub fn free_bytes(&self) -> Result<u64> {
        let stats = nix::sys::statvfs::statvfs(&self.data_dir())?;
        Ok(stats.blocks_available() * stats.fragment_size())
    }

    fn log_path(&self) -> PathBuf {
        self.dir.with_extension("engine.log")
    }

    /// Returns the last lines of the engine's log.
    #[must_use]
    pub fn log_tail(&self, line_count: usize) -> String {
        let text = fs::read_to_string(self.log_path()).unwrap_or_default();
        let skip_count = text.lines().count().saturating_sub(line_count);
        text.lines().skip(skip_count).collect::<Vec<_>>().join("\n")
    }

    /// Starts the engine and waits until it responds.
    pub fn start(&mut self) -> Result {
        self.launch()?;
        let result = wait::until("the engine to respond", START_TIMEOUT, || self.is_responsive());
        result.map_err(|error| TestError::new(format!("{error}; end of its log:\n{}", self.log_tail(8))))
    }

    /// Starts the engine without waiting for it. Fails if it is already running.
    pub fn launch(&mut self) -> Result {
        if self.is_up() {
            return Err(TestError::new(format!("the engine of {} is already running", self.dir.display())));
        }
        fs::create_dir_all(&self.dir)?;
        let pid_file = self.dir.join("pid");
        for file in [&pid_file, &self.dir.join("exec/containerd/containerd.pid")] {
            let Ok(pid) = fs::read_to_string(file) else { continue };
            // A killed engine leaves its PID files behind. The next engine would treat a zombie, or an
            // unrelated process with the same PID, as a running engine.
            if !faults::processes_using(&self.dir).iter().any(|(own, _)| pid.trim().parse() == Ok(*own)) {
                fs::remove_file(file)?;
            }
        }
        let config_file = self.dir.join("daemon.json");
        fs::write(&config_file, self.settings.to_string())?;
        let log: File = OpenOptions::new().create(true).append(true).open(self.log_path())?;
        let mut command = net::command_in_namespace(&self.namespace, &self.program);
        command
            .arg("--config-file")
            .arg(config_file)
            .arg("--data-root")
            .arg(self.data_dir())
            .arg("--exec-root")
            .arg(self.dir.join("exec"))
            .arg("--pidfile")
            .arg(pid_file)
            .arg("--host")
            .arg(format!("unix://{}", self.socket().display()))
            // A system-wide containerd may serve several engines, so each engine gets its own containerd
            // namespace.
            .arg(format!("--containerd-namespace={}", self.namespace))
            .arg(format!("--containerd-plugins-namespace={}-plugins", self.namespace))
            .args(["--bip", "172.30.255.1/24"])
            // Use a separate process group so that Ctrl-C reaches only the harness, which then stops the
            // engine cleanly.
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        if let Some(limit) = &self.memory_limit {
            command.args([
                "--exec-opt",
                "native.cgroupdriver=cgroupfs",
                "--cgroup-parent",
                &format!("/{}", limit.cgroup),
            ]);
        }
        self.process = Some(command.spawn().context("nsenter")?);
        Ok(())
    }

    /// Returns whether the engine process is running. Reaps it if it has exited.
    pub fn is_up(&mut self) -> bool {
        self.process.as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None)))
    }

    /// Returns the process id, or `None` if the harness has stopped or killed the engine.
    #[must_use]
    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Child::id)
    }

    /// Returns whether the engine responds to a ping.
    #[must_use]
    pub fn is_responsive(&self) -> bool {
        ping(&self.socket()).is_ok_and(|response| response.starts_with("HTTP/1.1 200"))
    }

    /// Stops the engine gracefully. Its containers keep running.
    pub fn stop(&mut self) -> Result {
        let Some(mut child) = self.process.take() else {
            return Ok(());
        };
        faults::signal(child.id(), Signal::SIGTERM)?;
        let deadline = Instant::now() + STOP_TIMEOUT;
        while child.try_wait()?.is_none() {
            if Instant::now() > deadline {
                child.kill()?;
                child.wait()?;
                return Err(TestError::new(format!("the engine did not exit:\n{}", self.log_tail(10))));
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }

    /// Kills the engine with SIGKILL. Its containers keep running.
    pub fn kill(&mut self) -> Result {
        let Some(mut child) = self.process.take() else {
            return Ok(());
        };
        child.kill()?;
        child.wait()?;
        // The engine's containerd exits a moment later. Wait for that, so that the next engine does not reuse
        // the dying containerd.
        let config_file = self.dir.join("exec/containerd/containerd.toml");
        let deadline = Instant::now() + Duration::from_secs(2);
        while !faults::processes_using(&config_file).is_empty() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(5));
        }
        Ok(())
    }

    /// Returns all processes in the engine's containers, even if the engine is not running.
    #[must_use]
    pub fn pids(&self) -> BTreeSet<u32> {
        container_pids(&self.data_dir())
    }

    /// Stops the containers and the engine, and deletes all of its files except the log.
    pub fn destroy(&mut self) -> Result {
        if self.is_up() && self.is_responsive() {
            // Containers that the engine cannot remove are killed below.
            let _ = self.remove_all_containers();
        }
        let stop_result = self.stop();
        force_cleanup(&self.dir)?;
        stop_result
    }
}

/// Returns the `dockerd` of an engine with the containerd image store, and installs that engine if it is missing.
pub(crate) fn newest_dockerd() -> Result<PathBuf> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("runner/newest-engine");
    Ok(capture_stdout(Command::new(script), "tests/runner/newest-engine")?.trim().into())
}

/// Sends `GET /_ping` and returns the start of the response.
fn ping(socket: &Path) -> std::io::Result<String> {
    let mut stream = UnixStream::connect(socket)?;
    stream.set_read_timeout(Some(Duration::from_secs(2)))?;
    stream.set_write_timeout(Some(Duration::from_secs(2)))?;
    stream.write_all(b"GET /_ping HTTP/1.1\r\nHost: docker\r\nConnection: close\r\n\r\n")?;
    let mut response = [0; 64];
    let n = stream.read(&mut response)?;
    Ok(String::from_utf8_lossy(&response[..n]).into_owned())
}

/// Returns the ids of all containers in an engine's data directory.
fn container_ids(data_dir: &Path) -> Vec<String> {
    let Ok(entries) = fs::read_dir(data_dir.join("containers")) else {
        return Vec::new();
    };
    entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok()).collect()
}

/// Returns the processes whose cgroup belongs to a container in this data directory.
fn container_pids(data_dir: &Path) -> BTreeSet<u32> {
    let ids = container_ids(data_dir);
    if ids.is_empty() {
        return BTreeSet::new();
    }
    let Ok(entries) = fs::read_dir("/proc") else {
        return BTreeSet::new();
    };
    let pids = entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse::<u32>().ok());
    let in_container = |pid: &u32| {
        let cgroups = faults::read_proc_file(*pid, "cgroup");
        ids.iter().any(|id| cgroups.contains(id.as_str())) && faults::is_running(*pid)
    };
    pids.filter(in_container).collect()
}

/// Returns the processes whose root directory is an overlay of layers in this data directory. They include build steps.
fn pids_with_root_in(data_dir: &Path) -> Vec<u32> {
    let option = format!("upperdir={}/", data_dir.display());
    let is_root = |mount: &str| mount.split(' ').nth(4) == Some("/") && mount.contains(&option);
    let entries = fs::read_dir("/proc").into_iter().flatten();
    let pids = entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse::<u32>().ok());
    pids.filter(|pid| faults::read_proc_file(*pid, "mountinfo").lines().any(is_root)).collect()
}

/// Thaws a paused container. With cgroups v1, its killed processes do not exit until then.
fn unpause(id: &str) {
    // Ignore errors, because cgroups v2 has no such file.
    let _ = fs::write(format!("/sys/fs/cgroup/freezer/docker/{id}/freezer.state"), "THAWED");
}

/// Kills the engine in `dir` and its containers, even if another run started them, and deletes the engine's
/// files.
pub(super) fn force_cleanup(dir: &Path) -> Result {
    let data_dir = dir.join("data");
    let ids = container_ids(&data_dir);
    let deadline = Instant::now() + STOP_TIMEOUT;
    loop {
        // Kill the engine first, or it would restart the killed containers.
        let mut pids: Vec<_> = faults::processes_using(dir).into_iter().map(|(pid, _)| pid).collect();
        pids.extend(container_pids(&data_dir).into_iter().chain(pids_with_root_in(&data_dir)));
        if pids.is_empty() {
            break;
        }
        pids.into_iter().try_for_each(faults::sigkill)?;
        ids.iter().for_each(|id| unpause(id));
        if Instant::now() > deadline {
            return Err(TestError::new(format!(
                "processes of the engine in {} are still running",
                dir.display()
            )));
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    unmount_under(dir)?;
    for id in ids {
        remove_cgroups(&id);
    }
    if dir.exists() {
        fs::remove_dir_all(dir).context(dir.display())?;
    }
    Ok(())
}

/// Removes a container's cgroups, which its runtime would normally remove.
fn remove_cgroups(id: &str) {
    let root = Path::new("/sys/fs/cgroup");
    let hierarchies = fs::read_dir(root).into_iter().flatten().filter_map(|entry| Some(entry.ok()?.path()));
    for cgroup in hierarchies.chain([root.to_owned()]).map(|dir| dir.join("docker").join(id)) {
        // A cgroup that is missing or still briefly in use is harmless.
        let _ = fs::remove_dir(cgroup);
    }
}

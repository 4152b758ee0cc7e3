//! Fixture and helpers for single-node tests.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::TcpListener;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use sha2::{Digest, Sha256};
use temps_agent::runtime::process::{ProcessOptions, ProcessRuntime};
use temps_agent::runtime::{InstanceJob, ListedInstance, RunState, Runtime};
use temps_core::model::{
    Artifact, EnvironmentId, Health, Instance, InstanceId, NodeId, ProcessSpec, Redacted, ReleaseId, Spec,
};
use temps_core::nodes::assignment::InstanceTask;

pub(crate) use crate::common::wait_until;
use crate::common::web_task;

/// Only guards against hangs.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// For timeouts that must not expire.
pub(crate) const HOUR_MS: u64 = 3_600_000;
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(20);
pub(crate) const NODE: NodeId = NodeId(1);

/// Returns the path of the `examples/testapp.rs` binary, which `cargo test` builds with the tests.
pub(crate) fn testapp_path() -> PathBuf {
    let test_binary = std::env::current_exe().expect("the test binary has a path");
    let mut paths = test_binary.ancestors().map(|dir| dir.join("examples/testapp"));
    paths.find(|path| path.is_file()).expect("`cargo test -p temps-agent` builds the example")
}

pub(crate) fn supervisor_command() -> (PathBuf, Vec<OsString>) {
    (testapp_path(), vec!["supervise".into()])
}

/// Reserves a block of ports below those of the black-box clusters. The listener on its first port is a lock that works
/// across processes and users.
fn reserve_ports() -> (TcpListener, RangeInclusive<u16>) {
    let reserve = |port: u16| Some((TcpListener::bind(("127.0.0.1", port)).ok()?, port + 1..=port + 19));
    (4_000..5_000).step_by(20).find_map(reserve).expect("a free block of ports")
}

/// Like [`wait_until`], for a boolean condition.
pub(crate) async fn wait_until_true(description: &str, mut condition: impl FnMut() -> bool) {
    wait_until(description, || std::future::ready(if condition() { Ok(()) } else { Err("false") })).await;
}

/// Returns a bundle with a single file.
pub(crate) fn bundle(content: &str) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    let mut header = tar::Header::new_gnu();
    header.set_size(content.len() as u64);
    header.set_mode(0o644);
    header.set_mtime(0);
    header.set_cksum();
    builder.append_data(&mut header, "content", content.as_bytes()).expect("appended");
    zstd::encode_all(&builder.into_inner().expect("finished")[..], 1).expect("packed")
}

pub(crate) fn artifact(bytes: &[u8]) -> Artifact {
    Artifact { digest: hex::encode(Sha256::digest(bytes)), bytes: bytes.len() as u64, ..Artifact::default() }
}

/// A temporary data directory. Dropping the fixture kills any instances that are still running.
pub(crate) struct Fixture {
    pub(crate) dir: tempfile::TempDir,
    pub(crate) ports: RangeInclusive<u16>,
    _ports_lock: TcpListener,
}

impl Fixture {
    pub(crate) fn new() -> Self {
        let (lock, ports) = reserve_ports();
        Self { dir: tempfile::tempdir().expect("a directory"), ports, _ports_lock: lock }
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    pub(crate) fn instance_dir(&self, id: InstanceId) -> PathBuf {
        self.data_dir().join("instances").join(id.to_string())
    }

    pub(crate) fn runtime(&self) -> ProcessRuntime {
        let options = ProcessOptions {
            data_dir: self.data_dir(),
            ports: self.ports.clone(),
            supervisor: supervisor_command(),
        };
        ProcessRuntime::new(options).expect("opened")
    }

    /// Returns a job that runs `command` with `$APP` set.
    pub(crate) fn job(&self, id: u64, command: &str) -> InstanceJob {
        let bytes = bundle("hello");
        let bundle_artifact = artifact(&bytes);
        let file = self.dir.path().join(&bundle_artifact.digest);
        std::fs::write(&file, &bytes).expect("written");
        let instance = Instance::new(InstanceId(id), EnvironmentId(1), ReleaseId(3), "web", NODE);
        let task = InstanceTask { variables: app_variable(), ..web_task(instance, bundle_artifact, command) };
        InstanceJob { task, node_name: NODE.to_string(), artifact_path: file, mtime: None }
    }

    /// Returns the PIDs of an instance's application and supervisor, from `running.json`.
    pub(crate) fn pids(&self, id: InstanceId) -> (i32, i32) {
        let text =
            std::fs::read(self.instance_dir(id).join("running.json")).expect("the instance was started");
        let json: serde_json::Value = serde_json::from_slice(&text).expect("JSON");
        let pid = |name: &str| {
            i32::try_from(json[name]["pid"].as_i64().expect("a number")).expect("the PID fits in i32")
        };
        (pid("app"), pid("supervisor"))
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        let Ok(entries) = std::fs::read_dir(self.data_dir().join("instances")) else { return };
        for entry in entries.flatten() {
            let file = |name: &str| entry.path().join(name);
            if file("running.json").exists() && !file("exit.json").exists() {
                let name = entry.file_name().to_string_lossy().into_owned();
                let (app, supervisor) = self.pids(InstanceId(name[1..].parse().unwrap_or_default()));
                kill(app, nix::sys::signal::Signal::SIGKILL);
                // Wait for the supervisor to exit, because it writes to the directory that is about to be
                // removed.
                let deadline = Instant::now() + Duration::from_secs(5);
                while is_alive(supervisor) && Instant::now() < deadline {
                    std::thread::sleep(Duration::from_millis(5));
                }
            }
        }
    }
}

pub(crate) fn app_variable() -> BTreeMap<String, Redacted> {
    BTreeMap::from([("APP".to_owned(), Redacted(testapp_path().to_string_lossy().into_owned()))])
}

pub(crate) fn kill(pid: i32, signal: nix::sys::signal::Signal) {
    let _ = nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), signal);
}

/// Returns whether a process exists and is not a zombie.
pub(crate) fn is_alive(pid: i32) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/stat"))
        .is_ok_and(|line| !line.rsplit(')').next().is_some_and(|rest| rest.trim_start().starts_with('Z')))
}

pub(crate) async fn find_instance(runtime: &impl Runtime, id: InstanceId) -> Option<ListedInstance> {
    let instances = runtime.list().await.expect("listed");
    instances.into_iter().find(|f| f.instance == id)
}

pub(crate) async fn incarnation(runtime: &impl Runtime, id: InstanceId) -> Option<String> {
    match find_instance(runtime, id).await?.state {
        RunState::Running(running) => Some(running.incarnation),
        RunState::Exited(_) | RunState::Unstarted => None,
    }
}

/// Returns a spec with frequent checks, whose timeouts do not expire. `variables` are set in addition to `$APP`.
pub(crate) fn spec(command: &str, instances: u32, variables: &[(&str, &str)]) -> Spec {
    let mut spec = Spec::default();
    let process =
        ProcessSpec { command: command.to_owned(), http: true, instances, ..ProcessSpec::default() };
    spec.processes.insert("web".to_owned(), process);
    spec.health = Health { interval: 100, timeout: 60_000, start_period: HOUR_MS / 2, ..Health::default() };
    spec.deploy.drain_timeout = HOUR_MS / 2;
    spec.deploy.stop_grace = 1_000;
    spec.deploy.deadline = HOUR_MS;
    spec.rollback.watch = 200;
    spec.variables = app_variable();
    spec.variables.extend(variables.iter().map(|(k, v)| ((*k).to_owned(), Redacted((*v).to_owned()))));
    spec
}

pub(crate) const SERVE_COMMAND: &str = "exec \"$APP\" serve";

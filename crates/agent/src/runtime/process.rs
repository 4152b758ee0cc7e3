//! Runs instances as local processes.
//!
//! Each instance has a directory, its own port and a supervisor that outlives the server. The directory holds
//! all of the instance's state, so a restarted server recovers everything from it. A process is identified by
//! PID and start time, and its process group is signalled only while both match.

mod assets;
mod bundle;
mod check;
mod dir;
mod exec;
mod group;
mod launch;
mod ports;
mod terminal;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use std::{fs, io};

use async_trait::async_trait;
use futures_util::stream::BoxStream;
use nix::sys::signal::Signal;
use parking_lot::Mutex;
use temps_core::history::Usage;
use temps_core::model::{Artifact, ClusterState, Exit, InstanceId, RuntimeKind};
use tokio::time::{Instant, sleep};

use self::bundle::BundleCache;
use self::dir::{DirState, InstanceDir};
use self::ports::PortAllocator;
use super::exec::{Exec, ExecTarget};
use super::{
    Asset, InstanceJob, ListedInstance, RunInfo, RunState, Runtime, StartError, parse_instance_id,
    stop_signal,
};
use crate::files;
use crate::host::confine::{self, Confinement};
use crate::host::{proc, sockets, usage};
use crate::logs::{self, LogLine, RetainedLogs, Start, Until};
use crate::supervise::ExitRecord;

/// Poll interval while waiting for a running process to exit. Polling is only a fallback, because the kernel
/// reports the exit.
const SLOW_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Poll interval while a state change is imminent.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long to wait for a supervisor to start the application once the instance lock is held.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for an application to exit after SIGKILL.
const KILL_TIMEOUT: Duration = Duration::from_secs(30);
/// Name prefix of directories that are being removed.
const TRASH_PREFIX: &str = ".gone-";

#[derive(Clone, Debug)]
pub struct ProcessOptions {
    /// The data directory of this node's agent.
    pub data_dir: PathBuf,
    /// Ports for instances. Nodes on the same machine need disjoint ranges.
    pub ports: RangeInclusive<u16>,
    /// The program that runs [`crate::supervise`], and the arguments that precede the instance directory.
    pub supervisor: (PathBuf, Vec<OsString>),
}

/// Runs instances as local processes.
#[derive(Debug)]
pub struct ProcessRuntime {
    /// The data directory to hide from applications; `None` if confinement is unavailable.
    protected_dir: Option<PathBuf>,
    instances_dir: PathBuf,
    retained_logs: Arc<RetainedLogs>,
    supervisor: (PathBuf, Vec<OsString>),
    bundles: BundleCache,
    ports: tokio::sync::Mutex<PortAllocator>,
    /// Environment variables of the instances that this server started. Never written to disk.
    environments: Mutex<BTreeMap<InstanceId, Vec<(String, String)>>>,
}

impl ProcessRuntime {
    /// Opens or creates the runtime's directories and finishes interrupted removals.
    ///
    /// # Errors
    /// Fails if the data directory cannot be used.
    pub fn new(options: ProcessOptions) -> io::Result<Self> {
        files::create_private_dir(&options.data_dir)?;
        // Working directories and commands must not depend on where the server was started.
        let data_dir = fs::canonicalize(&options.data_dir)?;
        let unconfined_reason = confine::unavailable_reason(&data_dir);
        if let Some(reason) = &unconfined_reason {
            tracing::warn!(
                reason,
                "applications that run as local processes can read this node's private keys"
            );
        }
        let instances_dir = data_dir.join("instances");
        files::create_private_dir(&instances_dir)?;
        for entry in fs::read_dir(&instances_dir)? {
            let entry = entry?;
            if entry.file_name().to_string_lossy().starts_with(TRASH_PREFIX) {
                files::remove_tree(&entry.path())?;
            }
        }
        Ok(Self {
            bundles: BundleCache::open(data_dir.join("bundles"), &proc::boot_id())?,
            ports: tokio::sync::Mutex::new(PortAllocator::open(options.ports, data_dir.join("last-port"))),
            retained_logs: Arc::new(RetainedLogs::open(data_dir.join("logs"))?),
            supervisor: options.supervisor,
            environments: Mutex::default(),
            instances_dir,
            protected_dir: unconfined_reason.is_none().then_some(data_dir),
        })
    }

    /// Returns a sandbox that hides this node's data from a process. Only `bundle` and `home` stay
    /// accessible. Returns `None` if sandboxing is unavailable.
    fn confinement(&self, bundle: &Path, home: &Path) -> Option<Confinement> {
        let data_dir = self.protected_dir.clone()?;
        Some(Confinement { data_dir, allowed_paths: vec![bundle.to_owned(), home.to_owned()] })
    }

    fn instance_dir(&self, id: InstanceId) -> InstanceDir {
        InstanceDir::new(&self.instances_dir, id)
    }

    fn instance_dirs(&self) -> io::Result<Vec<InstanceDir>> {
        let mut dirs = Vec::new();
        for entry in fs::read_dir(&self.instances_dir)? {
            dirs.extend(
                entry?.file_name().to_str().and_then(parse_instance_id).map(|id| self.instance_dir(id)),
            );
        }
        Ok(dirs)
    }

    fn reserved_ports(&self) -> io::Result<BTreeSet<u16>> {
        let dirs = self.instance_dirs()?;
        Ok(dirs.iter().filter_map(|dir| dir.read_record().ok().flatten()?.port).collect())
    }

    /// Like [`InstanceDir::state`], but waits for a pending start and kills an orphaned application.
    async fn wait_for_stable_state(&self, dir: &InstanceDir) -> io::Result<DirState> {
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            match dir.state()? {
                DirState::Starting if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                DirState::Orphaned(start_record) => {
                    return Ok(DirState::Exited(dir.kill_orphan(&start_record).await));
                }
                other => return Ok(other),
            }
        }
    }

    async fn to_listed_instance(&self, dir: InstanceDir) -> io::Result<Option<ListedInstance>> {
        let state = match self.wait_for_stable_state(&dir).await? {
            DirState::Missing => return Ok(None),
            DirState::Running(start_record) => {
                let port = dir.read_record()?.and_then(|r| r.port);
                RunState::Running(dir.run_info(&start_record, port))
            }
            DirState::Exited(exit_record) => RunState::Exited(dir.describe_exit(exit_record)),
            DirState::Unstarted | DirState::Starting | DirState::Orphaned(_) => RunState::Unstarted,
        };
        let record = dir.read_record()?;
        Ok(Some(ListedInstance {
            instance: dir.id,
            digest: record.as_ref().map(|r| r.digest.clone()).unwrap_or_default(),
            stop_grace: Duration::from_millis(record.map_or(0, |r| r.stop_grace)),
            state,
        }))
    }
}

#[async_trait]
impl Runtime for ProcessRuntime {
    async fn start(&self, job: &InstanceJob) -> Result<RunInfo, StartError> {
        let dir = self.instance_dir(job.task.instance.id);
        match self.wait_for_stable_state(&dir).await? {
            DirState::Running(start_record) => {
                let port = dir.read_record()?.and_then(|r| r.port);
                return Ok(dir.run_info(&start_record, port));
            }
            DirState::Exited(_) => return Err(StartError::AlreadyExited),
            DirState::Starting => {
                return Err(StartError::Failed(
                    "timed out waiting for the supervisor to start the instance".to_owned(),
                ));
            }
            DirState::Unstarted => self.remove(dir.id).await?,
            DirState::Missing | DirState::Orphaned(_) => {}
        }
        launch::launch(self, job, &dir).await
    }

    async fn list(&self) -> io::Result<Vec<ListedInstance>> {
        let mut instances = Vec::new();
        for dir in self.instance_dirs()? {
            instances.extend(self.to_listed_instance(dir).await?);
        }
        Ok(instances)
    }

    async fn prepare(
        &self,
        artifact: &Artifact,
        path: &Path,
        mtime: Option<SystemTime>,
    ) -> Result<(), StartError> {
        if artifact.runtime() == RuntimeKind::Process {
            self.bundles.ensure_unpacked(&artifact.digest, path, mtime).await?;
        }
        Ok(())
    }

    async fn wait_stopped(&self, instance: InstanceId) {
        let dir = self.instance_dir(instance);
        loop {
            match dir.state() {
                Ok(DirState::Running(start_record)) if start_record.app.is_alive() => {
                    start_record.app.wait_for_exit(SLOW_POLL_INTERVAL).await
                }
                // The instance may be running even if its files cannot be read.
                Ok(DirState::Starting) | Err(_) => sleep(POLL_INTERVAL).await,
                Ok(
                    DirState::Running(_)
                    | DirState::Exited(_)
                    | DirState::Orphaned(_)
                    | DirState::Missing
                    | DirState::Unstarted,
                ) => {
                    return;
                }
            }
        }
    }

    async fn wait(&self, instance: InstanceId) -> Exit {
        let dir = self.instance_dir(instance);
        let mut last_start_record = None;
        loop {
            match self.wait_for_stable_state(&dir).await {
                Ok(DirState::Exited(exit_record)) => return dir.describe_exit(exit_record),
                Ok(DirState::Running(start_record)) => {
                    last_start_record = Some(start_record.clone());
                    start_record.supervisor.wait_for_exit(SLOW_POLL_INTERVAL).await;
                    continue;
                }
                Ok(DirState::Missing) => {
                    if let Some(start_record) = &last_start_record {
                        dir.kill_orphan(start_record).await;
                    }
                    return dir.describe_exit(ExitRecord::external("the instance's directory was removed"));
                }
                Ok(DirState::Unstarted) => {
                    return dir.describe_exit(ExitRecord::error("the instance was never started"));
                }
                Ok(DirState::Starting | DirState::Orphaned(_)) => {}
                Err(error) => tracing::warn!(%instance, %error, "failed to read instance state"),
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Never returns: [`Runtime::wait`] reports every exit, and addresses never change.
    async fn changed(&self) {
        std::future::pending().await
    }

    fn kind(&self) -> RuntimeKind {
        RuntimeKind::Process
    }

    async fn problem(&self) -> Option<String> {
        None
    }

    async fn check(&self, instance: InstanceId, command: &str, timeout: Duration) -> Result<(), String> {
        let (directory, environment) = self.exec_context(instance)?;
        let confinement = self.confinement(&directory, &self.instance_dir(instance).home());
        check::run(command, (&directory, confinement.as_ref()), environment, timeout).await
    }

    async fn exec(&self, target: ExecTarget<'_>, exec: Exec) -> Result<(), String> {
        let job = match target {
            ExecTarget::Instance(instance) => {
                let (directory, environment) = self.exec_context(instance)?;
                let confinement = self.confinement(&directory, &self.instance_dir(instance).home());
                return exec::run((&directory, confinement.as_ref()), environment, exec).await;
            }
            ExecTarget::OneOff(job) => job,
        };
        launch::check_supported(&job.task).map_err(|error| error.to_string())?;
        let unpack_result =
            self.bundles.ensure_unpacked(&job.task.artifact.digest, &job.artifact_path, job.mtime).await;
        let directory = unpack_result.map_err(|error| error.to_string())?;
        // If the server exits before removing this directory, the prefix ensures that it is removed at the
        // next server start.
        let home = tempfile::Builder::new().prefix(TRASH_PREFIX).tempdir_in(&self.instances_dir);
        let home = home.map_err(|error| format!("cannot create a home directory: {error}"))?;
        let environment = launch::build_environment(job, home.path(), None);
        let environment = environment.into_iter().map(|(name, value)| (name.into(), value.into())).collect();
        let confinement = self.confinement(&directory, home.path());
        exec::run((&directory, confinement.as_ref()), environment, exec).await
    }

    async fn listen_addresses(&self, instance: InstanceId) -> BTreeSet<SocketAddr> {
        let Ok(DirState::Running(start_record)) = self.instance_dir(instance).state() else {
            return BTreeSet::new();
        };
        let scan_listeners = move || sockets::descendant_listeners(start_record.supervisor.pid);
        tokio::task::spawn_blocking(scan_listeners).await.unwrap_or_default()
    }

    async fn assets(&self, instance: InstanceId, directory: Option<&str>) -> io::Result<Vec<Asset>> {
        let record = self.instance_dir(instance).read_record()?.ok_or(io::ErrorKind::NotFound)?;
        let bundle = self.bundles.directory(&record.digest);
        let directory = directory.unwrap_or(".").to_owned();
        tokio::task::spawn_blocking(move || assets::list(&bundle, &directory)).await?
    }

    async fn usage(&self, instances: &[InstanceId]) -> BTreeMap<InstanceId, Usage> {
        let supervisor_pid = |id: &InstanceId| match self.instance_dir(*id).state() {
            Ok(DirState::Running(start_record)) => Some((*id, start_record.supervisor.pid)),
            _ => None,
        };
        let supervisor_pids: Vec<_> = instances.iter().filter_map(supervisor_pid).collect();
        if supervisor_pids.is_empty() {
            return BTreeMap::new();
        }
        // Scan the machine's processes once, not once per instance.
        let measure_usage = move || {
            let processes = proc::all_processes();
            supervisor_pids
                .into_iter()
                .map(|(id, pid)| (id, usage::descendant_usage(&processes, pid)))
                .collect()
        };
        tokio::task::spawn_blocking(measure_usage).await.unwrap_or_default()
    }

    async fn has_incarnation(&self, instance: InstanceId, incarnation: &str) -> bool {
        let dir = self.instance_dir(instance);
        match dir.state() {
            Ok(DirState::Running(start_record)) => {
                dir.incarnation(&start_record) == incarnation && start_record.app.is_alive()
            }
            Ok(
                DirState::Missing
                | DirState::Unstarted
                | DirState::Starting
                | DirState::Exited(_)
                | DirState::Orphaned(_),
            )
            | Err(_) => false,
        }
    }

    async fn stop(&self, instance: InstanceId, grace: Duration) -> io::Result<()> {
        let dir = self.instance_dir(instance);
        let DirState::Running(start_record) = self.wait_for_stable_state(&dir).await? else { return Ok(()) };
        dir.mark_stop_requested()?;
        let signal = dir.read_record()?.map_or(Signal::SIGTERM, |record| record.stop_signal());
        let deadline = Instant::now() + grace;
        stop_signal::stop_local(start_record.app, signal, deadline).await;
        if self.exits_within(&dir, deadline.saturating_duration_since(Instant::now())).await? {
            return Ok(());
        }
        dir.mark_killed()?;
        start_record.app.signal_group(Signal::SIGKILL);
        if self.exits_within(&dir, KILL_TIMEOUT).await? {
            return Ok(());
        }
        Err(io::Error::new(io::ErrorKind::TimedOut, "the instance is still running after SIGKILL"))
    }

    async fn remove(&self, instance: InstanceId) -> io::Result<()> {
        let dir = self.instance_dir(instance);
        match dir.state()? {
            DirState::Running(_) | DirState::Starting => {
                return Err(io::Error::new(io::ErrorKind::ResourceBusy, "the instance is still running"));
            }
            DirState::Orphaned(start_record) => drop(dir.kill_orphan(&start_record).await),
            DirState::Missing | DirState::Unstarted | DirState::Exited(_) => {}
        }
        self.environments.lock().remove(&instance);
        let trash_dir = self.instances_dir.join(format!("{TRASH_PREFIX}{instance}"));
        let owner = dir.read_record()?.map(|record| record.owner).unwrap_or_default();
        let retained_logs = Arc::clone(&self.retained_logs);
        let remove_task = tokio::task::spawn_blocking(move || {
            match retained_logs.retain_dir(instance, &owner, &dir.path) {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                Err(error) => tracing::warn!(%instance, %error, "failed to save the instance's log"),
            }
            files::remove_tree(&trash_dir)?;
            match fs::rename(&dir.path, &trash_dir) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                Err(error) => Err(error),
                Ok(()) => files::remove_tree(&trash_dir),
            }
        });
        remove_task.await.map_err(io::Error::other)?
    }

    async fn discard(&self, digest: &str) -> io::Result<()> {
        self.bundles.discard(digest).await
    }

    async fn remove_leftovers(&self, _: &ClusterState) -> io::Result<()> {
        self.retained_logs.evict()
    }

    fn logs_from(
        &self,
        instance: InstanceId,
        start: Start,
        until: Until,
    ) -> BoxStream<'static, io::Result<LogLine>> {
        Box::pin(logs::lines_with_fallback(
            self.instance_dir(instance).path,
            Some(self.retained_logs.log_dir(instance)),
            start,
            until,
        ))
    }
}

impl ProcessRuntime {
    /// Returns the working directory and environment variables of a running instance.
    fn exec_context(&self, instance: InstanceId) -> Result<(PathBuf, Vec<(OsString, OsString)>), String> {
        let dir = self.instance_dir(instance);
        let record = dir.read_record().ok().flatten();
        let (Ok(DirState::Running(start_record)), Some(record)) = (dir.state(), record) else {
            return Err("the instance is not running".to_owned());
        };
        let cached_variables = self.environments.lock().get(&instance).cloned();
        let variables = match cached_variables {
            Some(cached_variables) => {
                cached_variables.into_iter().map(|(name, value)| (name.into(), value.into())).collect()
            }
            // An earlier server process started the instance, so read its variables from `/proc`.
            None => start_record.app.environment(),
        };
        Ok((self.bundles.directory(&record.digest), variables))
    }

    async fn exits_within(&self, dir: &InstanceDir, timeout: Duration) -> io::Result<bool> {
        let deadline = Instant::now() + timeout;
        loop {
            match self.wait_for_stable_state(dir).await? {
                DirState::Exited(_) | DirState::Missing => return Ok(true),
                _ if Instant::now() >= deadline => return Ok(false),
                DirState::Running(start_record) => {
                    start_record
                        .supervisor
                        .wait_for_exit(deadline.saturating_duration_since(Instant::now()))
                        .await;
                }
                DirState::Unstarted | DirState::Starting | DirState::Orphaned(_) => {
                    sleep(POLL_INTERVAL).await
                }
            }
        }
    }
}

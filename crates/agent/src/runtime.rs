//! The interface for running instances on this node, implemented for local processes and for containers.
//!
//! A runtime starts, lists, watches, stops and removes instances. It makes no decisions, and it persists all
//! state that must outlive the server process. It returns an application's output with its secrets, so the
//! agent reads logs and exits through `InstanceSecrets`.

pub mod docker;
pub mod exec;
pub mod process;
mod stop_signal;
mod variables;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use async_trait::async_trait;
use futures_util::stream::BoxStream;
use temps_core::history::Usage;
use temps_core::model::{Artifact, ClusterState, Endpoint, EnvironmentId, Exit, InstanceId, RuntimeKind};
use temps_core::nodes::assignment::InstanceTask;

use self::exec::{Exec, ExecTarget};
use crate::logs::{LogLine, Start, Until};

/// Environment variable that disables Python's output buffering. Without a terminal, Python buffers its
/// output and loses it in a crash.
pub(crate) const PYTHON_UNBUFFERED: &str = "PYTHONUNBUFFERED";

/// Exit description for a process that daemonized. Its background processes are killed when the main process
/// exits.
pub(crate) const DAEMONIZED_MESSAGE: &str = "exit code 0; the application went to the background and cannot be supervised; run it in the foreground (remove any trailing `&` or `daemon` setting)";

/// Parses a directory name as an instance ID. Returns `None` for any other name.
pub(crate) fn parse_instance_id(name: &str) -> Option<InstanceId> {
    let id = InstanceId(name.strip_prefix('i')?.parse().ok()?);
    (id.to_string() == name).then_some(id)
}

#[derive(Clone, Debug)]
pub struct InstanceJob {
    pub task: InstanceTask,
    pub node_name: String,
    /// Path of the stored artifact.
    pub artifact_path: PathBuf,
    /// Modification time for unpacked files that do not specify one. `None` means the time of unpacking.
    pub mtime: Option<SystemTime>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunInfo {
    /// Uniquely identifies this run of the instance. Changes if the instance is restarted.
    pub incarnation: String,
    /// The instance's current address. `None` if it does not serve HTTP.
    pub endpoint: Option<Endpoint>,
    pub uptime: Duration,
}

/// A file in an instance that may be an asset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Asset {
    /// Relative to the directory that was listed.
    pub path: String,
    pub bytes: u64,
}

impl Asset {
    /// Maximum total [size](Self::listed_bytes) of a listing. This allows about 200,000 files with typical
    /// paths.
    pub(crate) const MAX_LISTING_BYTES: usize = 24 << 20;

    /// Returns roughly how much memory the file takes in a list.
    pub(crate) fn listed_bytes(&self) -> usize {
        self.path.len() + 64
    }

    /// Creates an asset. Returns `None` for files of a non-asset type and for files under `node_modules` or
    /// `.git`.
    pub(crate) fn new(path: &str, bytes: u64) -> Option<Self> {
        let is_eligible =
            path.len() <= 1_024 && !path.split('/').any(|name| matches!(name, "node_modules" | ".git"));
        temps_core::assets::name::kind(path)
            .filter(|_| is_eligible)
            .map(|_| Self { path: path.to_owned(), bytes })
    }
}

/// An instance of this cluster that the runtime found on this node.
#[derive(Clone, Debug)]
pub struct ListedInstance {
    pub instance: InstanceId,
    /// Digest of the instance's artifact; empty if unknown.
    pub digest: String,
    /// Grace period between the stop signal and SIGKILL, as configured when the instance started.
    pub stop_grace: Duration,
    pub state: RunState,
}

#[derive(Clone, Debug)]
pub enum RunState {
    Running(RunInfo),
    Exited(Exit),
    /// The instance was prepared, but the server exited before starting it.
    Unstarted,
}

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The stored artifact does not match its digest and must be fetched again.
    #[error("the stored artifact is damaged")]
    Damaged,
    /// The artifact is intact but unusable, or cannot run with this configuration.
    #[error("refused: {0}")]
    Refused(String),
    #[error("no free port in the range {0}")]
    NoPort(String),
    /// The instance has already run and exited, and instances are never restarted.
    #[error("the instance has already run and exited")]
    AlreadyExited,
    /// The operating system or container engine failed to start the instance.
    #[error("{0}")]
    Failed(String),
    /// The runtime is temporarily unavailable. The application is not at fault, so the caller should retry.
    #[error("{0}")]
    Unavailable(String),
    /// The node's disk has too little free space. The application is not at fault.
    #[error("{0}")]
    NoSpace(String),
    /// Files could not be prepared.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Runs instances on this node.
#[async_trait]
pub trait Runtime: Send + Sync + 'static {
    /// Starts an instance. If it is already running, returns its current state.
    ///
    /// # Errors
    /// Returns the reason why the instance did not start.
    async fn start(&self, job: &InstanceJob) -> Result<RunInfo, StartError>;

    /// Lists this cluster's instances on this node, including exited ones.
    ///
    /// # Errors
    /// Fails if the list cannot be read.
    async fn list(&self) -> io::Result<Vec<ListedInstance>>;

    /// Prepares an artifact in advance, so that instances start from it without delay. `path` is the stored
    /// artifact; for `mtime` see [`InstanceJob::mtime`].
    ///
    /// # Errors
    /// Fails if the artifact cannot be prepared now. Starting an instance retries the preparation and reports
    /// the error.
    async fn prepare(
        &self,
        artifact: &Artifact,
        path: &Path,
        mtime: Option<SystemTime>,
    ) -> Result<(), StartError> {
        let _ = (artifact, path, mtime);
        Ok(())
    }

    /// Waits until an instance stops running. The instance must have been started or listed by this runtime.
    /// [`Runtime::wait`] may return the exit status slightly later.
    async fn wait_stopped(&self, instance: InstanceId) {
        self.wait(instance).await;
    }

    /// Waits until an instance exits, and returns its exit status. The instance must have been started or
    /// listed by this runtime.
    async fn wait(&self, instance: InstanceId) -> Exit;

    /// Waits until the set of instances may have changed. Call [`Runtime::list`] to find out what changed.
    async fn changed(&self);

    fn kind(&self) -> RuntimeKind;

    /// Returns a user-facing reason if the runtime cannot currently start instances, or `None` if it is
    /// healthy.
    async fn problem(&self) -> Option<String>;

    /// Whether a backup has kept an environment's instances from responding at any time since `since`.
    fn was_paused_since(&self, _environment: EnvironmentId, _since: Instant) -> bool {
        false
    }

    /// Runs a health check command in an instance's environment and with its variables, for at most
    /// `timeout`.
    ///
    /// # Errors
    /// Returns a user-facing message unless the command exits with code 0.
    async fn check(&self, instance: InstanceId, command: &str, timeout: Duration) -> Result<(), String>;

    /// Runs a user's command until it exits or the client disconnects.
    ///
    /// # Errors
    /// Returns a user-facing message if the command cannot be started.
    async fn exec(&self, target: ExecTarget<'_>, exec: Exec) -> Result<(), String>;

    /// Returns the TCP addresses that an instance listens on. Best effort: some addresses may be missing.
    async fn listen_addresses(&self, instance: InstanceId) -> BTreeSet<SocketAddr>;

    /// Lists the regular files that may be assets in a directory of a running instance, or in the whole
    /// instance. A relative path starts at the working directory, and a missing directory counts as empty.
    /// Skips volumes and does not follow links.
    ///
    /// # Errors
    /// Fails if the files cannot be listed now.
    async fn assets(&self, _instance: InstanceId, _directory: Option<&str>) -> io::Result<Vec<Asset>> {
        Ok(Vec::new())
    }

    /// Returns the cumulative resource usage of instances. Omits instances that cannot be measured now.
    async fn usage(&self, _instances: &[InstanceId]) -> BTreeMap<InstanceId, Usage> {
        BTreeMap::new()
    }

    /// Returns whether the run of the instance that `incarnation` identifies is still alive. Returns `true`
    /// if that cannot be determined now.
    async fn has_incarnation(&self, instance: InstanceId, incarnation: &str) -> bool;

    /// Signals an instance to stop, kills it after `grace`, and waits for it to exit. The stop request is
    /// recorded first, so calling this again resumes an interrupted stop.
    ///
    /// # Errors
    /// Fails if the instance may still be running.
    async fn stop(&self, instance: InstanceId, grace: Duration) -> io::Result<()>;

    /// Removes all files and resources of an instance that is not running. Succeeds if there are none.
    ///
    /// # Errors
    /// Fails if the instance is running or something cannot be removed.
    async fn remove(&self, instance: InstanceId) -> io::Result<()>;

    /// Completes when [`Runtime::remove`] starts to copy data out of an exited instance's container. The copy
    /// can take minutes. Never completes if no copy starts.
    async fn wait_keeping_data(&self, _: InstanceId) {
        std::future::pending().await
    }

    /// Removes the data derived from an unused artifact.
    ///
    /// # Errors
    /// Fails if the data cannot be removed.
    async fn discard(&self, digest: &str) -> io::Result<()>;

    /// Removes old logs, unused networks, and the volumes of deleted previews. `state` must be up to date.
    ///
    /// # Errors
    /// Fails if one of these cannot be removed now.
    async fn remove_leftovers(&self, _state: &ClusterState) -> io::Result<()> {
        Ok(())
    }

    /// Streams an instance's log, and follows new lines as `until` specifies. The stream is empty if the instance is
    /// not on this node.
    fn logs_from(
        &self,
        instance: InstanceId,
        start: Start,
        until: Until,
    ) -> BoxStream<'static, io::Result<LogLine>>;

    /// Like [`Runtime::logs_from`], beginning with the last `tail` lines.
    fn logs(
        &self,
        instance: InstanceId,
        tail: usize,
        until: Until,
    ) -> BoxStream<'static, io::Result<LogLine>> {
        self.logs_from(instance, Start::Tail(tail), until)
    }
}

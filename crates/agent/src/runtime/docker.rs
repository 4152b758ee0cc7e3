//! Runs instances as containers in a local container engine.
//!
//! Each instance is one container with a unique name and labels. Other containers are never touched. A
//! container outlives the server and, with live-restore, also the engine. A container is never started twice:
//! if it is restarted, stopped or removed externally, the instance counts as exited, but not as crashed.
//! Images come from an [`ImageSource`].

mod container;
mod defaults;
mod engine;
mod instances;
mod network;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};
use std::{fs, io};

use async_trait::async_trait;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use temps_core::containers::is_privileged_capability;
use temps_core::history::Usage;
use temps_core::model::{
    Artifact, ClusterState, ContainerOptions, EnvironmentId, Exit, InstanceId, NodeId, RuntimeKind,
};
use temps_ledger::Ledger;

use self::container::secrets::SecretFiles;
use self::container::{
    Container, DIGEST_LABEL, ResourceOwner, State, assets, container_log, file_limits, usage,
};
use self::engine::watch::EventWatcher;
use self::engine::{PING_TIMEOUT, QUICK_TIMEOUT};
use self::instances::liveness::LivenessTracker;
use self::instances::oom::OomKills;
use self::instances::state_dir::{InstanceRecord, StateDir};
use self::instances::{check, exec, exit, start, stop};
use self::network::network_sweep;
use self::volumes::{Volumes, unsaved};
use super::exec::{Exec, ExecTarget};
use super::{Asset, InstanceJob, ListedInstance, RunInfo, Runtime, StartError};
use crate::files;
use crate::host::sockets;
use crate::host::usage::machine_oom_kills;
use crate::logs::{self, LogLine, RetainedLogs, Start, Until};

pub(crate) use self::container::build_limiter::BuildLimiter;
pub use self::engine::advice::Advice;
pub use self::engine::limitation::Limitation;
pub use self::engine::{Engine, EngineError};
pub use self::network::holders::HostNameConfig;
pub use self::network::{AddressRange, NetworkOptions};
pub use self::volumes::unsaved::KeptRecords;
pub use self::volumes::{Pause, Tool, ToolOptions, ToolOutput, VolumeList, VolumeUsers};

/// Keeps debug logging compiled out: below info level, bollard logs entire requests, including the values of
/// environment variables.
const _: () = assert!(log::STATIC_MAX_LEVEL as usize <= log::LevelFilter::Info as usize);

/// Interval at which a running instance is polled if no engine event arrives.
const POLL_INTERVAL: Duration = Duration::from_secs(3);

/// Loads the images of stored artifacts into the engine.
#[async_trait]
pub trait ImageSource: Send + Sync + 'static {
    /// Ensures that the engine has the image of a stored artifact, and returns the engine's reference to it.
    ///
    /// # Errors
    /// Fails if the image cannot be loaded.
    async fn ensure(&self, artifact: &Artifact) -> Result<String, StartError>;

    /// Ensures that the engine has an image called `tag` that has no files.
    ///
    /// # Errors
    /// Fails if the image cannot be loaded.
    async fn ensure_empty(&self, tag: &str) -> Result<(), EngineError>;

    /// Flushes the engine's writes to disk, and waits for the flush to finish.
    async fn sync(&self);

    /// Removes the image loaded from the artifact with this digest. Succeeds if there is none.
    ///
    /// # Errors
    /// Fails if the image cannot be removed.
    async fn discard(&self, digest: &str) -> io::Result<()>;
}

#[derive(Clone)]
pub struct DockerOptions {
    /// The container engine, which may currently be unavailable.
    pub engine: Arc<Engine>,
    /// Cluster ID: 12 hexadecimal digits.
    pub cluster: String,
    pub node: NodeId,
    /// The data directory of this node's agent.
    pub data_dir: PathBuf,
    pub images: Arc<dyn ImageSource>,
    /// Dangerous Linux capabilities that applications are allowed to use on this node. Each of them would let
    /// an application take over the machine.
    pub capabilities: BTreeSet<String>,
    /// Configuration of the helper containers that provide the host names by which instances reach each
    /// other. `None` disables those host names.
    pub host_name_config: Option<HostNameConfig>,
    pub networks: NetworkOptions,
    /// Provides the nodes' addresses and the environments' instance counts, for choosing the subnet and MTU
    /// of a new network.
    pub ledger: Option<Arc<dyn Ledger>>,
}

/// Runs instances as containers in a local container engine.
pub struct DockerRuntime {
    engine: Arc<Engine>,
    owner: ResourceOwner,
    state_root: PathBuf,
    retained_logs: RetainedLogs,
    images: Arc<dyn ImageSource>,
    capabilities: BTreeSet<String>,
    host_name_config: Option<HostNameConfig>,
    network_options: NetworkOptions,
    /// The engine's error message, if it refused the most recent attempt to create a network with IPv6.
    ipv6_refusal: parking_lot::Mutex<Option<String>>,
    ledger: Option<Arc<dyn Ledger>>,
    file_limits: file_limits::DefaultFileLimits,
    /// Directory that contains the server's socket. It is mounted into the containers of managed databases.
    database_socket_dir: PathBuf,
    watch: EventWatcher,
    liveness: LivenessTracker,
    oom_kills: OomKills,
    /// Value of the change counter when [`Runtime::changed`] last returned.
    last_change_count: AtomicU64,
    /// Read-locked while starting a container in a network, write-locked while removing a network.
    network_use_lock: tokio::sync::RwLock<()>,
    /// Serializes network creation.
    network_create_lock: tokio::sync::Mutex<()>,
    /// Serializes recording of exit statuses.
    exit_lock: tokio::sync::Mutex<()>,
    /// Identifies this server process, to distinguish its one-off command containers from those that earlier
    /// server processes left behind.
    run_id: String,
    /// Number of one-off command containers that this server process has created.
    command_count: AtomicU64,
    secrets: SecretFiles,
    volumes: Volumes,
    kept: KeptRecords,
    unsaved: unsaved::Progress,
}

impl DockerRuntime {
    /// Deletes all of this cluster's volumes from the engine. Used to clean up a trial cluster.
    ///
    /// # Errors
    /// Fails if the engine is unavailable or a volume is in use.
    pub async fn delete_volumes(&self) -> Result<(), EngineError> {
        for record in self.kept.list().unwrap_or_default() {
            self.delete_volume(&record.engine_name).await?;
        }
        self.volumes.delete_all().await
    }

    /// Returns the names of an environment's volumes in this engine.
    ///
    /// # Errors
    /// Fails if the engine is unavailable.
    pub async fn volumes_of(&self, environment: EnvironmentId) -> Result<Vec<String>, EngineError> {
        self.volumes.names_for(environment).await
    }

    /// Opens or creates the state directory, and watches engine events until the runtime is dropped. Must be
    /// called within a tokio runtime.
    ///
    /// # Errors
    /// Fails if the data directory cannot be used.
    pub fn open(options: DockerOptions) -> io::Result<Self> {
        let state_root = options.data_dir.join("containers");
        files::create_private_dir(&state_root)?;
        let owner = ResourceOwner { cluster: options.cluster, node: options.node };
        let run_id = format!("{}-{}", std::process::id(), crate::host::proc::uptime());
        let secrets = SecretFiles::new(&owner.cluster, owner.node);
        secrets.remove_stale_command_secrets(&run_id);
        Ok(Self {
            watch: EventWatcher::start(Arc::clone(&options.engine), owner.clone()),
            volumes: Volumes::open(Arc::clone(&options.engine), owner.clone(), &options.data_dir)?,
            kept: KeptRecords::open(options.data_dir.join("kept-volumes"))?,
            unsaved: unsaved::Progress::default(),
            liveness: LivenessTracker::default(),
            oom_kills: OomKills::new(machine_oom_kills()),
            engine: options.engine,
            owner,
            state_root: fs::canonicalize(state_root)?,
            retained_logs: RetainedLogs::open(options.data_dir.join("logs"))?,
            images: options.images,
            capabilities: options.capabilities,
            host_name_config: options.host_name_config,
            network_options: options.networks,
            ipv6_refusal: parking_lot::Mutex::default(),
            ledger: options.ledger,
            file_limits: file_limits::DefaultFileLimits::default(),
            database_socket_dir: fs::canonicalize(&options.data_dir)?.join(temps_core::databases::SOCKET_DIR),
            last_change_count: AtomicU64::new(0),
            network_use_lock: tokio::sync::RwLock::default(),
            network_create_lock: tokio::sync::Mutex::default(),
            exit_lock: tokio::sync::Mutex::default(),
            run_id,
            command_count: AtomicU64::new(0),
            secrets,
        })
    }

    /// Rejects Linux capabilities that are equivalent to root on this machine, unless the node's
    /// configuration allows them.
    fn check_capabilities(&self, options: &ContainerOptions) -> Result<(), String> {
        let forbidden_capability = options
            .cap_add
            .iter()
            .find(|name| is_privileged_capability(name) && !self.capabilities.contains(*name));
        match forbidden_capability {
            None => Ok(()),
            Some(name) => Err(format!(
                "the capability {name} would let the application take over this node; to allow it, the machine's administrator must set `capabilities = [\"{name}\"]` under [docker] in server.toml"
            )),
        }
    }

    fn state_dir(&self, instance: InstanceId) -> StateDir {
        StateDir::new(&self.state_root, instance)
    }

    /// Records which run of the container this is (its incarnation), unless already recorded. Returns the
    /// running instance.
    fn record_running(&self, state_dir: &StateDir, container: &Container) -> io::Result<RunInfo> {
        let incarnation = container.incarnation();
        let record = match state_dir.record()? {
            Some(record) if record.incarnation.is_some() => record,
            existing_record => {
                let record = existing_record.unwrap_or_else(|| InstanceRecord {
                    digest: container.label(DIGEST_LABEL).to_owned(),
                    stop_grace: container.stop_grace(),
                    ..InstanceRecord::default()
                });
                let record = record.with_incarnation(incarnation.clone());
                state_dir.write(&record)?;
                record
            }
        };
        self.liveness.track(container);
        Ok(RunInfo { incarnation, endpoint: container.endpoint(), uptime: record.age() })
    }

    async fn inspect(&self, instance: InstanceId) -> Result<Option<Container>, EngineError> {
        let name = self.owner.container_name(instance);
        let container = Container::find(&self.engine, &self.owner, &name, QUICK_TIMEOUT).await?;
        Ok(container.filter(|c| c.instance == Some(instance)))
    }

    /// Waits until an instance is no longer running.
    async fn wait_until_stopped(&self, instance: InstanceId) -> StopOutcome {
        let state_dir = self.state_dir(instance);
        loop {
            let mut events = self.watch.events();
            if let Ok(Some(exit)) = state_dir.exit() {
                return StopOutcome::Classified(exit);
            }
            let record = state_dir.record().ok().flatten();
            let container_id = record.as_ref().and_then(InstanceRecord::container_id);
            match self.inspect(instance).await {
                Ok(Some(c)) if c.state == State::Running && is_recorded_incarnation(record.as_ref(), &c) => {}
                Ok(Some(c)) if c.state == State::Unstarted && container_id.is_none() => {
                    let error = Some("the instance was never started".to_owned());
                    return StopOutcome::Classified(Exit { error, ..Exit::default() });
                }
                Ok(container) => return StopOutcome::Unclassified(container),
                Err(error) => {
                    tracing::debug!(%instance, %error, "failed to inspect container");
                    if container_id.is_some_and(|id| self.watch.has_died(id)) {
                        return StopOutcome::Unclassified(None);
                    }
                }
            }
            let incarnation = record.as_ref().and_then(|r| r.incarnation.as_deref()).unwrap_or_default();
            while !events.wait(container_id, POLL_INTERVAL).await
                && self.liveness.is_running(instance, incarnation)
            {
                self.oom_kills.observe(machine_oom_kills(), jiff::Timestamp::now());
            }
        }
    }
}

enum StopOutcome {
    /// The exit status is known.
    Classified(Exit),
    /// The cause of the exit is not determined yet. Contains the container if it could be inspected.
    Unclassified(Option<Container>),
}

/// Returns whether the container's current run (its incarnation) is the one in `record`. Also returns `true`
/// if no run is recorded yet.
fn is_recorded_incarnation(record: Option<&InstanceRecord>, container: &Container) -> bool {
    record.is_none_or(|r| r.matches_incarnation(&container.incarnation()))
}

#[async_trait]
impl Runtime for DockerRuntime {
    async fn start(&self, job: &InstanceJob) -> Result<RunInfo, StartError> {
        start::start(self, job).await
    }

    async fn list(&self) -> io::Result<Vec<ListedInstance>> {
        self.list_instances().await
    }

    async fn prepare(&self, artifact: &Artifact, _: &Path, _: Option<SystemTime>) -> Result<(), StartError> {
        if artifact.runtime() == RuntimeKind::Docker {
            self.images.ensure(artifact).await?;
        }
        Ok(())
    }

    async fn wait_stopped(&self, instance: InstanceId) {
        self.wait_until_stopped(instance).await;
    }

    async fn wait(&self, instance: InstanceId) -> Exit {
        match self.wait_until_stopped(instance).await {
            StopOutcome::Classified(exit) => exit,
            StopOutcome::Unclassified(container) => exit::classify_exit(self, instance, container).await,
        }
    }

    async fn changed(&self) {
        let mut changes = self.watch.changes();
        let last_change_count = self.last_change_count.load(Ordering::Acquire);
        // The sender lives as long as `self`.
        if let Ok(count) = changes.wait_for(|count| *count > last_change_count).await {
            self.last_change_count.store(*count, Ordering::Release);
        }
    }

    fn kind(&self) -> RuntimeKind {
        RuntimeKind::Docker
    }

    async fn problem(&self) -> Option<String> {
        self.engine.ping().await.err().map(|error| error.to_string())
    }

    fn was_paused_since(&self, environment: EnvironmentId, since: Instant) -> bool {
        self.volumes.pauses.was_paused_since(environment, since)
    }

    async fn check(&self, instance: InstanceId, command: &str, timeout: Duration) -> Result<(), String> {
        check::check(self, instance, command, timeout).await
    }

    async fn exec(&self, target: ExecTarget<'_>, exec: Exec) -> Result<(), String> {
        match target {
            ExecTarget::Instance(instance) => exec::run_in_instance(self, instance, exec).await,
            ExecTarget::OneOff(job) => exec::run_one_off(self, job, exec).await,
        }
    }

    async fn listen_addresses(&self, instance: InstanceId) -> BTreeSet<SocketAddr> {
        let Ok(Some(container)) = self.inspect(instance).await else { return BTreeSet::new() };
        let Some((pid, address)) = container.pid_and_address() else { return BTreeSet::new() };
        tokio::task::spawn_blocking(move || sockets::namespace_listeners(pid, address))
            .await
            .unwrap_or_default()
    }

    async fn assets(&self, instance: InstanceId, directory: Option<&str>) -> io::Result<Vec<Asset>> {
        assets::list(&self.engine, &self.owner.container_name(instance), directory).await
    }

    async fn usage(&self, instances: &[InstanceId]) -> BTreeMap<InstanceId, Usage> {
        let queries = instances.iter().map(|id| async {
            Some((*id, usage::fetch(&self.engine, &self.owner.container_name(*id)).await?))
        });
        futures_util::future::join_all(queries).await.into_iter().flatten().collect()
    }

    async fn has_incarnation(&self, instance: InstanceId, incarnation: &str) -> bool {
        if self.liveness.is_running(instance, incarnation) {
            return true;
        }
        let name = self.owner.container_name(instance);
        match Container::find(&self.engine, &self.owner, &name, PING_TIMEOUT).await {
            Ok(Some(container)) => {
                container.instance == Some(instance)
                    && container.state == State::Running
                    && container.incarnation() == incarnation
            }
            Ok(None) => false,
            Err(_) => true,
        }
    }

    async fn stop(&self, instance: InstanceId, grace: Duration) -> io::Result<()> {
        stop::stop(self, instance, grace).await
    }

    async fn remove(&self, instance: InstanceId) -> io::Result<()> {
        self.liveness.forget(instance);
        stop::remove(self, instance).await
    }

    async fn wait_keeping_data(&self, instance: InstanceId) {
        self.unsaved.wait_until_being_kept(instance).await;
    }

    async fn discard(&self, digest: &str) -> io::Result<()> {
        self.images.discard(digest).await
    }

    async fn remove_leftovers(&self, state: &ClusterState) -> io::Result<()> {
        let volumes_result = self.volumes.clean_up(state).await;
        let networks_result = network_sweep::sweep(self, state).await;
        self.retained_logs.evict()?;
        Ok(networks_result.and(volumes_result)?)
    }

    fn logs_from(
        &self,
        instance: InstanceId,
        start: Start,
        until: Until,
    ) -> BoxStream<'static, io::Result<LogLine>> {
        let retained_path = self.retained_logs.log_dir(instance);
        if retained_path.exists() {
            return logs::lines_with_fallback(retained_path, None, start, Until::Now).boxed();
        }
        container_log::lines(Arc::clone(&self.engine), self.owner.clone(), instance, start, until)
    }
}

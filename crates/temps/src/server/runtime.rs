//! Selects the runtime (Docker or local processes) on a node's first start and persists the choice.
//!
//! The saved choice overrides detection, so a node does not switch runtimes just because Docker starts late.
//! If the configuration requires a different runtime, the old runtime's instances are stopped first, because
//! nothing would manage them afterwards. A node does not begin to use an unsupported engine, but a node that
//! already uses one keeps starting.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use anyhow::{Context, Result, bail};
use temps_agent::build::Build;
use temps_agent::builder::{ClusterKeys, DockerBuilder};
use temps_agent::images::ImageManager;
use temps_agent::runtime::docker::{
    DockerOptions, DockerRuntime, Engine, EngineError, HostNameConfig, Limitation,
};
use temps_agent::runtime::process::{ProcessOptions, ProcessRuntime};
use temps_agent::runtime::{RunState, Runtime};
use temps_agent::store::Store;
use temps_api::backends;
use temps_core::model::{NodeId, RuntimeKind};
use temps_edge::EdgeConfig;
use temps_identity::NodeIdentity;
use temps_identity::seal::Seal;
use temps_ledger::Ledger;
use temps_volumes::VolumeEngine;
use tracing::{info, warn};

use super::adapters::containers::{BuildLogAdapter, EngineAdvice, EngineVolumes, ImageAdapter};
use super::{files, supervisor_command};
use crate::config::{self, Config, RuntimeChoice};

/// Interval between attempts to check an engine that is not responding.
const ENGINE_RETRY_DELAY: Duration = Duration::from_secs(5);

/// The node's runtime and the services that depend on it.
pub(super) struct RuntimeComponents {
    pub(super) runtime: Arc<dyn Runtime>,
    pub(super) builder: Option<Arc<dyn Build>>,
    pub(super) images: Arc<dyn backends::Images>,
    pub(super) volumes: Arc<dyn backends::Volumes>,
    pub(super) engine_check: Option<Arc<dyn backends::EngineCheck>>,
    pub(super) volume_engine: Option<VolumeEngine>,
    pub(super) build_logs: Arc<dyn backends::BuildLogs>,
    /// Directories that deployments write to; their free disk space is monitored.
    pub(super) disk_paths: Vec<PathBuf>,
}

pub(crate) struct SelectedRuntime {
    pub(super) kind: RuntimeKind,
    /// The runtime that the node used before this start, if any.
    previous_kind: Option<RuntimeKind>,
    pub(super) engine: Arc<Engine>,
}

/// Selects the runtime. Called before joining a cluster, so that only a node with a usable runtime joins.
pub(super) async fn select(config: &Config) -> Result<SelectedRuntime> {
    let previous_kind = saved_kind(&kind_file(config), &config.data_dir)?;
    let engine = Arc::new(Engine::new(config.docker_socket.clone()));
    let mut kind = resolve_kind(config, previous_kind, &engine).await?;
    if kind == RuntimeKind::Docker
        && previous_kind != Some(kind)
        && let Ok(Some(limitation)) = Limitation::detect(&engine).await
        && limitation.is_unsupported()
    {
        kind = refuse_engine(config, limitation)?;
    }
    Ok(SelectedRuntime { kind, previous_kind, engine })
}

/// Opens the selected runtime. If the runtime has changed, first removes all instances of the previous
/// runtime.
pub(super) async fn open(
    config: &Config,
    identity: &NodeIdentity,
    selection: &SelectedRuntime,
    store: Arc<Store>,
    ledger: Arc<dyn Ledger>,
) -> Result<RuntimeComponents> {
    let kind = selection.kind;
    let (engine, cluster) = (Arc::clone(&selection.engine), cluster_id(identity)?);
    let factory =
        RuntimeFactory { config, engine, cluster, node: identity.node, store, ledger: Some(ledger) };
    if let Some(previous_kind) = selection.previous_kind.filter(|previous_kind| *previous_kind != kind) {
        factory.remove_instances(previous_kind).await.with_context(|| {
            format!(
                "this node cannot change its runtime from \"{}\" to \"{}\" because its instances could not be stopped; fix the cause, or go back to `runtime = \"{}\"`",
                previous_kind.as_str(),
                kind.as_str(),
                previous_kind.as_str(),
            )
        })?;
    }
    if selection.previous_kind != Some(kind) {
        files::replace(&kind_file(config), kind.as_str().as_bytes())?;
    }
    match (selection.previous_kind, kind) {
        (None, RuntimeKind::Docker) => info!(
            socket = %config.docker_socket.display(),
            "running applications as Docker containers; to use local processes on a new node, set `runtime = \"process\"`"
        ),
        _ => info!(runtime = kind.as_str(), "selected runtime"),
    }
    if kind == RuntimeKind::Docker {
        tokio::spawn(warn_about_limitation(Arc::clone(&selection.engine)));
    }
    factory.build_components(kind, Seal::from_identity(identity)).await
}

/// Stops and removes all instances, for a node that is leaving its cluster.
pub(super) async fn remove_all_instances(
    config: &Config,
    identity: &NodeIdentity,
    selection: &SelectedRuntime,
) -> Result<()> {
    RuntimeFactory::for_cleanup(config, identity, selection)?.remove_instances(selection.kind).await
}

/// Removes the containers that a stopped node left in the container engine. If `is_temporary`, also removes
/// the node's images and all of the cluster's volumes.
pub(crate) async fn clean_up(path: &Path, is_temporary: bool) -> Result<()> {
    let config = config::resolve(config::read(Some(path))?)?;
    let identity = NodeIdentity::load(&super::identity_dir(&config.data_dir))?;
    let selection = select(&config).await?;
    let factory = RuntimeFactory::for_cleanup(&config, &identity, &selection)?;
    factory.remove_instances(selection.kind).await?;
    if selection.kind == RuntimeKind::Docker && is_temporary {
        let images = factory.images()?;
        images.prune_images(&BTreeSet::new()).await?;
        factory.docker_runtime(&images)?.delete_volumes().await?;
    }
    Ok(())
}

fn kind_file(config: &Config) -> PathBuf {
    config.data_dir.join("runtime")
}

/// Returns the runtime kind that the node used before this start. A data directory that predates Docker
/// support implies the process runtime.
fn saved_kind(file: &Path, data_dir: &Path) -> Result<Option<RuntimeKind>> {
    match fs::read_to_string(file) {
        Ok(text) => {
            match [RuntimeKind::Docker, RuntimeKind::Process].into_iter().find(|k| k.as_str() == text.trim())
            {
                Some(kind) => Ok(Some(kind)),
                None => bail!(
                    "{} contains {text:?} instead of `docker` or `process`; replace the contents with the runtime that this node last used",
                    file.display()
                ),
            }
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Ok(data_dir.join("instances").exists().then_some(RuntimeKind::Process))
        }
        Err(error) => Err(error).with_context(|| format!("cannot read {}", file.display())),
    }
}

async fn resolve_kind(
    config: &Config,
    previous_kind: Option<RuntimeKind>,
    engine: &Engine,
) -> Result<RuntimeKind> {
    let socket = config.docker_socket.display();
    match (config.runtime, previous_kind) {
        (RuntimeChoice::Process, _) => Ok(RuntimeKind::Process),
        (RuntimeChoice::Docker, _) if !config.docker_socket.exists() => bail!(
            "`runtime = \"docker\"` needs a Docker engine, but there is no socket {socket}; install and start Docker. If Docker uses another path, set `socket` under [docker]. To run without Docker, set `runtime = \"process\"`"
        ),
        (RuntimeChoice::Docker, _) => {
            if let Err(error) = engine.ping().await {
                warn!(%error, "Docker is not responding yet; instances will start once Docker responds");
            }
            Ok(RuntimeKind::Docker)
        }
        (RuntimeChoice::Auto, Some(kind)) => {
            match (kind, config.docker_socket.exists() && engine.ping().await.is_ok()) {
                (RuntimeKind::Docker, false) => {
                    warn!(%socket, "Docker is not responding yet; instances will start once Docker responds");
                }
                (RuntimeKind::Process, true) => info!(
                    %socket,
                    "Docker is available, but this node has used local processes since its first start; set `runtime = \"docker\"` to switch"
                ),
                (RuntimeKind::Docker, true) | (RuntimeKind::Process, false) => {}
            }
            Ok(kind)
        }
        (RuntimeChoice::Auto, None) => {
            if !config.docker_socket.exists() {
                return Ok(RuntimeKind::Process);
            }
            match engine.ping().await {
                Ok(()) => Ok(RuntimeKind::Docker),
                Err(error) => {
                    warn!(%error, "Docker is not responding, so this node will use local processes from now on; set `runtime = \"docker\"` to switch");
                    Ok(RuntimeKind::Process)
                }
            }
        }
    }
}

/// Returns the runtime to use instead of an unsupported engine, or fails if the configuration requires Docker.
fn refuse_engine(config: &Config, limitation: Limitation) -> Result<RuntimeKind> {
    let socket = config.docker_socket.display();
    if matches!(config.runtime, RuntimeChoice::Docker) {
        bail!(
            "`runtime = \"docker\"` cannot use {socket}: {limitation}. To run without containers, set `runtime = \"process\"`"
        );
    }
    warn!(%socket, "{limitation}. This node will use local processes until you do that and set `runtime = \"docker\"`");
    Ok(RuntimeKind::Process)
}

/// Waits until the engine responds, and logs its limitation if it has one.
async fn warn_about_limitation(engine: Arc<Engine>) {
    loop {
        match Limitation::detect(&engine).await {
            Err(EngineError::Unavailable { .. }) => tokio::time::sleep(ENGINE_RETRY_DELAY).await,
            Ok(Some(limitation)) => {
                warn!(socket = %engine.socket().display(), "{limitation}");
                return;
            }
            Ok(None) | Err(_) => return,
        }
    }
}

/// Returns the 12 hex digits that distinguish this cluster's containers from those of other clusters.
pub(super) fn cluster_id(identity: &NodeIdentity) -> Result<String> {
    let fingerprint = identity.ca_fingerprint()?;
    Ok(hex::encode(&fingerprint.0[..6]))
}

struct RuntimeFactory<'a> {
    config: &'a Config,
    engine: Arc<Engine>,
    cluster: String,
    node: NodeId,
    store: Arc<Store>,
    ledger: Option<Arc<dyn Ledger>>,
}

impl<'a> RuntimeFactory<'a> {
    /// Creates a factory for a node that has stopped, and so has neither an open store nor a ledger.
    fn for_cleanup(config: &'a Config, identity: &NodeIdentity, selection: &SelectedRuntime) -> Result<Self> {
        let store = Arc::new(Store::open(EdgeConfig::artifacts_dir(&config.data_dir))?);
        let engine = Arc::clone(&selection.engine);
        Ok(Self { config, engine, cluster: cluster_id(identity)?, node: identity.node, store, ledger: None })
    }

    async fn build_components(&self, kind: RuntimeKind, seal: Seal) -> Result<RuntimeComponents> {
        let data_dir = self.config.data_dir.clone();
        match kind {
            RuntimeKind::Process => Ok(RuntimeComponents {
                runtime: Arc::new(self.process_runtime()?),
                builder: None,
                images: Arc::new(ImageAdapter(None)),
                volumes: Arc::new(EngineVolumes(None)),
                engine_check: None,
                volume_engine: None,
                build_logs: Arc::new(BuildLogAdapter(None)),
                disk_paths: vec![data_dir],
            }),
            RuntimeKind::Docker => {
                let images = self.images()?;
                let builder = DockerBuilder::new(
                    Arc::clone(&self.engine),
                    Arc::clone(&images),
                    Arc::clone(&self.store),
                    data_dir.join("builds"),
                    &self.cluster,
                    self.node,
                    ClusterKeys::new(move |purpose| seal.derive(purpose)),
                )?;
                let build_logs = Arc::new(BuildLogAdapter(Some(builder.logs())));
                let disk_paths = std::iter::once(data_dir).chain(images.storage_dirs().await).collect();
                let runtime = Arc::new(self.docker_runtime(&images)?);
                let builder = builder.with_limits(self.config.limits_builds.then(|| Arc::clone(&runtime)));
                Ok(RuntimeComponents {
                    volumes: Arc::new(EngineVolumes(Some(Arc::clone(&runtime)))),
                    engine_check: Some(Arc::new(EngineAdvice(Arc::clone(&runtime)))),
                    volume_engine: Some(VolumeEngine {
                        runtime: Arc::clone(&runtime),
                        images: Arc::clone(&images),
                        restic_image: self.config.restic_image.clone(),
                    }),
                    runtime,
                    builder: Some(Arc::new(builder)),
                    images: Arc::new(ImageAdapter(Some(images))),
                    build_logs,
                    disk_paths,
                })
            }
        }
    }

    fn process_runtime(&self) -> Result<ProcessRuntime> {
        Ok(ProcessRuntime::new(ProcessOptions {
            data_dir: self.config.data_dir.clone(),
            ports: self.config.instance_ports.clone(),
            supervisor: supervisor_command()?,
        })?)
    }

    fn images(&self) -> Result<Arc<ImageManager>> {
        let engine = Arc::clone(&self.engine);
        let store = Arc::clone(&self.store);
        let images = ImageManager::open(engine, store, &self.config.data_dir, &self.cluster, self.node)?;
        Ok(Arc::new(images.with_ledger(self.ledger.clone())))
    }

    fn docker_runtime(&self, images: &Arc<ImageManager>) -> Result<DockerRuntime> {
        Ok(DockerRuntime::open(DockerOptions {
            engine: Arc::clone(&self.engine),
            cluster: self.cluster.clone(),
            node: self.node,
            data_dir: self.config.data_dir.clone(),
            images: Arc::clone(images) as _,
            capabilities: self.config.allowed_capabilities.clone(),
            networks: self.config.networks,
            ledger: self.ledger.clone(),
            host_name_config: Some(HostNameConfig::new(EdgeConfig::names_dir(&self.config.data_dir))?),
        })?)
    }

    /// Stops and removes all instances of the `kind` runtime.
    async fn remove_instances(&self, kind: RuntimeKind) -> Result<()> {
        let runtime: Arc<dyn Runtime> = match kind {
            RuntimeKind::Process => Arc::new(self.process_runtime()?),
            RuntimeKind::Docker => Arc::new(self.docker_runtime(&self.images()?)?),
        };
        let instances = runtime.list().await?;
        if !instances.is_empty() {
            warn!(runtime = kind.as_str(), instances = instances.len(), "stopping all instances");
        }
        let removals = instances.into_iter().map(|entry| {
            let runtime = Arc::clone(&runtime);
            async move {
                if matches!(entry.state, RunState::Running(_)) {
                    runtime.stop(entry.instance, entry.stop_grace).await?;
                }
                runtime.remove(entry.instance).await
            }
        });
        futures_util::future::try_join_all(removals).await?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use temps_agent::runtime::docker::Engine;
    use temps_core::model::{NodeId, RuntimeKind};
    use temps_identity::NodeIdentity;

    use super::{cluster_id, resolve_kind, saved_kind, select};
    use crate::config::{Config, RawConfig, resolve};

    fn config(text: &str) -> Config {
        let raw: RawConfig = toml::from_str(&format!("name = 'a'\nadvertise = 'x:1'\n{text}")).unwrap();
        resolve(raw).unwrap()
    }

    async fn select_with(text: &str, previous_kind: Option<RuntimeKind>) -> Result<RuntimeKind, String> {
        let config = config(text);
        let engine = Engine::new(config.docker_socket.clone());
        resolve_kind(&config, previous_kind, &engine).await.map_err(|e| e.to_string())
    }

    #[tokio::test]
    async fn uses_processes_without_engine_unless_previously_docker() {
        let missing_engine_config = "[docker]\nsocket = '/nonexistent/docker.sock'";
        assert_eq!(select_with(missing_engine_config, None).await, Ok(RuntimeKind::Process));
        assert_eq!(
            select_with(missing_engine_config, Some(RuntimeKind::Docker)).await,
            Ok(RuntimeKind::Docker)
        );
        assert_eq!(
            select_with(missing_engine_config, Some(RuntimeKind::Process)).await,
            Ok(RuntimeKind::Process)
        );
        let docker_config = format!("runtime = 'docker'\n{missing_engine_config}");
        let error = select_with(&docker_config, Some(RuntimeKind::Docker)).await.unwrap_err();
        assert!(error.contains("there is no socket /nonexistent/docker.sock"), "{error}");
        assert!(error.contains("install and start Docker"), "{error}");
    }

    #[tokio::test(start_paused = true)]
    async fn waits_for_hung_engine_only_if_docker_is_required() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("docker.sock");
        // Accepts connections but never responds, like a hung engine.
        let _listener = std::os::unix::net::UnixListener::bind(&socket).unwrap();
        let hung_engine_config = format!("[docker]\nsocket = {:?}", socket.display().to_string());
        assert_eq!(select_with(&hung_engine_config, None).await, Ok(RuntimeKind::Process));
        assert_eq!(
            select_with(&hung_engine_config, Some(RuntimeKind::Docker)).await,
            Ok(RuntimeKind::Docker)
        );
        assert_eq!(
            select_with(&format!("runtime = 'docker'\n{hung_engine_config}"), None).await,
            Ok(RuntimeKind::Docker)
        );
        let process_config = format!("runtime = 'process'\n{hung_engine_config}");
        assert_eq!(select_with(&process_config, Some(RuntimeKind::Docker)).await, Ok(RuntimeKind::Process));
    }

    #[tokio::test]
    #[ignore = "started by tests/engines/run"]
    async fn only_nodes_that_already_run_on_podman_use_it_subprocess() {
        let socket = std::env::var("TEMPS_PODMAN").expect("the socket of Podman");
        for (runtime, saved, expected) in [
            ("docker", None, None),
            ("docker", Some("process"), None),
            ("docker", Some("docker"), Some(RuntimeKind::Docker)),
            ("auto", None, Some(RuntimeKind::Process)),
            ("auto", Some("docker"), Some(RuntimeKind::Docker)),
            ("process", None, Some(RuntimeKind::Process)),
        ] {
            let dir = tempfile::tempdir().unwrap();
            if let Some(saved) = saved {
                std::fs::write(dir.path().join("runtime"), saved).unwrap();
            }
            let data_dir = dir.path().display();
            let text =
                format!("data_dir = '{data_dir}'\nruntime = '{runtime}'\n[docker]\nsocket = '{socket}'");
            let result = select(&config(&text)).await.map(|selection| selection.kind);
            assert_eq!(result.as_ref().ok().copied(), expected, "{runtime} after {saved:?}: {result:?}");
            if let Err(error) = result {
                assert!(error.to_string().contains("is Podman, which has no BuildKit"), "{error}");
            }
        }
    }

    #[test]
    fn reads_saved_runtime_kind() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("runtime");
        let read = |file: &Path| saved_kind(file, dir.path()).map_err(|e| e.to_string());
        assert_eq!(read(&file), Ok(None));
        std::fs::create_dir(dir.path().join("instances")).unwrap();
        assert_eq!(
            read(&file),
            Ok(Some(RuntimeKind::Process)),
            "data that predates Docker support implies the process runtime"
        );
        std::fs::write(&file, "docker\n").unwrap();
        assert_eq!(read(&file), Ok(Some(RuntimeKind::Docker)));
        std::fs::write(&file, "podman").unwrap();
        assert!(read(&file).unwrap_err().contains("instead of `docker` or `process`"));
    }

    #[test]
    fn cluster_id_is_twelve_hex_digits() {
        let identity = NodeIdentity::bootstrap("test", NodeId(1)).unwrap();
        let id = cluster_id(&identity).unwrap();
        assert!(id.len() == 12 && id.bytes().all(|b| b.is_ascii_hexdigit()), "{id}");
        assert_ne!(id, cluster_id(&NodeIdentity::bootstrap("test", NodeId(1)).unwrap()).unwrap());
    }
}

//! Manages each environment's network, and prepares the network and volumes that its containers share.
//!
//! A network is removed together with its last container.

mod create;
pub(super) mod daemon_settings;
pub(super) mod holders;
pub(super) mod ipv6;
pub(super) mod mtu;
pub(super) mod network_sweep;
pub(super) mod rehearsal;
mod subnet;

use std::collections::HashMap;

use bollard::models::{ContainerSummary, Mount, Network};
use bollard::query_parameters::ListNetworksOptionsBuilder;
use ipnet::Ipv4Net;
use temps_core::databases::SOCKET_MOUNT;
use temps_core::model::{InjectedFiles, Redacted};
use temps_core::nodes::assignment::InstanceTask;
use temps_core::recovery;

pub use self::subnet::AddressRange;
use super::DockerRuntime;
use super::container::{ENVIRONMENT_LABEL, HOST_NAME_LABEL, PROJECT_LABEL, ResourceOwner};
use super::defaults::{project_labels, read_only_mount};
use super::engine::{Engine, EngineError, QUICK_TIMEOUT, SLOW_TIMEOUT};
use crate::host::open_files::FileLimits;
use crate::runtime::{InstanceJob, StartError};

/// A node's settings for new networks.
#[derive(Clone, Copy, Debug, Default)]
pub struct NetworkOptions {
    pub address_range: Option<AddressRange>,
    /// Whether to enable IPv6 on new networks, provided that the machine supports it safely. It is enabled
    /// by default.
    pub ipv6: Option<bool>,
}

/// Resources that a container shares with the others in its environment.
pub(super) struct SharedResources {
    pub(super) network: SharedNetwork,
    pub(super) volumes: Vec<Mount>,
    /// The limits on open files to use instead of the engine's defaults.
    pub(super) file_limits: Option<FileLimits>,
}

pub(super) struct SharedNetwork {
    /// The container's Docker network mode. Normally this is the network's ID. For a migration rehearsal, it
    /// is `container:NAME` or `none`.
    pub(super) mode: String,
    /// Whether Temps has enabled IPv6 on the network. `false` if IPv6 comes from the engine's defaults.
    pub(super) has_ipv6: bool,
    /// Whether the network has no route out of the machine.
    is_internal: bool,
}

impl SharedNetwork {
    /// Returns the files to copy into a container in this network: the instance's extra files and, if Temps
    /// has enabled IPv6, a resolver configuration that prefers IPv4.
    pub(super) fn injected_files(&self, task: &InstanceTask) -> InjectedFiles {
        let mut files = task.extra_files.clone();
        let (path, content) = ipv6::RESOLVER_FILE;
        if self.has_ipv6 {
            files.entry(path.to_owned()).or_insert_with(|| Redacted(content.to_owned()));
        }
        files
    }
}

/// A project name and an environment name.
type EnvNames<'a> = (&'a str, &'a str);

/// Finds or creates an environment's network, and returns it by ID. The name is not enough, because network
/// names are not unique, and the engine refuses to start a container if the name is ambiguous.
async fn ensure_network(runtime: &DockerRuntime, task: &InstanceTask) -> Result<SharedNetwork, EngineError> {
    let engine = &*runtime.engine;
    let owner = &runtime.owner;
    let names = (task.project.as_str(), task.environment.as_str());
    if let Some(network) = deduplicate_networks(engine, owner, names).await? {
        // A drill and a real recovery from the same backup give their networks the same names.
        if network.is_internal != is_confined(runtime, task) {
            return Err(EngineError::Refused(format!(
                "the network {} is left from an earlier recovery on this machine: remove it and its containers",
                owner.network_name(names)
            )));
        }
        return Ok(network);
    }
    create::create(runtime, task).await?;
    deduplicate_networks(engine, owner, names).await?.ok_or_else(|| EngineError::Unavailable {
        socket: engine.socket().to_string_lossy().into_owned(),
        reason: "the container network disappeared right after it was created".to_owned(),
    })
}

/// Whether an instance must not connect to other machines. In a recovery drill, applications have their real
/// secrets, and would send mail or write to external databases. Managed databases need their bucket.
fn is_confined(runtime: &DockerRuntime, task: &InstanceTask) -> bool {
    !task.is_database && runtime.ledger.as_ref().is_some_and(|ledger| recovery::is_rehearsal(&ledger.state()))
}

/// Ensures that the instance's network, volumes and host name helper containers exist.
pub(super) async fn ensure_resources(
    runtime: &DockerRuntime,
    job: &InstanceJob,
) -> Result<SharedResources, StartError> {
    let task = &job.task;
    let network = if task.instance.is_rehearsal {
        let mode = rehearsal::create_network(runtime, task).await?;
        SharedNetwork { mode, has_ipv6: false, is_internal: true }
    } else {
        // Serialize creation, because the engine allows two networks with the same name.
        let _guard = runtime.network_create_lock.lock().await;
        let network = ensure_network(runtime, task).await?;
        holders::ensure_host_names(runtime, &network, task).await?;
        network
    };
    let mut volumes = runtime.volumes.mounts(job).await?;
    volumes.extend(task.is_database.then(|| read_only_mount(&runtime.database_socket_dir, SOCKET_MOUNT)));
    Ok(SharedResources { network, volumes, file_limits: runtime.file_limits.raised(runtime).await })
}

/// Returns all of the engine's networks, including those of other programs.
pub(super) async fn list_all(engine: &Engine) -> Result<Vec<Network>, EngineError> {
    engine.call(QUICK_TIMEOUT, |docker| async move { docker.list_networks(None).await }).await
}

/// Returns the engine's default `bridge` network, which image builds use.
pub(super) fn default_bridge(networks: &[Network]) -> Option<&Network> {
    networks.iter().find(|network| network.name.as_deref() == Some("bridge"))
}

pub(super) fn subnets_of(network: &Network) -> impl Iterator<Item = Ipv4Net> {
    let configs = network.ipam.iter().flat_map(|ipam| ipam.config.iter().flatten());
    configs.filter_map(|config| config.subnet.as_ref()?.parse().ok())
}

fn network_labels(owner: &ResourceOwner, (project, environment): EnvNames<'_>) -> HashMap<String, String> {
    let mut network_labels = project_labels(owner, project);
    network_labels.insert(ENVIRONMENT_LABEL.to_owned(), environment.to_owned());
    network_labels
}

/// Returns the environment's oldest network and removes any duplicates.
async fn deduplicate_networks(
    engine: &Engine,
    owner: &ResourceOwner,
    names: EnvNames<'_>,
) -> Result<Option<SharedNetwork>, EngineError> {
    let mut networks = find_networks(engine, owner, names).await?.into_iter();
    let oldest = networks.next();
    for duplicate in networks {
        remove_network(engine, &duplicate.mode).await;
    }
    Ok(oldest)
}

/// Returns an environment's networks, oldest first, so that all callers choose the same one.
async fn find_networks(
    engine: &Engine,
    owner: &ResourceOwner,
    names: EnvNames<'_>,
) -> Result<Vec<SharedNetwork>, EngineError> {
    let name = owner.network_name(names);
    // The filter also matches substrings.
    let filters = HashMap::from([("name", vec![name.as_str()])]);
    let options = ListNetworksOptionsBuilder::new().filters(&filters).build();
    let networks =
        engine.call(QUICK_TIMEOUT, |docker| async move { docker.list_networks(Some(options)).await }).await?;
    let mut matching_networks: Vec<Network> =
        networks.into_iter().filter(|n| n.name.as_ref() == Some(&name)).collect();
    let expected_labels = network_labels(owner, names);
    let is_managed = |network: &&Network| {
        let actual_labels = network.labels.clone().unwrap_or_default();
        expected_labels.iter().all(|(name, value)| actual_labels.get(name) == Some(value))
    };
    if matching_networks.iter().any(|network| !is_managed(&network)) {
        return Err(EngineError::Refused(format!(
            "the network {name} exists and does not belong to this cluster: remove or rename the network"
        )));
    }
    matching_networks.sort_by(|a, b| (&a.created, &a.id).cmp(&(&b.created, &b.id)));
    let describe = |network: Network| {
        Some(SharedNetwork {
            mode: network.id?,
            has_ipv6: network.options.is_some_and(|options| options.contains_key(create::IPV6_MODE)),
            is_internal: network.internal == Some(true),
        })
    };
    Ok(matching_networks.into_iter().filter_map(describe).collect())
}

/// Returns an environment's host name helper containers if they are its only containers. Returns `None`
/// otherwise or on error.
async fn unused_name_containers(
    engine: &Engine,
    owner: &ResourceOwner,
    names: EnvNames<'_>,
) -> Option<Vec<ContainerSummary>> {
    let (project, environment) = names;
    let tenant = [format!("{PROJECT_LABEL}={project}"), format!("{ENVIRONMENT_LABEL}={environment}")];
    let containers = engine.list_containers(&[owner.label_filters(), tenant].concat(), QUICK_TIMEOUT).await;
    let is_name_container = |container: &ContainerSummary| {
        container.labels.as_ref().is_some_and(|labels| labels.contains_key(HOST_NAME_LABEL))
    };
    containers.ok().filter(|containers| containers.iter().all(is_name_container))
}

/// Removes an environment's network and host name helper containers, unless the environment has other
/// containers.
pub(super) async fn remove_if_unused(runtime: &DockerRuntime, names: EnvNames<'_>) {
    let engine = &*runtime.engine;
    let owner = &runtime.owner;
    let (project, _) = names;
    // Usually the environment still has containers, so check without the lock first. This avoids contending
    // with container starts.
    if unused_name_containers(engine, owner, names).await.is_none() {
        return;
    }
    // Keep the network for now if a starting container holds the lock for too long. The periodic cleanup
    // removes the network later if it is still unused.
    let Ok(_guard) = tokio::time::timeout(QUICK_TIMEOUT, runtime.network_use_lock.write()).await else {
        return;
    };
    let Some(name_containers) = unused_name_containers(engine, owner, names).await else { return };
    for id in name_containers.iter().filter_map(|container| container.id.as_deref()) {
        if let Err(error) = engine.discard_container(id).await {
            tracing::debug!(container = id, %error, "failed to remove the container of an internal host name");
        }
    }
    if let Ok(networks) = find_networks(engine, owner, names).await {
        for network in networks {
            remove_network(engine, &network.mode).await;
        }
        // Until version 0.5 all environments of a project had one network.
        remove_network(engine, &format!("temps-{}-{project}", owner.cluster)).await;
    }
}

async fn remove_network(engine: &Engine, id: &str) {
    // Safe even if the network is still needed: the engine never removes one that is in use.
    if let Err(error) =
        engine.call(SLOW_TIMEOUT, |docker| async move { docker.remove_network(id).await }).await
    {
        tracing::debug!(network = id, %error, "failed to remove network");
    }
}

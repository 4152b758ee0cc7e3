//! Manages holders: helper containers that each hold one host name in an environment's network, so that other
//! containers can reach a service by that name.
//!
//! A holder runs the Temps binary, which opens sockets and passes them to this node's edge.

use std::collections::HashMap;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use bollard::models::{
    ContainerCreateBody, EndpointSettings, HostConfig, NetworkingConfig, RestartPolicy, RestartPolicyNameEnum,
};
use futures_util::future::join_all;
use temps_core::nodes::assignment::InstanceTask;
use temps_core::routing::links::{EDGE_SOCKET_NAME, HOST_NAME_SUBCOMMAND, marker_file};
use tokio::time::{Instant, sleep};

use super::SharedNetwork;
use crate::host::priority::Priority;
use crate::runtime::StartError;
use crate::runtime::docker::DockerRuntime;
use crate::runtime::docker::container::own_program::{EMPTY_IMAGE, OwnProgram};
use crate::runtime::docker::container::{ENVIRONMENT_LABEL, HOST_NAME_LABEL, NODE_LABEL};
use crate::runtime::docker::defaults::{base_host_config, project_labels, read_only_mount};
use crate::runtime::docker::engine::{EngineError, QUICK_TIMEOUT};

/// Path at which the directory with the edge's socket is mounted in the helper container.
const SOCKET_DIR: &str = "/names";
/// How long to wait for a host name to become usable. After this timeout, the instance starts anyway.
const READY_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Configuration for the containers that provide host names.
#[derive(Clone, Debug)]
pub struct HostNameConfig {
    pub(in crate::runtime::docker) program: OwnProgram,
    directory: PathBuf,
}

impl HostNameConfig {
    /// Configures the helper containers to run the current executable. `directory` contains the socket
    /// through which they connect to this node's edge.
    ///
    /// # Errors
    /// Fails if the executable or its memory mappings cannot be determined.
    pub fn new(directory: PathBuf) -> io::Result<Self> {
        Ok(Self { program: OwnProgram::find()?, directory })
    }

    fn command(&self, task: &InstanceTask, name: &str) -> Vec<String> {
        let environment = task.instance.environment.0.to_string();
        let socket = format!("{SOCKET_DIR}/{EDGE_SOCKET_NAME}");
        self.program.command(&[HOST_NAME_SUBCOMMAND, &socket, &environment, name])
    }
}

/// Ensures that a helper container is running for each host name through which the instance reaches other
/// processes and linked projects.
///
/// An error postpones the instance's start, because a missing name would not be added later. The exception is
/// a name in `optional_link_names`: if the engine refuses its container, the instance starts without it.
pub(super) async fn ensure_host_names(
    runtime: &DockerRuntime,
    network: &SharedNetwork,
    task: &InstanceTask,
) -> Result<(), StartError> {
    let Some(host_name_config) = &runtime.host_name_config else { return Ok(()) };
    if task.link_names.is_empty() {
        return Ok(());
    }
    std::fs::create_dir_all(&host_name_config.directory)?;
    let futures = task
        .link_names
        .iter()
        .map(|name| ensure_name_container(runtime, host_name_config, network, task, name));
    for (result, name) in join_all(futures).await.into_iter().zip(&task.link_names) {
        match result {
            Ok(()) => {}
            Err(error @ (EngineError::Refused(_) | EngineError::NotFound(_)))
                if task.optional_link_names.contains(name) =>
            {
                tracing::warn!(name, %error, "starting an instance without the host name of one of its processes");
            }
            Err(error) => {
                return Err(StartError::Unavailable(format!("cannot set up the host name {name}: {error}")));
            }
        }
    }
    Ok(())
}

async fn ensure_name_container(
    runtime: &DockerRuntime,
    holders: &HostNameConfig,
    network: &SharedNetwork,
    task: &InstanceTask,
    name: &str,
) -> Result<(), EngineError> {
    let engine = runtime.engine.as_ref();
    let container_name = runtime.owner.host_name_container(task.instance.environment, name);
    let container_name = container_name.as_str();
    let is_usable = match engine.inspect_container(container_name, QUICK_TIMEOUT).await {
        Ok(info) => {
            let network_mode = info.host_config.and_then(|host| host.network_mode);
            let is_running = info.state.and_then(|state| state.running) == Some(true);
            let is_usable = is_running && network_mode.as_deref() == Some(network.mode.as_str());
            if !is_usable {
                engine.discard_container(container_name).await?;
            }
            is_usable
        }
        Err(EngineError::NotFound(_)) => false,
        Err(error) => return Err(error),
    };
    if !is_usable {
        let mut body = name_container_config(runtime, holders, &network.mode, task, name);
        if network.has_ipv6 {
            // Disable IPv6, so that the name gets no AAAA record. The holder listens only on IPv4.
            let sysctls = body.host_config.get_or_insert_default().sysctls.get_or_insert_default();
            sysctls.insert("net.ipv6.conf.all.disable_ipv6".to_owned(), "1".to_owned());
        }
        start_holder(runtime, container_name, body).await?;
    }
    // Start the instance even if the host name is not ready. The helper container keeps retrying, and if the
    // edge cannot accept its connection, the edge reports that error itself.
    if let Err(error) = await_name(holders, task, name, READY_TIMEOUT).await {
        tracing::warn!(name, %error, "starting an instance before one of its host names is ready");
    }
    Ok(())
}

pub(super) async fn start_holder(
    runtime: &DockerRuntime,
    container_name: &str,
    body: ContainerCreateBody,
) -> Result<(), EngineError> {
    runtime.images.ensure_empty(EMPTY_IMAGE).await?;
    runtime.engine.create_container(Some(container_name), body).await?;
    runtime.engine.start_container(container_name).await
}

/// Waits until the edge has received the sockets for a host name.
pub(super) async fn await_name(
    holders: &HostNameConfig,
    task: &InstanceTask,
    name: &str,
    timeout: Duration,
) -> Result<(), EngineError> {
    let marker = holders.directory.join(marker_file(task.instance.environment, name));
    let deadline = Instant::now() + timeout;
    while !marker.exists() {
        if Instant::now() >= deadline {
            return Err(EngineError::Refused(
                "this node's edge is not accepting connections for the internal host name".to_owned(),
            ));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

pub(super) fn name_container_config(
    runtime: &DockerRuntime,
    holders: &HostNameConfig,
    network: &str,
    task: &InstanceTask,
    name: &str,
) -> ContainerCreateBody {
    let mut labels = project_labels(&runtime.owner, &task.project);
    labels.extend(
        [
            (ENVIRONMENT_LABEL, task.environment.clone()),
            (NODE_LABEL, runtime.owner.node.to_string()),
            (HOST_NAME_LABEL, name.to_owned()),
        ]
        .map(|(label, value)| (label.to_owned(), value)),
    );
    let endpoint = EndpointSettings { aliases: Some(vec![name.to_owned()]), ..EndpointSettings::default() };
    let user = nix::unistd::geteuid();
    let group = nix::unistd::getegid();
    ContainerCreateBody {
        image: Some(EMPTY_IMAGE.to_owned()),
        entrypoint: Some(holders.command(task, name)),
        // Only the server's user may connect to the edge's sockets.
        user: Some(format!("{user}:{group}")),
        labels: Some(labels),
        host_config: Some(HostConfig {
            network_mode: Some(network.to_owned()),
            mounts: Some(holders.program.mounts(Some(read_only_mount(&holders.directory, SOCKET_DIR)))),
            oom_score_adj: Some(Priority::Essential.oom_score()),
            // Allow binding to any port.
            sysctls: Some(HashMap::from([(
                "net.ipv4.ip_unprivileged_port_start".to_owned(),
                "0".to_owned(),
            )])),
            restart_policy: Some(RestartPolicy {
                name: Some(RestartPolicyNameEnum::ALWAYS),
                ..RestartPolicy::default()
            }),
            ..base_host_config()
        }),
        networking_config: Some(NetworkingConfig {
            endpoints_config: Some(HashMap::from([(network.to_owned(), endpoint)])),
        }),
        ..ContainerCreateBody::default()
    }
}

//! Helper containers, called holders, that provide host names. Each one takes a host name in an environment's
//! network, so that other containers can reach a service by that name.
//!
//! A helper container runs the Temps binary, which opens sockets and passes them to this node's edge. The
//! container's image is empty: the binary and its libraries are bind-mounted.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bollard::models::{
    ContainerCreateBody, EndpointSettings, HostConfig, Mount, NetworkingConfig, RestartPolicy,
    RestartPolicyNameEnum,
};
use bollard::query_parameters::CreateContainerOptionsBuilder;
use futures_util::future::join_all;
use temps_core::nodes::assignment::InstanceTask;
use temps_core::routing::links::{EDGE_SOCKET_NAME, HOST_NAME_SUBCOMMAND, marker_file};
use tokio::time::{Instant, sleep};

use super::DockerRuntime;
use super::container::{ENVIRONMENT_LABEL, HOST_NAME_LABEL, NODE_LABEL};
use super::defaults::{base_host_config, project_labels, read_only_mount};
use super::engine::{EngineError, QUICK_TIMEOUT, SLOW_TIMEOUT};

/// Name and tag of the empty image, shared by all clusters that use the engine.
const EMPTY_IMAGE: &str = "temps-names:1";
/// Mount points inside the helper container.
const PROGRAM_PATH: &str = "/temps";
const LIBRARY_DIR: &str = "/lib";
const SOCKET_DIR: &str = "/names";
/// How long to wait for a host name to become usable. After this timeout, the instance starts anyway.
const READY_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Configuration for the containers that provide host names.
#[derive(Clone, Debug)]
pub struct HostNameConfig {
    program: PathBuf,
    /// Directories that contain the program's shared libraries.
    library_dirs: Vec<PathBuf>,
    /// The dynamic loader's path in the container; `None` for a static binary.
    loader: Option<String>,
    directory: PathBuf,
}

impl HostNameConfig {
    /// Configures the helper containers to run the current executable. `directory` contains the socket
    /// through which they connect to this node's edge.
    ///
    /// # Errors
    /// Fails if the executable or its memory mappings cannot be determined.
    pub fn new(directory: PathBuf) -> io::Result<Self> {
        let program = std::env::current_exe()?;
        let files = mapped_libraries(&std::fs::read_to_string("/proc/self/maps")?, &program);
        let mut library_dirs: Vec<PathBuf> = Vec::new();
        let mut loader = None;
        for file in &files {
            let (Some(parent), Some(name)) = (file.parent(), file.file_name()) else { continue };
            let index = library_dirs.iter().position(|known_dir| known_dir == parent).unwrap_or_else(|| {
                library_dirs.push(parent.to_owned());
                library_dirs.len() - 1
            });
            let name = name.to_string_lossy();
            if name.starts_with("ld-") || name.starts_with("ld.") {
                loader = Some(format!("{LIBRARY_DIR}/{index}/{name}"));
            }
        }
        Ok(Self { program, library_dirs, loader, directory })
    }

    fn command(&self, task: &InstanceTask, name: &str) -> Vec<String> {
        let mut argv = Vec::new();
        if let Some(loader) = &self.loader {
            let library_dirs: Vec<_> =
                (0..self.library_dirs.len()).map(|n| format!("{LIBRARY_DIR}/{n}")).collect();
            argv.extend([loader.clone(), "--library-path".to_owned(), library_dirs.join(":")]);
        }
        let environment = task.instance.environment.0.to_string();
        let socket = format!("{SOCKET_DIR}/{EDGE_SOCKET_NAME}");
        argv.extend([
            PROGRAM_PATH.to_owned(),
            HOST_NAME_SUBCOMMAND.to_owned(),
            socket,
            environment,
            name.to_owned(),
        ]);
        argv
    }

    fn mounts(&self) -> Vec<Mount> {
        let libraries = self
            .library_dirs
            .iter()
            .enumerate()
            .map(|(n, path)| (path.as_path(), format!("{LIBRARY_DIR}/{n}")));
        let other_mounts = [(&self.program, PROGRAM_PATH), (&self.directory, SOCKET_DIR)];
        let other_mounts = other_mounts.map(|(source, target)| (source.as_path(), target.to_owned()));
        libraries.chain(other_mounts).map(|(source, target)| read_only_mount(source, &target)).collect()
    }
}

/// Returns the executable file mappings in `/proc/<pid>/maps`, except for the program itself.
fn mapped_libraries(maps: &str, program: &Path) -> BTreeSet<PathBuf> {
    let parse_line = |line: &str| {
        let mut fields = line.split_whitespace();
        let is_executable = fields.nth(1).is_some_and(|permissions| permissions.contains('x'));
        let path = PathBuf::from(fields.nth(3)?);
        (is_executable && path.is_absolute() && path != program).then_some(path)
    };
    maps.lines().filter_map(parse_line).collect()
}

/// Ensures that a helper container is running for each host name that the instance links to. Fails only if
/// the engine is unavailable. Other errors are logged, because the instance can run without those host names.
pub(super) async fn ensure_host_names(
    runtime: &DockerRuntime,
    network: &str,
    task: &InstanceTask,
) -> Result<(), EngineError> {
    let Some(host_name_config) = &runtime.host_name_config else { return Ok(()) };
    if task.link_names.is_empty() {
        return Ok(());
    }
    std::fs::create_dir_all(&host_name_config.directory)
        .map_err(|error| EngineError::Refused(error.to_string()))?;
    let futures = task
        .link_names
        .iter()
        .map(|name| ensure_name_container(runtime, host_name_config, network, task, name));
    for (result, name) in join_all(futures).await.into_iter().zip(&task.link_names) {
        match result {
            Err(error @ EngineError::Unavailable { .. }) => return Err(error),
            Err(error) => {
                tracing::warn!(name, %error, "failed to set up an internal host name; containers cannot connect to that name")
            }
            Ok(()) => {}
        }
    }
    Ok(())
}

async fn ensure_name_container(
    runtime: &DockerRuntime,
    holders: &HostNameConfig,
    network: &str,
    task: &InstanceTask,
    name: &str,
) -> Result<(), EngineError> {
    let engine = runtime.engine.as_ref();
    let container_name = runtime.owner.host_name_container(task.instance.environment, name);
    let container_name = container_name.as_str();
    let request = engine
        .call(QUICK_TIMEOUT, |docker| async move { docker.inspect_container(container_name, None).await });
    let is_usable = match request.await {
        Ok(info) => {
            let network_mode = info.host_config.and_then(|host| host.network_mode);
            let is_running = info.state.and_then(|state| state.running) == Some(true);
            let is_usable = is_running && network_mode.as_deref() == Some(network);
            if !is_usable {
                engine.discard_container(container_name).await?;
            }
            is_usable
        }
        Err(EngineError::NotFound(_)) => false,
        Err(error) => return Err(error),
    };
    if !is_usable {
        runtime.images.ensure_empty(EMPTY_IMAGE).await?;
        let options = CreateContainerOptionsBuilder::new().name(container_name).build();
        let body = name_container_config(runtime, holders, network, task, name);
        engine
            .call(SLOW_TIMEOUT, |docker| async move { docker.create_container(Some(options), body).await })
            .await?;
        engine
            .call(SLOW_TIMEOUT, |docker| async move { docker.start_container(container_name, None).await })
            .await?;
    }
    let (marker, deadline) = (
        holders.directory.join(marker_file(task.instance.environment, name)),
        Instant::now() + READY_TIMEOUT,
    );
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

fn name_container_config(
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
    let (user, group) = (nix::unistd::geteuid(), nix::unistd::getegid());
    ContainerCreateBody {
        image: Some(EMPTY_IMAGE.to_owned()),
        entrypoint: Some(holders.command(task, name)),
        // Only the server's user may connect to the edge's sockets.
        user: Some(format!("{user}:{group}")),
        labels: Some(labels),
        host_config: Some(HostConfig {
            network_mode: Some(network.to_owned()),
            mounts: Some(holders.mounts()),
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

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::mapped_libraries;

    #[test]
    fn libraries_are_the_executable_mappings() {
        let proc_maps = "\
55d0-55d1 r-xp 00001000 08:01 77 /usr/bin/temps
7f00-7f01 r--p 00000000 08:01 78 /usr/lib/libc.so.6
7f01-7f02 r-xp 00001000 08:01 78 /usr/lib/libc.so.6
7f02-7f03 r--p 00000000 08:01 79 /usr/share/locale/C
7f04-7f05 r-xp 00000000 00:00 0 [vdso]
7f05-7f06 r-xp 00001000 08:01 80 /usr/lib/ld-linux-x86-64.so.2
7f06-7f07 rwxp 00000000 00:00 0
";
        let libraries = mapped_libraries(proc_maps, Path::new("/usr/bin/temps"));
        let libraries: Vec<_> = libraries.iter().filter_map(|path| path.to_str()).collect();
        assert_eq!(libraries, ["/usr/lib/ld-linux-x86-64.so.2", "/usr/lib/libc.so.6"]);
    }
}

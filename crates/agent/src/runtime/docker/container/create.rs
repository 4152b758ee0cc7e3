//! Builds the creation request for an instance's container. Performs no I/O.
//!
//! A container gets all but three of Docker's default capabilities. It gets no host devices, namespaces or
//! ports, and no host directory except the one with its own secrets and, for a managed database, the one
//! with the socket of its store. Any further privilege must be allowed by
//! the node's configuration. Values of environment variables are passed through verbatim.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use bollard::models::{ContainerCreateBody, HostConfig, ImageConfig, Mount, ResourcesUlimits};
use temps_core::model::{ContainerOptions, DEFAULT_CAPABILITIES, DEFAULT_PORT};

use super::command_line::{has_shell_parent, to_argv};
use super::entrypoint::{has_init, resolve_process};
use super::{
    DIGEST_LABEL, DISPOSABLE_LABEL, INSTANCE_LABEL, NODE_LABEL, PORT_LABEL, PREVIEW_LABEL, PROCESS_LABEL,
    RELEASE_LABEL, ResourceOwner, STOP_GRACE_LABEL,
};
use crate::host::open_files::FileLimits;
use crate::host::priority::Priority;
use crate::runtime::docker::defaults::base_host_config;
use crate::runtime::docker::network::SharedResources;
use crate::runtime::docker::volumes::Tenant;
use crate::runtime::{InstanceJob, PYTHON_UNBUFFERED};

/// Default size of `/dev/shm` in bytes. Browsers and databases need more than the engine's default of 64 MiB,
/// and unused space costs no memory.
const DEFAULT_SHM_BYTES: u64 = 1 << 30;
/// A preview's CPU weight when the CPUs are busy. Other containers have 1024.
const PREVIEW_CPU_SHARES: i64 = 512;
/// Environment variable that makes the container's init process forward signals to the whole process group,
/// not only to the shell.
pub(super) const SIGNAL_GROUP_VARIABLE: &str = "TINI_KILL_PROCESS_GROUP";

/// Returns the value of `PORT`, or `None` if the process is not configured to listen.
fn listen_port(job: &InstanceJob, image: &ImageConfig) -> Option<u16> {
    let process = &job.task.process;
    let default_port = || process.http.then(|| exposed_port(image).unwrap_or(DEFAULT_PORT));
    process.port.or_else(default_port)
}

/// Returns the image's TCP port if it exposes exactly one.
fn exposed_port(image: &ImageConfig) -> Option<u16> {
    let ports = image.exposed_ports.as_deref().unwrap_or_default();
    let mut tcp_ports = ports.iter().filter_map(|port| {
        let (number, protocol) = port.split_once('/').unwrap_or((port, "tcp"));
        (protocol == "tcp").then(|| number.parse().ok()).flatten()
    });
    tcp_ports.next().filter(|_| tcp_ports.next().is_none())
}

pub(in crate::runtime::docker) fn container_request(
    owner: &ResourceOwner,
    job: &InstanceJob,
    image: &str,
    shared_resources: SharedResources,
    config: &ImageConfig,
    secrets: Option<Mount>,
) -> ContainerCreateBody {
    let task = &job.task;
    let port = listen_port(job, config);
    // Database images declare their port with `EXPOSE`.
    let endpoint_port = port.or_else(|| exposed_port(config));
    let stop_seconds = task.stop_grace.div_ceil(1_000);
    let options = &mut task.process.container.clone();
    if task.preview {
        // Drop the options that could give a preview a higher CPU priority than production and the server. Do
        // not reject them, because a preview uses the same temps.toml as production.
        options.cap_add.remove("SYS_NICE");
        options.ulimits.retain(|name, _| !matches!(name.as_str(), "nice" | "rtprio"));
    }
    let invocation = resolve_process(config, options, &task.process.command);
    let has_init = has_init(config, &invocation);
    ContainerCreateBody {
        image: Some(image.to_owned()),
        entrypoint: invocation.entrypoint,
        cmd: invocation.cmd,
        user: task.process.container.user.clone(),
        env: Some(environment(job, port, config)),
        labels: Some(container_labels(owner, job, endpoint_port)),
        stop_signal: task.process.stop_signal.clone(),
        // Applies when the engine shuts down or a user runs `docker stop`.
        stop_timeout: Some(i64::try_from(stop_seconds).unwrap_or(i64::MAX)),
        host_config: Some(HostConfig {
            network_mode: Some(shared_resources.network.mode),
            mounts: Some(shared_resources.volumes.into_iter().chain(secrets).collect()),
            memory: task.process.memory.map(saturating_i64),
            // Setting this equal to the memory limit disables swap.
            memory_swap: task.process.memory.map(saturating_i64),
            nano_cpus: task.process.cpus.map(|millicpus| i64::from(millicpus) * 1_000_000),
            cpu_shares: task.preview.then_some(PREVIEW_CPU_SHARES),
            oom_score_adj: Some(Priority::of(task).oom_score()),
            init: Some(options.init.unwrap_or(!has_init)),
            cap_add: Some(capabilities(options)),
            shm_size: Some(saturating_i64(options.shm.unwrap_or(DEFAULT_SHM_BYTES))),
            tmpfs: (!options.tmpfs.is_empty()).then(|| tmpfs_mounts(options)),
            ulimits: Some(ulimits(options, shared_resources.file_limits)).filter(|limits| !limits.is_empty()),
            extra_hosts: (!options.extra_hosts.is_empty()).then(|| {
                options.extra_hosts.iter().map(|(host, address)| format!("{host}:{address}")).collect()
            }),
            ..base_host_config()
        }),
        ..ContainerCreateBody::default()
    }
}

fn saturating_i64(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

/// Returns the container's capabilities: the defaults minus `cap_drop`, plus `cap_add`.
fn capabilities(options: &ContainerOptions) -> Vec<String> {
    let is_dropped = |name: &str| options.cap_drop.contains(name) || options.cap_drop.contains("ALL");
    let default_capabilities =
        DEFAULT_CAPABILITIES.iter().filter(|name| !is_dropped(name)).map(|name| (*name).to_owned());
    let mut capabilities: BTreeSet<String> = default_capabilities.collect();
    capabilities.extend(options.cap_add.iter().cloned());
    capabilities.into_iter().collect()
}

fn tmpfs_mounts(options: &ContainerOptions) -> HashMap<String, String> {
    let size_option = |size: &Option<u64>| size.map_or_else(String::new, |bytes| format!("size={bytes}"));
    options.tmpfs.iter().map(|(path, bytes)| (path.clone(), size_option(bytes))).collect()
}

fn ulimits(options: &ContainerOptions, file_limits: Option<FileLimits>) -> Vec<ResourcesUlimits> {
    let mut limits = BTreeMap::from_iter(file_limits.map(|limits| ("nofile", (limits.soft, limits.hard))));
    limits.extend(options.ulimits.iter().map(|(name, value)| (name.as_str(), (*value, *value))));
    let to_ulimit = |(name, (soft, hard)): (&str, (u64, u64))| ResourcesUlimits {
        name: Some(name.to_owned()),
        soft: Some(saturating_i64(soft)),
        hard: Some(saturating_i64(hard)),
    };
    limits.into_iter().map(to_ulimit).collect()
}

/// Returns the environment variables to set in addition to those that the image defines.
fn environment(job: &InstanceJob, port: Option<u16>, config: &ImageConfig) -> Vec<String> {
    let task = &job.task;
    let mut env = BTreeMap::new();
    if to_argv(&task.process.command).is_some_and(|argv| has_shell_parent(&argv)) {
        env.insert(SIGNAL_GROUP_VARIABLE, "1".to_owned());
    }
    let mut image_variables = config.env.iter().flatten().filter_map(|variable| variable.split('=').next());
    if !image_variables.any(|name| name == PYTHON_UNBUFFERED) {
        env.insert(PYTHON_UNBUFFERED, "1".to_owned());
    }
    env.extend(task.variables.iter().map(|(name, value)| (name.as_str(), value.0.clone())));
    env.extend(port.map(|port| ("PORT", port.to_string())));
    env.extend([
        ("TEMPS_PROJECT", task.project.clone()),
        ("TEMPS_ENVIRONMENT", task.environment.clone()),
        ("TEMPS_RELEASE", task.instance.release.to_string()),
        ("TEMPS_INSTANCE", task.instance.id.to_string()),
        ("TEMPS_NODE", job.node_name.clone()),
    ]);
    env.into_iter().map(|(name, value)| format!("{name}={value}")).collect()
}

/// Returns a container's labels. Every label is set, even if empty, so that none is inherited from the image.
fn container_labels(owner: &ResourceOwner, job: &InstanceJob, port: Option<u16>) -> HashMap<String, String> {
    let task = &job.task;
    let mut labels = Tenant::of_task(task).labels(owner);
    // Always set this label, so that the container cannot inherit it from the image.
    labels.entry(PREVIEW_LABEL.to_owned()).or_default();
    labels.extend(
        [
            (NODE_LABEL, owner.node.to_string()),
            (RELEASE_LABEL, task.instance.release.to_string()),
            (INSTANCE_LABEL, task.instance.id.to_string()),
            (PROCESS_LABEL, task.instance.process.clone()),
            (DIGEST_LABEL, task.artifact.digest.clone()),
            (PORT_LABEL, port.map(|port| port.to_string()).unwrap_or_default()),
            (STOP_GRACE_LABEL, task.stop_grace.to_string()),
            (DISPOSABLE_LABEL, Vec::from_iter(task.disposable.clone()).join("\n")),
        ]
        .map(|(name, value)| (name.to_owned(), value)),
    );
    labels
}

#[cfg(test)]
mod tests {
    use bollard::models::ImageConfig;

    use super::exposed_port;

    #[test]
    fn uses_exposed_port_only_if_unique() {
        let image_with_ports = |ports: &[&str]| ImageConfig {
            exposed_ports: Some(ports.iter().map(|p| (*p).to_owned()).collect()),
            ..ImageConfig::default()
        };
        assert_eq!(exposed_port(&ImageConfig::default()), None);
        assert_eq!(exposed_port(&image_with_ports(&["3000/tcp"])), Some(3000));
        assert_eq!(exposed_port(&image_with_ports(&["3000"])), Some(3000));
        assert_eq!(exposed_port(&image_with_ports(&["53/udp", "3000/tcp"])), Some(3000));
        assert_eq!(exposed_port(&image_with_ports(&["80/tcp", "443/tcp"])), None);
        assert_eq!(exposed_port(&image_with_ports(&["x/tcp", "70000/tcp", ""])), None);
    }
}

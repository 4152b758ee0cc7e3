//! A container's ownership and state, as reported by the engine.

pub(super) mod assets;
mod attached;
pub(super) mod build_limiter;
pub(super) mod command_line;
pub(super) mod container_log;
pub(super) mod create;
pub(super) mod entrypoint;
pub(super) mod file_limits;
pub(super) mod injected_files;
pub(super) mod own_program;
pub(super) mod processes;
pub(super) mod secrets;
pub(super) mod usage;

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::time::Duration;

use bollard::models::{ContainerInspectResponse, ContainerStateStatusEnum};
use jiff::Timestamp;
use temps_core::model::{Endpoint, EnvironmentId, InstanceId, Millis, NodeId};

use self::command_line::has_background_job;
use self::create::SIGNAL_GROUP_VARIABLE;
use super::engine::{Engine, EngineError};

pub(super) const CLUSTER_LABEL: &str = "dev.temps.cluster";
pub(super) const NODE_LABEL: &str = "dev.temps.node";
pub(super) const PROJECT_LABEL: &str = "dev.temps.project";
pub(super) const ENVIRONMENT_LABEL: &str = "dev.temps.environment";
/// Marks resources that belong to a preview and are deleted with it.
pub(super) const PREVIEW_LABEL: &str = "dev.temps.preview";
pub(super) const RELEASE_LABEL: &str = "dev.temps.release";
pub(super) const INSTANCE_LABEL: &str = "dev.temps.instance";
pub(super) const PROCESS_LABEL: &str = "dev.temps.process";
pub(super) const DIGEST_LABEL: &str = "dev.temps.digest";
/// Label on a helper container, set to the host name that the container provides. Not set on instances.
pub(super) const HOST_NAME_LABEL: &str = "dev.temps.name";
/// The port on which the container is reached; empty if there is none.
pub(super) const PORT_LABEL: &str = "dev.temps.port";
/// Label on a one-off command container, set to the run ID of the server process that started it. Not set on
/// instances.
pub(super) const COMMAND_LABEL: &str = "dev.temps.command";
/// Label for the grace period between the stop signal and SIGKILL, in milliseconds.
pub(super) const STOP_GRACE_LABEL: &str = "dev.temps.stop-grace";
/// Lists the paths whose data is discarded with the container, one per line.
pub(super) const DISPOSABLE_LABEL: &str = "dev.temps.disposable";

const EARLY_EXIT_SECS: i64 = 10;

/// The cluster and node that own a container. Derives the names of engine resources.
#[derive(Clone, Debug)]
pub(super) struct ResourceOwner {
    pub(super) cluster: String,
    pub(super) node: NodeId,
}

impl ResourceOwner {
    /// Returns the label filters that select this node's containers.
    pub(super) fn label_filters(&self) -> [String; 2] {
        [format!("{CLUSTER_LABEL}={}", self.cluster), format!("{NODE_LABEL}={}", self.node)]
    }

    pub(super) fn container_name(&self, instance: InstanceId) -> String {
        format!("temps-{}-{instance}", self.cluster)
    }

    /// Returns the name of an environment's network. The name includes the node ID, because nodes that share
    /// an engine could otherwise create duplicate networks concurrently. The engine refuses to start
    /// containers in a network whose name is ambiguous.
    pub(super) fn network_name(&self, (project, environment): (&str, &str)) -> String {
        format!("{}{project}.{environment}", self.network_prefix())
    }

    /// Returns the name prefix of all of this node's networks.
    pub(super) fn network_prefix(&self) -> String {
        format!("temps-{}-{}-", self.cluster, self.node)
    }

    /// Returns the name of the helper container that provides the host name `name`.
    pub(super) fn host_name_container(&self, environment: EnvironmentId, name: &str) -> String {
        format!("temps-{}-{}-{environment}-{name}", self.cluster, self.node)
    }

    /// If this node owns the container, returns the instance ID from its labels. The container name must
    /// match too, because an image committed from a Temps container inherits that container's labels.
    pub(super) fn owned_instance(&self, name: &str, labels: &HashMap<String, String>) -> Option<InstanceId> {
        let has_label = |label: &str, value: &str| labels.get(label).is_some_and(|v| v == value);
        let instance = InstanceId(labels.get(INSTANCE_LABEL)?.strip_prefix('i')?.parse().ok()?);
        let is_owned = has_label(INSTANCE_LABEL, &instance.to_string())
            && has_label(CLUSTER_LABEL, &self.cluster)
            && has_label(NODE_LABEL, &self.node.to_string())
            && name.trim_start_matches('/') == self.container_name(instance);
        is_owned.then_some(instance)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// Created but never started.
    Unstarted,
    /// Running or paused.
    Running,
    Exited,
}

/// The result of inspecting a container.
#[derive(Clone, Debug)]
pub(super) struct Container {
    pub(super) id: String,
    /// The instance that the container runs, or `None` if this node does not own the container.
    pub(super) instance: Option<InstanceId>,
    pub(super) labels: HashMap<String, String>,
    pub(super) image: String,
    /// Maps the path of each mount to its volume's name, or to `None` if it is not a volume.
    pub(super) mounts: BTreeMap<String, Option<String>>,
    pub(super) state: State,
    started_at: String,
    pub(super) finished_at: Option<Timestamp>,
    pub(super) exit_code: Option<i32>,
    pub(super) oom_killed: bool,
    pub(super) stop_signal: String,
    /// Whether the stop signal must be sent directly to the application instead of to the init process. Init
    /// would forward the signal to the whole process group, including subprocesses that should not get it.
    /// This is `false` for a command with a background job, such as `a & exec b`, because `a` does need the
    /// signal.
    pub(super) signals_children: bool,
    address: Option<String>,
    /// PID of the container's init process, while it runs.
    pid: Option<i32>,
}

impl Container {
    /// Inspects a container by name or ID. Returns `None` if it does not exist.
    pub(super) async fn find(
        engine: &Engine,
        owner: &ResourceOwner,
        name: &str,
        timeout: Duration,
    ) -> Result<Option<Self>, EngineError> {
        match engine.inspect_container(name, timeout).await {
            Ok(info) => Ok(Some(Self::from_inspect(owner, info))),
            Err(EngineError::NotFound(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn from_inspect(owner: &ResourceOwner, info: ContainerInspectResponse) -> Self {
        let config = info.config.unwrap_or_default();
        let labels = config.labels.unwrap_or_default();
        let state = info.state.unwrap_or_default();
        let started_at = state.started_at.unwrap_or_default();
        let is_running = state.running.unwrap_or_default()
            && !matches!(
                state.status,
                Some(ContainerStateStatusEnum::REMOVING | ContainerStateStatusEnum::DEAD)
            );
        let network_mode = info.host_config.and_then(|host| host.network_mode).unwrap_or_default();
        let networks = info.network_settings.and_then(|settings| settings.networks).unwrap_or_default();
        let label = |name: &str| labels.get(name).map(String::as_str).unwrap_or_default();
        let own_network = owner.network_name((label(PROJECT_LABEL), label(ENVIRONMENT_LABEL)));
        // The container may also have been connected to other networks externally. Podman reports the mode
        // `bridge` for every named network, so the name takes precedence.
        let primary_network = networks.get_key_value(&own_network).or_else(|| {
            networks.iter().find(|(name, endpoint)| {
                **name == network_mode || endpoint.network_id.as_ref() == Some(&network_mode)
            })
        });
        let address = primary_network.and_then(|(_, endpoint)| endpoint.ip_address.clone());
        Self {
            id: info.id.unwrap_or_default(),
            instance: owner.owned_instance(&info.name.unwrap_or_default(), &labels),
            labels,
            image: info.image.unwrap_or_default(),
            mounts: info
                .mounts
                .into_iter()
                .flatten()
                .filter_map(|mount| Some((mount.destination?, mount.name)))
                .collect(),
            state: match (is_running, parse_time(&started_at)) {
                (true, _) => State::Running,
                (false, None) => State::Unstarted,
                (false, Some(_)) => State::Exited,
            },
            started_at,
            finished_at: state.finished_at.as_deref().and_then(parse_time),
            exit_code: state.exit_code.and_then(|code| i32::try_from(code).ok()),
            oom_killed: state.oom_killed.unwrap_or_default(),
            signals_children: config
                .env
                .iter()
                .flatten()
                .any(|variable| variable.starts_with(SIGNAL_GROUP_VARIABLE))
                && !config
                    .entrypoint
                    .iter()
                    .chain(&config.cmd)
                    .flatten()
                    .any(|word| has_background_job(word)),
            stop_signal: config.stop_signal.filter(|s| !s.is_empty()).unwrap_or_else(|| "SIGTERM".to_owned()),
            address: address.filter(|address| !address.is_empty()),
            pid: state.pid.and_then(|pid| i32::try_from(pid).ok()).filter(|pid| *pid > 0),
        }
    }

    /// Returns the string that uniquely identifies this run of the container.
    pub(super) fn incarnation(&self) -> String {
        format!("{}@{}", self.id, self.started_at)
    }

    /// Returns the container's current address.
    pub(super) fn endpoint(&self) -> Option<Endpoint> {
        let port: u16 = self.labels.get(PORT_LABEL)?.parse().ok()?;
        let address = self.address.as_ref()?;
        Some(Endpoint { address: format!("{address}:{port}"), incarnation: self.incarnation() })
    }

    /// Returns the host PID of the container's init process and the container's IP address.
    pub(super) fn pid_and_address(&self) -> Option<(i32, IpAddr)> {
        Some((self.pid?, self.address.as_ref()?.parse().ok()?))
    }

    /// Returns whether the container exited less than [`EARLY_EXIT_SECS`] seconds after it started.
    pub(super) fn exited_early(&self) -> bool {
        let start = parse_time(&self.started_at).map(Timestamp::as_second);
        let runtime_secs = self.finished_at.zip(start).map(|(end, start)| end.as_second() - start);
        runtime_secs.is_some_and(|seconds| seconds < EARLY_EXIT_SECS)
    }

    pub(super) fn run_time(&self) -> Millis {
        let end = self.finished_at.unwrap_or_else(Timestamp::now).as_millisecond();
        parse_time(&self.started_at)
            .and_then(|start| (end - start.as_millisecond()).try_into().ok())
            .unwrap_or(0)
    }

    pub(super) fn label(&self, name: &str) -> &str {
        self.labels.get(name).map(String::as_str).unwrap_or_default()
    }

    /// Returns the grace period between the stop signal and SIGKILL.
    pub(super) fn stop_grace(&self) -> Millis {
        self.label(STOP_GRACE_LABEL).parse().unwrap_or(0)
    }
}

/// Parses an engine timestamp. The zero time means "never" and yields `None`.
fn parse_time(text: &str) -> Option<Timestamp> {
    text.parse().ok().filter(|at: &Timestamp| at.as_second() > 0)
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use temps_core::model::{InstanceId, NodeId};

    use super::{
        CLUSTER_LABEL, Container, ENVIRONMENT_LABEL, INSTANCE_LABEL, NODE_LABEL, PORT_LABEL, PROJECT_LABEL,
        ResourceOwner, parse_time,
    };

    #[test]
    fn ownership_requires_matching_labels_and_name() {
        let owner = ResourceOwner { cluster: "0123456789ab".to_owned(), node: NodeId(1) };
        let labels: HashMap<String, String> =
            [(CLUSTER_LABEL, "0123456789ab"), (NODE_LABEL, "n1"), (INSTANCE_LABEL, "i7")]
                .map(|(k, v)| (k.to_owned(), v.to_owned()))
                .into();
        assert_eq!(owner.owned_instance("/temps-0123456789ab-i7", &labels), Some(InstanceId(7)));
        for name in ["", "/temps-0123456789ab-i8", "/temps-0123456789ab-i07", "/x"] {
            assert_eq!(owner.owned_instance(name, &labels), None, "{name}");
        }
        for (label, value) in [
            (CLUSTER_LABEL, "0123456789ac"),
            (NODE_LABEL, "n2"),
            (INSTANCE_LABEL, "i07"),
            (INSTANCE_LABEL, "7"),
        ] {
            let mut foreign_labels = labels.clone();
            foreign_labels.insert(label.to_owned(), value.to_owned());
            assert_eq!(
                owner.owned_instance("/temps-0123456789ab-i7", &foreign_labels),
                None,
                "{label}={value}"
            );
        }
        assert_eq!(owner.owned_instance("/temps-0123456789ab-i7", &HashMap::new()), None);
    }

    #[test]
    fn address_is_on_the_network_of_the_environment() {
        let owner = ResourceOwner { cluster: "0123456789ab".to_owned(), node: NodeId(1) };
        for (case, mode, network) in [
            ("Docker", "8c34", "temps-0123456789ab-n1-shop.production"),
            ("Podman", "bridge", "temps-0123456789ab-n1-shop.production"),
            ("a network of version 0.5", "8c34", "temps-0123456789ab-shop"),
        ] {
            let info = serde_json::json!({
                "Config": { "Labels": { PROJECT_LABEL: "shop", ENVIRONMENT_LABEL: "production", PORT_LABEL: "80" } },
                "HostConfig": { "NetworkMode": mode },
                "NetworkSettings": { "Networks": {
                    network: { "NetworkID": "8c34", "IPAddress": "10.89.0.2" },
                    "bridge": { "NetworkID": "2f25", "IPAddress": "10.88.0.2" },
                } },
            });
            let container = Container::from_inspect(&owner, serde_json::from_value(info).unwrap());
            assert_eq!(container.endpoint().unwrap().address, "10.89.0.2:80", "{case}");
        }
    }

    #[test]
    fn zero_time_parses_as_none() {
        assert_eq!(parse_time("0001-01-01T00:00:00Z"), None);
        assert_eq!(parse_time(""), None);
        assert_eq!(
            parse_time("2024-05-01T10:00:00.123456789Z").map(|t| t.as_millisecond()),
            Some(1_714_557_600_123)
        );
    }
}

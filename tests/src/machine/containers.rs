//! Lists and inspects the containers of an engine.

use std::collections::BTreeMap;
use std::fs;

use bollard::models::ContainerSummary;
use bollard::query_parameters::ListContainersOptionsBuilder;
use serde_json::Value;

use super::Engine;
use crate::cluster::deployment::json_str;
use crate::error::{Result, TestError};
use crate::faults;

/// A container as the engine lists it.
#[derive(Clone, Debug, Default)]
pub struct Container {
    /// The full container ID (64 hex digits).
    pub id: String,
    /// The name, without the leading slash.
    pub name: String,
    /// The image id.
    pub image: String,
    /// The engine's state name, such as `running`.
    pub state: String,
    pub labels: BTreeMap<String, String>,
    /// IP addresses by network name.
    pub addresses: BTreeMap<String, String>,
}

impl Container {
    fn from_summary(summary: ContainerSummary) -> Self {
        let name = summary.names.unwrap_or_default().into_iter().next().unwrap_or_default();
        let networks = summary.network_settings.and_then(|settings| settings.networks).unwrap_or_default();
        let network_address = |(network, endpoint): (String, bollard::models::EndpointSettings)| {
            Some((network, endpoint.ip_address.filter(|address| !address.is_empty())?))
        };
        Self {
            id: summary.id.unwrap_or_default(),
            name: name.trim_start_matches('/').to_owned(),
            image: summary.image_id.unwrap_or_default(),
            state: summary.state.map(|state| state.to_string()).unwrap_or_default(),
            labels: summary.labels.unwrap_or_default().into_iter().collect(),
            addresses: networks.into_iter().filter_map(network_address).collect(),
        }
    }

    /// Returns the value of a `dev.temps.*` label such as `project`, or an empty string.
    #[must_use]
    pub fn label(&self, name: &str) -> &str {
        self.labels.get(&format!("dev.temps.{name}")).map_or("", String::as_str)
    }

    #[must_use]
    pub fn is_running(&self) -> bool {
        self.state == "running"
    }

    /// Returns the container's network name and IP address. Fails if it is not on exactly one network.
    pub fn sole_endpoint(&self) -> Result<(&str, &str)> {
        let mut endpoints = self.addresses.iter();
        match (endpoints.next(), endpoints.next()) {
            (Some((network, address)), None) => Ok((network, address)),
            _ => Err(TestError::new(format!(
                "expected {} to be on exactly one network, found {:?}",
                self.name, self.addresses
            ))),
        }
    }
}

impl Engine {
    /// Returns all containers, including stopped ones.
    pub fn containers(&self) -> Result<Vec<Container>> {
        let options = ListContainersOptionsBuilder::new().all(true).build();
        let containers = self.call("ps", async |docker| docker.list_containers(Some(options)).await)?;
        let mut containers: Vec<_> = containers.into_iter().map(Container::from_summary).collect();
        containers.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(containers)
    }

    /// Returns the containers of a project.
    pub fn containers_of(&self, project: &str) -> Result<Vec<Container>> {
        let mut containers = self.containers()?;
        // Skip the helper containers that exist only to provide DNS names for the project.
        containers
            .retain(|container| container.label("project") == project && container.label("name").is_empty());
        Ok(containers)
    }

    /// Returns the PID of the container's process whose executable is called `name`.
    pub fn find_process(&self, container: &str, name: &str) -> Result<u32> {
        let is_match = |pid: &u32| {
            let cgroups = faults::read_proc_file(*pid, "cgroup");
            let exe = fs::read_link(format!("/proc/{pid}/exe"));
            cgroups.contains(container) && exe.is_ok_and(|exe| exe.ends_with(name))
        };
        let pid = self.pids().into_iter().find(is_match);
        pid.ok_or_else(|| TestError::new(format!("no {name} process is running in {container}")))
    }

    /// Returns a one-line description of a container's state.
    #[must_use]
    pub fn describe_state(&self, container: &str) -> String {
        let details = self.inspect(container).unwrap_or_default();
        let state = details.get("State").cloned().unwrap_or(Value::Null);
        format!("{} {state}", json_str(&details, "Name"))
    }
}

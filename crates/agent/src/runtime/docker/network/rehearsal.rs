//! Creates the loopback-only network for a rehearsal, which is a trial run of the release command against a
//! scratch database server.
//!
//! Each database gets a helper container (a holder) that listens on its own loopback address. The edge
//! forwards those connections to the scratch server. The first holder owns the network namespace and its
//! `/etc/hosts`. The other holders and the release command join that namespace.

use std::net::Ipv4Addr;
use std::time::Duration;

use temps_core::databases::routing::scratch_name;
use temps_core::model::InstanceId;
use temps_core::nodes::assignment::InstanceTask;

use super::holders;
use crate::runtime::docker::DockerRuntime;
use crate::runtime::docker::engine::{EngineError, SLOW_TIMEOUT};

/// Label on a rehearsal's helper container. Its value is the ID of the instance that runs the rehearsal.
const REHEARSAL_LABEL: &str = "dev.temps.rehearsal";
const HOSTNAME: &str = "temps-rehearsal";
const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 1, 0, 1);
const READY_TIMEOUT: Duration = Duration::from_secs(30);

/// Starts one helper container for each database, and returns the Docker network mode for the rehearsal's
/// container: `container:NAME` to join the first helper's network, or `none` if there are no helpers.
pub(super) async fn create_network(
    runtime: &DockerRuntime,
    task: &InstanceTask,
) -> Result<String, EngineError> {
    let instance = task.instance.id;
    let mut mode = "none".to_owned();
    let Some(config) = &runtime.host_name_config else { return Ok(mode) };
    remove_networks(runtime, |id| id == instance).await?;
    let databases: Vec<_> =
        task.scratch_hosts.iter().zip((FIRST_ADDRESS.to_bits()..).map(Ipv4Addr::from_bits)).collect();
    let mut hosts = vec![format!("{HOSTNAME}:{}", Ipv4Addr::LOCALHOST)];
    for ((_, names), address) in &databases {
        hosts.extend(names.iter().map(|name| format!("{name}:{address}")));
    }
    for ((database, _), address) in databases {
        let name = scratch_name(database, instance);
        let container_name = format!("{}-{database}", runtime.owner.container_name(instance));
        let mut body = holders::name_container_config(runtime, config, &mode, task, &name);
        body.networking_config = None;
        body.entrypoint.get_or_insert_default().push(address.to_string());
        body.labels.get_or_insert_default().insert(REHEARSAL_LABEL.to_owned(), instance.0.to_string());
        let host_config = body.host_config.get_or_insert_default();
        host_config.sysctls = None;
        host_config.restart_policy = None;
        if address == FIRST_ADDRESS {
            host_config.extra_hosts = Some(std::mem::take(&mut hosts));
            body.hostname = Some(HOSTNAME.to_owned());
            mode = format!("container:{container_name}");
        }
        holders::start_holder(runtime, &container_name, body).await?;
        holders::await_name(config, task, &name, READY_TIMEOUT).await?;
    }
    Ok(mode)
}

/// Removes the helper containers of each rehearsal for which `has_ended` returns `true`.
pub(in crate::runtime::docker) async fn remove_networks(
    runtime: &DockerRuntime,
    has_ended: impl Fn(InstanceId) -> bool,
) -> Result<(), EngineError> {
    let engine = &runtime.engine;
    let owner = &runtime.owner;
    let labels = [owner.label_filters().as_slice(), &[REHEARSAL_LABEL.to_owned()]].concat();
    for container in engine.list_containers(&labels, SLOW_TIMEOUT).await? {
        let instance =
            container.labels.and_then(|labels| labels.get(REHEARSAL_LABEL)?.parse().ok()).map(InstanceId);
        let Some(instance) = instance.filter(|instance| has_ended(*instance)) else { continue };
        // Check the container's name as well as its label, so that an application's container is never
        // removed here. Such a container can inherit the label from its image.
        let prefix = format!("/{}-", owner.container_name(instance));
        if let Some(id) =
            container.id.filter(|_| container.names.iter().flatten().any(|name| name.starts_with(&prefix)))
        {
            engine.discard_container(&id).await?;
        }
    }
    Ok(())
}

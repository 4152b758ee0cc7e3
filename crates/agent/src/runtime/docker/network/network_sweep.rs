//! Removes unused networks that were left behind. A network is normally removed together with its last
//! container, but that can fail, for example when the engine is busy.

use std::collections::{BTreeSet, HashMap};

use bollard::query_parameters::ListNetworksOptionsBuilder;
use temps_core::databases::is_alive;
use temps_core::model::{ClusterState, InstanceId};

use super::rehearsal;
use crate::runtime::docker::container::{CLUSTER_LABEL, ENVIRONMENT_LABEL, HOST_NAME_LABEL, PROJECT_LABEL};
use crate::runtime::docker::engine::{EngineError, SLOW_TIMEOUT};
use crate::runtime::docker::{DockerRuntime, network};

pub(in crate::runtime::docker) async fn sweep(
    runtime: &DockerRuntime,
    state: &ClusterState,
) -> Result<(), EngineError> {
    let has_ended =
        |id: InstanceId| id.0 <= state.last_ids.instance && !state.instances.get(&id).is_some_and(is_alive);
    rehearsal::remove_networks(runtime, has_ended).await?;
    let engine = &runtime.engine;
    let filters = HashMap::from([("label", vec![format!("{CLUSTER_LABEL}={}", runtime.owner.cluster)])]);
    let options = ListNetworksOptionsBuilder::new().filters(&filters).build();
    let networks =
        engine.call(SLOW_TIMEOUT, |docker| async move { docker.list_networks(Some(options)).await }).await?;
    let containers = engine.list_containers(&filters["label"], SLOW_TIMEOUT).await?;
    let used: BTreeSet<_> = containers
        .iter()
        .filter_map(|container| container.labels.as_ref())
        .filter(|labels| !labels.contains_key(HOST_NAME_LABEL))
        .filter_map(project_and_environment)
        .collect();
    // Keep an environment's network while this node is assigned one of its instances. The instance may have
    // no container yet, for example while its image loads. Removing and recreating the network would be a
    // needless risk: a power loss during the removal can leave some engines older than Docker 24 unable to
    // start (moby/moby#45057). This affects only networks created before Temps 0.16.
    let is_needed = |(project, environment): (&str, &str)| {
        let environment = state.environment(project, environment);
        environment.is_some_and(|e| state.instances_in(e.id).any(|i| i.node == runtime.owner.node))
    };
    for network in &networks {
        if let Some(names) = network.labels.as_ref().and_then(project_and_environment)
            && !used.contains(&names)
            && !is_needed(names)
        {
            network::remove_if_unused(runtime, names).await;
        }
    }
    Ok(())
}

fn project_and_environment(labels: &HashMap<String, String>) -> Option<(&str, &str)> {
    Some((labels.get(PROJECT_LABEL)?, labels.get(ENVIRONMENT_LABEL)?))
}

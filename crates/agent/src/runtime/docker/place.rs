//! What containers of an environment share: their network and their volumes.
//!
//! A network is removed with the last container that was in it.

use std::collections::HashMap;

use bollard::models::{ContainerSummary, Ipam, IpamConfig, Mount, Network, NetworkCreateRequest};
use bollard::query_parameters::{ListContainersOptionsBuilder, ListNetworksOptionsBuilder};

use super::container::{CLUSTER, ENVIRONMENT, NAME, NODE, Owner, PROJECT};
use super::create::labels;
use super::engine::{Engine, EngineError, QUICK, WORK};
use super::{DockerRuntime, holders, subnet};
use crate::runtime::Job;

/// What a container shares with the others of its environment.
pub(super) struct Shared {
    /// The id of the network.
    pub(super) network: String,
    pub(super) volumes: Vec<Mount>,
}

/// Names of a project and of its environment.
type Of<'a> = (&'a str, &'a str);

/// The network of an environment, by id: names of networks are not unique, and the engine starts nothing in one
/// whose name another has, too.
async fn network(engine: &Engine, owner: &Owner, of: Of<'_>) -> Result<String, EngineError> {
    if let Some(id) = the_one(engine, owner, of).await? {
        return Ok(id);
    }
    let mut made = create(engine, owner, of, None).await;
    if made.as_ref().is_err_and(lacks_addresses) {
        for subnet in subnet::free() {
            made = create(engine, owner, of, Some(subnet)).await;
            // The engine may know a network there that has no route.
            if !made.as_ref().is_err_and(|error| error.to_string().contains("overlaps")) {
                break;
            }
        }
    }
    match made {
        // Somebody else was faster.
        Ok(()) | Err(EngineError::Conflict(_)) => {}
        Err(error) => return Err(with_hint(error)),
    }
    the_one(engine, owner, of).await?.ok_or_else(|| EngineError::Away {
        socket: engine.socket().to_string_lossy().into_owned(),
        why: "a network that was just created is gone".to_owned(),
    })
}

/// Makes what an instance shares with others of its environment.
pub(super) async fn prepare(runtime: &DockerRuntime, job: &Job) -> Result<Shared, EngineError> {
    let work = &job.work;
    let network = {
        // One at a time, because the engine lets two networks have one name.
        let _one = runtime.networks.lock().await;
        let network = network(&runtime.engine, &runtime.owner, (&work.project, &work.environment)).await?;
        holders::hold(runtime, &network, work).await?;
        network
    };
    Ok(Shared { network, volumes: runtime.volumes.mounts(job).await? })
}

/// Creates the network, with addresses of this subnet or of the engine's choice.
async fn create(
    engine: &Engine,
    owner: &Owner,
    of: Of<'_>,
    subnet: Option<String>,
) -> Result<(), EngineError> {
    let config = |subnet| vec![IpamConfig { subnet: Some(subnet), ..IpamConfig::default() }];
    let request = NetworkCreateRequest {
        name: owner.network(of),
        driver: Some("bridge".to_owned()),
        labels: Some(network_labels(owner, of)),
        ipam: subnet.map(|subnet| Ipam { config: Some(config(subnet)), ..Ipam::default() }),
        ..NetworkCreateRequest::default()
    };
    engine.ask(WORK, |docker| async move { docker.create_network(request).await }).await.map(drop)
}

/// Whether the engine has given away all addresses that it has for networks.
fn lacks_addresses(error: &EngineError) -> bool {
    let why = error.to_string();
    why.contains("address pool") || why.contains("fully subnetted")
}

fn network_labels(owner: &Owner, (project, environment): Of<'_>) -> HashMap<String, String> {
    let mut all = labels(owner, project);
    all.insert(ENVIRONMENT.to_owned(), environment.to_owned());
    all
}

/// The first one, and from now on the only one.
async fn the_one(engine: &Engine, owner: &Owner, of: Of<'_>) -> Result<Option<String>, EngineError> {
    let mut all = find(engine, owner, of).await?.into_iter();
    let first = all.next();
    for another in all {
        remove(engine, &another).await;
    }
    Ok(first)
}

/// The networks of an environment by id, the oldest first, so that all who look choose the same.
async fn find(engine: &Engine, owner: &Owner, of: Of<'_>) -> Result<Vec<String>, EngineError> {
    let name = owner.network(of);
    // The filter finds parts of names too.
    let filters = HashMap::from([("name", vec![name.as_str()])]);
    let options = ListNetworksOptionsBuilder::new().filters(&filters).build();
    let all = engine.ask(QUICK, |docker| async move { docker.list_networks(Some(options)).await }).await?;
    let named: Vec<Network> = all.into_iter().filter(|n| n.name.as_ref() == Some(&name)).collect();
    let wanted = network_labels(owner, of);
    let is_ours = |network: &&Network| {
        let has = network.labels.clone().unwrap_or_default();
        wanted.iter().all(|(name, value)| has.get(name) == Some(value))
    };
    if named.iter().any(|network| !is_ours(&network)) {
        return Err(EngineError::Refused(format!(
            "the network {name} exists and is not of this cluster: remove or rename it"
        )));
    }
    let mut ours: Vec<_> = named.into_iter().map(|n| (n.created, n.id)).collect();
    ours.sort();
    Ok(ours.into_iter().filter_map(|(_, id)| id).collect())
}

fn with_hint(error: EngineError) -> EngineError {
    match error {
        EngineError::Refused(why) if why.contains("address pool") || why.contains("overlaps") => {
            EngineError::Refused(format!(
                "{why} (each environment has a network: allow more with default-address-pools in the engine's \
             configuration, or remove networks that nobody uses)"
            ))
        }
        other => other,
    }
}

/// The containers that hold the names of an environment, where it is known to have no others.
async fn only_holders(engine: &Engine, owner: &Owner, of: Of<'_>) -> Option<Vec<ContainerSummary>> {
    let (project, environment) = of;
    let wanted = [
        format!("{CLUSTER}={}", owner.cluster),
        format!("{NODE}={}", owner.node),
        format!("{PROJECT}={project}"),
        format!("{ENVIRONMENT}={environment}"),
    ];
    let filters = HashMap::from([("label", wanted.to_vec())]);
    let options = ListContainersOptionsBuilder::new().all(true).filters(&filters).build();
    let left = engine.ask(QUICK, |docker| async move { docker.list_containers(Some(options)).await }).await;
    let holds = |container: &ContainerSummary| {
        container.labels.as_ref().is_some_and(|labels| labels.contains_key(NAME))
    };
    left.ok().filter(|left| left.iter().all(holds))
}

/// Removes an environment's network unless containers of the environment are left.
pub(super) async fn leave(runtime: &DockerRuntime, of: Of<'_>) {
    let (engine, owner, (project, _)) = (&*runtime.engine, &runtime.owner, of);
    // Mostly some are left. Then this need not wait for all starts, nor the next starts for this.
    if only_holders(engine, owner, of).await.is_none() {
        return;
    }
    // Where something is being started, its network stays, and is looked at again with the next removal.
    let Ok(_alone) = tokio::time::timeout(QUICK, runtime.places.write()).await else { return };
    let Some(left) = only_holders(engine, owner, of).await else { return };
    for id in left.iter().filter_map(|container| container.id.as_deref()) {
        if let Err(error) = holders::remove(engine, id).await {
            tracing::debug!(container = id, %error, "a container that held a name stays");
        }
    }
    if let Ok(ids) = find(engine, owner, of).await {
        for id in ids {
            remove(engine, &id).await;
        }
        // Until version 0.5 all environments of a project had one network.
        remove(engine, &format!("temps-{}-{project}", owner.cluster)).await;
    }
}

async fn remove(engine: &Engine, id: &str) {
    // Who still needs it keeps it: the engine removes no network that is in use.
    if let Err(error) = engine.ask(WORK, |docker| async move { docker.remove_network(id).await }).await {
        tracing::debug!(network = id, %error, "network not removed");
    }
}

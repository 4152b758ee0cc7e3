//! Lists the volumes that remain on the nodes after an environment is removed. The engine's names are known only to
//! the node that stores the volumes.

use futures_util::future::join_all;
use temps_core::history::Resolution;
use temps_core::model::{Environment, EnvironmentId, Node};
use temps_wire::proto::{NodeUsageRequest, RemainingVolume};

use crate::context::ApiContext;
use crate::handlers::monitoring::history::await_peer_response;

/// Returns the volumes of one or all environments of a project. Preview volumes are omitted, because they are
/// deleted with the preview.
pub(crate) async fn list(
    context: &ApiContext,
    project: &str,
    environment: Option<&str>,
) -> Vec<RemainingVolume> {
    let state = context.read_best_effort().await.state;
    let Some(project) = state.project(project) else { return Vec::new() };
    let is_selected = |e: &&Environment| e.preview.is_none() && environment.is_none_or(|name| e.name == name);
    let environments = state.environments_of(project.id).filter(is_selected);
    let locations = environments
        .filter_map(|environment| Some((environment, state.nodes.get(&environment.volume_node?)?)));
    let queries = locations.map(|(environment, node)| async move {
        let to_volume =
            |name| RemainingVolume { environment: environment.name.clone(), node: node.name.clone(), name };
        match volume_names(context, node, environment.id).await {
            Some(names) => names.into_iter().map(Some).map(to_volume).collect(),
            None => vec![to_volume(None)],
        }
    });
    join_all(queries).await.concat()
}

async fn volume_names(context: &ApiContext, node: &Node, environment: EnvironmentId) -> Option<Vec<String>> {
    if node.id == context.ledger.node() {
        return context.volumes.list(environment).await;
    }
    let request = NodeUsageRequest {
        environment: environment.0,
        step_s: Resolution::TenSeconds.seconds(),
        with_volumes: true,
        ..NodeUsageRequest::default()
    };
    let mut client = context.peers.bulk_client(node.id, &node.control_addr);
    let usage = await_peer_response(node, client.node_usage(request)).await.ok()?;
    usage.volumes_listed.then_some(usage.volumes)
}

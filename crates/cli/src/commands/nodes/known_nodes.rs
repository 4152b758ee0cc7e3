//! Caches the endpoints of a cluster's nodes at login, and refreshes them periodically.

use std::time::Duration;

use temps_wire::client::Client;
use temps_wire::proto::Node;
use tokio::time::timeout;

use crate::commands::Console;
use crate::settings::Origin;

pub(super) use temps_deploy::connection::fetch_nodes;

/// Timeout for listing the nodes. It is short because the user's command has already finished.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(1);

/// Fetches the cluster's nodes and caches their endpoints under `context`. Returns no nodes if that fails.
pub(in crate::commands) async fn refresh(console: &mut Console, client: &Client, context: &str) -> Vec<Node> {
    let nodes = try_fetch_nodes(client).await;
    store(console, context, &nodes);
    nodes
}

/// Returns all nodes, or none if the cluster does not respond promptly.
pub(in crate::commands) async fn try_fetch_nodes(client: &Client) -> Vec<Node> {
    timeout(REFRESH_TIMEOUT, fetch_nodes(client)).await.ok().and_then(Result::ok).unwrap_or_default()
}

/// Caches the endpoints of `nodes`, for commands that have already fetched the node list.
pub(super) fn cache_endpoints(console: &mut Console, nodes: &[Node]) {
    if let Some(context) = active_context(console) {
        store(console, &context, nodes);
    }
}

/// Returns the context that supplies the endpoints, or `None` if the endpoints come from a flag or
/// environment variable.
fn active_context(console: &Console) -> Option<String> {
    matches!(console.settings.endpoints().origin, Origin::File(_)).then(|| console.settings.context().value)
}

fn store(console: &mut Console, context: &str, nodes: &[Node]) {
    let endpoints: Vec<String> =
        nodes.iter().map(|node| node.control.clone()).filter(|control| !control.is_empty()).collect();
    if !endpoints.is_empty() {
        let path = console.settings.paths.nodes.clone();
        console.settings.node_cache.store(context, endpoints, &path);
    }
}

/// Refreshes the cached endpoints if they are stale. Runs after a command finishes.
pub(in crate::commands) async fn refresh_if_stale(console: &mut Console) {
    let is_stale =
        |context: &String| !console.settings.node_cache.is_fresh(context, &console.settings.paths.nodes);
    let Some(context) = active_context(console).filter(is_stale) else { return };
    if let Ok(client) = console.client() {
        refresh(console, &client, &context).await;
    }
}

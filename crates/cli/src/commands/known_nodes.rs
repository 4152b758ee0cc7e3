//! Learns the nodes of a cluster, at the login and from time to time afterwards.

use std::time::Duration;

use temps_wire::client::Client;
use temps_wire::proto::Node;
use tokio::time::timeout;

use super::{Console, nodes};
use crate::settings::Origin;

/// The longest time to wait for the nodes, as the command itself is done already.
const PATIENCE: Duration = Duration::from_secs(1);

/// Asks the cluster of a context for its nodes, and stores their endpoints.
pub(super) async fn learn(console: &mut Console, client: &Client, context: &str) {
    let Ok(Ok(nodes)) = timeout(PATIENCE, nodes::all(client)).await else { return };
    store(console, context, &nodes);
}

/// Stores nodes that a command has listed anyway.
pub(super) fn keep(console: &mut Console, nodes: &[Node]) {
    if let Some(context) = context(console) {
        store(console, &context, nodes);
    }
}

/// The context from which the endpoints come, unless a flag or a variable gave them.
fn context(console: &Console) -> Option<String> {
    matches!(console.settings.endpoints().origin, Origin::File(_)).then(|| console.settings.context().value)
}

fn store(console: &mut Console, context: &str, nodes: &[Node]) {
    let endpoints: Vec<String> =
        nodes.iter().map(|node| node.control.clone()).filter(|control| !control.is_empty()).collect();
    if !endpoints.is_empty() {
        let path = console.settings.places.nodes.clone();
        console.settings.learned.keep(context, endpoints, &path);
    }
}

/// Asks again after a command, unless what is stored is fresh.
pub(super) async fn go_on(console: &mut Console) {
    let is_stale =
        |context: &String| !console.settings.learned.is_fresh(context, &console.settings.places.nodes);
    let Some(context) = context(console).filter(is_stale) else { return };
    if let Ok(client) = console.client() {
        learn(console, &client, &context).await;
    }
}

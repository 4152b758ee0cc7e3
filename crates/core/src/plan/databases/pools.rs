//! Runs a connection pool on each node that has clients of the database, and replaces pools that have an old
//! image.

use std::collections::BTreeSet;

use super::run;
use crate::command::DatabaseStep;
use crate::databases::DatabaseView;
use crate::model::{DatabasePart, Instance, NodeStatus};

pub(super) fn plan(view: DatabaseView<'_>) -> Option<DatabaseStep> {
    let clients = view.pool_clients();
    if let Some(pool) = view.pools().find(|pool| is_unused(view, *pool, &clients)) {
        return Some(DatabaseStep::Remove(pool));
    }
    view.image()?;
    let nodes: BTreeSet<_> = clients.iter().map(|i| i.node).collect();
    let mut missing =
        nodes.into_iter().filter(|node| view.serving_pool(*node).is_none()).map(DatabasePart::Pool);
    missing.find(|pool| view.environment(*pool).is_none()).map(run).or_else(|| replace(view))
}

fn is_unused(view: DatabaseView<'_>, pool: DatabasePart, clients: &[&Instance]) -> bool {
    let Some(node) = pool.pool_node().and_then(|id| view.state.nodes.get(&id)) else { return true };
    if node.status != NodeStatus::Up {
        return false;
    }
    let oldest_client = clients.iter().filter(|i| i.node == node.id).map(|i| i.id).min();
    if let Some(last) = view.last_client(pool) {
        return oldest_client.is_none_or(|oldest| oldest > last);
    }
    let is_wanted = view.database.all_links().any(|(_, link)| link.is_pooled);
    match oldest_client {
        Some(_) => view.is_outdated(pool) && view.serving_pool(node.id) != Some(pool),
        None => node.draining || !is_wanted || view.is_outdated(pool),
    }
}

/// Starts the successor of an outdated pool, and retires the old pool once the successor is ready. The
/// successor's first report shows that it is ready, because a pool reports only once it accepts connections.
fn replace(view: DatabaseView<'_>) -> Option<DatabaseStep> {
    // Do not replace pools during a switchover. The switchover has to pause the clients of every pool, and a
    // pool that is still starting would delay it.
    view.pool_replacements().filter(|_| view.database.switch.is_none()).find_map(|(pool, successor)| {
        if view.environment(successor).is_none() {
            return Some(run(successor));
        }
        let is_ready =
            view.speaks_protocol(successor) && view.instance(successor).is_some_and(Instance::is_serving);
        is_ready.then_some(DatabaseStep::RetirePool(pool))
    })
}

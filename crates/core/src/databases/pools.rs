//! The connection pools of a database, and their clients.
//!
//! A pool is never restarted, because closing a client's connection may fail a request. Instead, a second
//! pool starts beside the old one and gets all new connections. The old pool is then called retired. It keeps
//! running until every instance that may be connected to it has exited.

use std::collections::BTreeSet;

use super::routing::users_of_link;
use super::{DatabaseView, is_alive};
use crate::model::{DatabasePart, EnvironmentStatus, Instance, InstanceId, NodeId, NodeStatus};

impl<'a> DatabaseView<'a> {
    pub(crate) fn pools(self) -> impl Iterator<Item = DatabasePart> + use<'a> {
        self.parts().filter(|part| part.pool_node().is_some())
    }

    /// Returns how many connections each pool may open to PostgreSQL. Temps reserves 15 of `max_connections`,
    /// and divides three quarters of the rest among the nodes that have a pool. The result is between 2 and
    /// 50.
    #[must_use]
    pub fn pool_connections(self) -> u64 {
        let nodes: BTreeSet<_> = self.parts().filter_map(DatabasePart::pool_node).collect();
        (self.database.settings.max_connections().saturating_sub(15) * 3 / 4 / nodes.len().max(1) as u64)
            .clamp(2, 50)
    }

    /// Returns the pool that gets a node's new connections.
    pub(crate) fn serving_pool(self, node: NodeId) -> Option<DatabasePart> {
        let pools = [DatabasePart::Pool(node), DatabasePart::AlternatePool(node)].into_iter();
        pools
            .filter_map(|pool| Some((self.environment(pool)?, pool)))
            .filter(|(e, _)| {
                !self.database.retired_pools.contains_key(&e.id)
                    && !matches!(e.status, EnvironmentStatus::Removing { .. })
            })
            .min_by_key(|(environment, _)| environment.id)
            .map(|(_, pool)| pool)
    }

    /// For a retired pool, returns the newest instance that may still be connected to it.
    pub(crate) fn last_client(self, pool: DatabasePart) -> Option<InstanceId> {
        self.database.retired_pools.get(&self.environment(pool)?.id).copied()
    }

    /// Returns the outdated pools that can be replaced now, each paired with its successor.
    pub fn pool_replacements(self) -> impl Iterator<Item = (DatabasePart, DatabasePart)> + use<'a> {
        self.pools().filter_map(move |pool| {
            let node =
                self.state.nodes.get(&pool.pool_node()?).filter(|node| node.status == NodeStatus::Up)?.id;
            let successor = if pool == DatabasePart::Pool(node) {
                DatabasePart::AlternatePool(node)
            } else {
                DatabasePart::Pool(node)
            };
            let is_due =
                self.is_outdated(pool) && self.serving_pool(node) == Some(pool) && self.has_current_copies();
            (is_due && self.last_client(successor).is_none()).then_some((pool, successor))
        })
    }

    /// Returns the running instances that may connect to the pool of their node.
    pub(crate) fn pool_clients(self) -> Vec<&'a Instance> {
        let state = self.state;
        let database = self.database;
        let mut clients = Vec::new();
        // Check the variables too. A running instance, or a release restored by a rollback, may still have a
        // pooled URL from a link that has since changed.
        let has_url = |i: &Instance| {
            let mut values = state.releases.get(&i.release).into_iter().flat_map(|r| r.variables.values());
            values.any(|value| database.parse_url(&value.0).is_some_and(|url| url.is_pooled))
        };
        for id in database.links.keys() {
            let is_pooled = database.links_of(*id).any(|link| link.is_pooled);
            let instances = users_of_link(state, *id).flat_map(|id| state.instances_in(id));
            clients.extend(instances.filter(|i| is_alive(i) && (is_pooled || has_url(i))));
        }
        clients
    }
}

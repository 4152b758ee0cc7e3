//! Routing table lookups for the internal host names that containers use.

use std::net::SocketAddr;
use std::rc::Rc;

use temps_core::model::{InstanceId, NodeId};
use temps_core::routing::table::{InternalHostname, Service};

use super::Worker;
use crate::names::InternalName;
use crate::names::relay::ProcessKey;
use crate::routing::reach::Liveness;
use crate::upstream::peer_client::PeerLink;

impl Worker {
    pub(crate) fn resolve_name(&self, name: &InternalName) -> Option<InternalHostname> {
        let table = self.table.borrow();
        table.as_ref()?.names.get(name.environment).iter().find(|entry| entry.name == name.name).cloned()
    }

    /// Returns the local instances that accept connections, rotated by a random offset.
    pub(crate) fn local_instances(&self, process: &ProcessKey) -> Vec<(InstanceId, SocketAddr)> {
        let table = self.table.borrow();
        let Some(service) = table.as_ref().and_then(|table| table.service(process)) else {
            return Vec::new();
        };
        let local_targets = service.local_targets.iter().filter(|target| !target.draining);
        let mut instances: Vec<_> = local_targets
            .filter_map(|target| {
                let address: SocketAddr = target.endpoint.address.parse().ok()?;
                Some((target.instance, SocketAddr::new(address.ip(), service.port.unwrap_or(address.port()))))
            })
            .collect();
        if !instances.is_empty() {
            let start_index = rand::random_range(0..instances.len());
            instances.rotate_left(start_index);
        }
        instances
    }

    /// Returns whether the routing table has the service, and `predicate` holds for it.
    pub(crate) fn service_matches(
        &self,
        process: &ProcessKey,
        predicate: impl FnOnce(&Service) -> bool,
    ) -> bool {
        self.table.borrow().as_ref().and_then(|table| table.service(process)).is_some_and(predicate)
    }

    pub(crate) fn is_singleton(&self, process: &ProcessKey) -> bool {
        self.service_matches(process, |service| service.is_singleton)
    }

    /// Returns whether a node answers no pings, or has left the cluster.
    pub(crate) fn is_unreachable(&self, node: NodeId) -> bool {
        let table = self.table.borrow();
        let peer = table.as_ref().and_then(|table| table.peers.get(&node));
        peer.is_none_or(|peer| peer.reachability.is_at_least(Liveness::Unreachable))
    }

    /// Returns links to the other nodes whose instances accept connections.
    pub(crate) fn peer_links(&self, process: &ProcessKey) -> Vec<Rc<PeerLink>> {
        let table = self.table.borrow();
        let Some(table) = table.as_ref() else { return Vec::new() };
        let nodes = table.service(process).into_iter().flat_map(|service| &service.nodes);
        nodes.filter_map(|node| table.peers.get(node)).map(|peer| self.link(peer)).collect()
    }
}

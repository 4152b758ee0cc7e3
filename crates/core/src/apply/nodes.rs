//! Applies changes to the cluster's nodes. This file handles cordoning, draining and removing a node.

pub(super) mod addresses;
pub(super) mod authority;
pub(super) mod cluster;
pub(super) mod degraded;
pub(super) mod reboot;
pub(super) mod report;

use super::{ApplyContext, ApplyResult, done, not_found, unchanged};
use crate::command::Rejection;
use crate::model::{DesiredState, EventKind, Instance, Node, NodeId};
use crate::nodes::drain::{self, Departure};
use crate::nodes::removal;

impl ApplyContext<'_> {
    pub(super) fn cordon(&mut self, id: NodeId) -> ApplyResult {
        let node = self.node_mut(id)?;
        let cordoned_after_reboot =
            node.rebooting.as_mut().map(|reboot| std::mem::replace(&mut reboot.stay_cordoned, true));
        if cordoned_after_reboot.unwrap_or(node.cordoned) {
            return unchanged();
        }
        node.cordoned = true;
        self.broadcast_event(&EventKind::NodeCordoned { node: id, actor: self.actor.to_owned() });
        done()
    }

    pub(super) fn uncordon(&mut self, id: NodeId) -> ApplyResult {
        let node = self.node_mut(id)?;
        if !node.cordoned && !node.draining {
            return unchanged();
        }
        (node.cordoned, node.draining, node.drained) = (false, false, false);
        node.rebooting = None;
        self.reset_stability(id);
        self.update_node_health();
        self.broadcast_event(&EventKind::NodeUncordoned { node: id, actor: self.actor.to_owned() });
        done()
    }

    pub(super) fn drain_node(&mut self, id: NodeId) -> ApplyResult {
        let node = self.node_mut(id)?;
        if let Some(reboot) = node.rebooting.as_mut().filter(|reboot| !reboot.keep_draining) {
            (reboot.stay_cordoned, reboot.keep_draining) = (true, true);
            return done();
        }
        if node.draining {
            return unchanged();
        }
        let stuck_envs = drain::stuck_environments(self.state, id, Departure::Drain);
        if !stuck_envs.is_empty() {
            return Err(Rejection::Conflict { reason: drain::refusal_message(self.state, id, &stuck_envs) });
        }
        let node = self.node_mut(id)?;
        (node.cordoned, node.draining, node.drained) = (true, true, false);
        self.broadcast_event(&EventKind::NodeDraining { node: id, actor: self.actor.to_owned() });
        done()
    }

    /// Removes a node permanently and marks its instances as `Gone`. The cluster no longer waits for the
    /// node.
    pub(super) fn remove_node(&mut self, id: NodeId, force: bool) -> ApplyResult {
        removal::check(self.state, id, force)?;
        if !self.delete_node(id) {
            return unchanged();
        }
        self.start_drain_timers();
        done()
    }

    /// Deletes a node from the cluster state. Returns whether the node existed.
    pub(super) fn delete_node(&mut self, id: NodeId) -> bool {
        let Some(node) = self.state.nodes.remove(&id) else { return false };
        self.forget_volumes_on(id);
        let orphaned_envs: Vec<_> =
            self.state.environments.values().filter(|e| e.volume_node == Some(id)).map(|e| e.id).collect();
        for address in self.state.addresses.values_mut() {
            address.offers.remove(&id);
        }
        let is_on_node = |i: &Instance| i.node == id && i.desired != DesiredState::Gone;
        self.state.instances.update_where(is_on_node, |instance| instance.desired = DesiredState::Gone);
        self.state
            .environments
            .update_where(|e| e.volume_node == Some(id), |environment| environment.volume_node = None);
        self.state.removed_nodes.insert(id, node.name.clone());
        self.broadcast_event(&EventKind::NodeRemoved {
            node: id,
            name: node.name.clone(),
            actor: self.actor.to_owned(),
        });
        if self.format.waits_for_lost_volumes() {
            orphaned_envs.into_iter().for_each(|environment| self.mark_volumes_lost(environment, id));
        }
        self.update_node_health();
        true
    }

    pub(super) fn node_mut(&mut self, id: NodeId) -> Result<&mut Node, Rejection> {
        self.state.nodes.get_mut(&id).ok_or_else(|| not_found(format!("node {id}")))
    }

    /// Emits `NodeDrained` once when a draining node has no instances left. Clears the node's `drained` flag
    /// if it has instances again.
    pub(super) fn update_drained_flags(&mut self) {
        let draining_nodes = self.state.nodes.values().filter(|n| n.draining);
        let changed_nodes: Vec<_> = draining_nodes
            .map(|n| (n.id, n.drained, drain::is_drained(self.state, n.id)))
            .filter(|(_, was_drained, is_empty)| was_drained != is_empty)
            .collect();
        for (id, _, is_empty) in changed_nodes {
            if let Some(node) = self.state.nodes.get_mut(&id) {
                node.drained = is_empty;
            }
            if is_empty {
                self.broadcast_event(&EventKind::NodeDrained { node: id });
            }
        }
    }

    /// Emits a cluster-wide event as a standalone event, and adds a copy to the timeline of every active
    /// deployment.
    pub(super) fn broadcast_event(&mut self, event: &EventKind) {
        self.emit(None, None, event.clone());
        let deployments = self.state.active_deployments();
        for (deployment, environment) in deployments.map(|d| (d.id, d.environment)).collect::<Vec<_>>() {
            self.emit(Some(deployment), Some(environment), event.clone());
        }
    }
}

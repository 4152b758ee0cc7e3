//! Machines that are emptied, and that leave for good.

use super::{Answer, Change, done, not_found, unchanged};
use crate::command::Rejection;
use crate::model::{Instance, Node, NodeId, Want, What};
use crate::version::MACHINES;
use crate::{drain, removal};

impl Change<'_> {
    pub(super) fn cordon(&mut self, id: NodeId) -> Answer {
        let node = self.known_node(id)?;
        let afterwards = node.rebooting.as_mut().map(|reboot| std::mem::replace(&mut reboot.cordoned, true));
        if afterwards.unwrap_or(node.cordoned) {
            return unchanged();
        }
        node.cordoned = true;
        self.tell_all(&What::NodeCordoned { node: id, by: self.by.to_owned() });
        done()
    }

    pub(super) fn uncordon(&mut self, id: NodeId) -> Answer {
        let node = self.known_node(id)?;
        if !node.cordoned && !node.draining {
            return unchanged();
        }
        (node.cordoned, node.draining, node.drained) = (false, false, false);
        node.rebooting = None;
        self.unsettle(id);
        self.review_nodes();
        self.tell_all(&What::NodeUncordoned { node: id, by: self.by.to_owned() });
        done()
    }

    pub(super) fn drain_node(&mut self, id: NodeId) -> Answer {
        let node = self.known_node(id)?;
        if let Some(reboot) = node.rebooting.as_mut().filter(|reboot| !reboot.draining) {
            (reboot.cordoned, reboot.draining) = (true, true);
            return done();
        }
        if node.draining {
            return unchanged();
        }
        let stuck = drain::stuck(self.state, id);
        if !stuck.is_empty() {
            return Err(Rejection::Conflict { why: drain::refusal(self.state, id, &stuck) });
        }
        let node = self.known_node(id)?;
        (node.cordoned, node.draining, node.drained) = (true, true, false);
        self.tell_all(&What::NodeDraining { node: id, by: self.by.to_owned() });
        done()
    }

    /// Nobody waits for it, and nothing that ran there counts or comes back.
    pub(super) fn remove_node(&mut self, id: NodeId, force: bool) -> Answer {
        removal::check(self.state, id, force)?;
        if !self.forget_node(id) {
            return unchanged();
        }
        self.time_drains();
        done()
    }

    /// Whether there was such a node.
    pub(super) fn forget_node(&mut self, id: NodeId) -> bool {
        let Some(node) = self.state.nodes.remove(&id) else { return false };
        let homeless: Vec<_> =
            self.state.environments.values().filter(|e| e.home == Some(id)).map(|e| e.id).collect();
        for address in self.state.addresses.values_mut() {
            address.offers.remove(&id);
        }
        let was_there = |i: &Instance| i.node == id && i.want != Want::Gone;
        self.state.instances.change_where(was_there, |instance| instance.want = Want::Gone);
        self.state.environments.change_where(|e| e.home == Some(id), |environment| environment.home = None);
        self.state.removed.insert(id, node.name.clone());
        self.tell_all(&What::NodeRemoved { node: id, name: node.name.clone(), by: self.by.to_owned() });
        if self.version >= MACHINES {
            homeless.into_iter().for_each(|environment| self.lose_volumes(environment, id));
        }
        self.review_nodes();
        true
    }

    pub(super) fn known_node(&mut self, id: NodeId) -> Result<&mut Node, Rejection> {
        self.state.nodes.get_mut(&id).ok_or_else(|| not_found(format!("node {id}")))
    }

    /// Tells once that nothing is left on a node that is drained. What comes back to it is moved again.
    pub(super) fn tell_drained(&mut self) {
        let draining = self.state.nodes.values().filter(|n| n.draining);
        let changed: Vec<_> = draining
            .map(|n| (n.id, n.drained, drain::is_empty(self.state, n.id)))
            .filter(|(_, told, empty)| told != empty)
            .collect();
        for (id, _, empty) in changed {
            if let Some(node) = self.state.nodes.get_mut(&id) {
                node.drained = empty;
            }
            if empty {
                self.tell_all(&What::NodeDrained { node: id });
            }
        }
    }

    /// Emits an event that concerns everybody: into the timelines of all live deployments, too.
    pub(super) fn tell_all(&mut self, what: &What) {
        self.emit(None, None, what.clone());
        let live = self.state.live_deployments();
        for (deployment, environment) in live.map(|d| (d.id, d.environment)).collect::<Vec<_>>() {
            self.emit(Some(deployment), Some(environment), what.clone());
        }
    }
}

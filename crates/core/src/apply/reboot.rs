//! Reboots: a node is drained, its absence alarms nobody, and afterwards it takes instances as it did before.

use super::{Answer, Change, done, unchanged};
use crate::command::{Reboot, Rejection};
use crate::model::{ClusterState, MachineEvent, NodeId, NodeStatus, Rebooting, What};
use crate::{drain, reach};

impl Change<'_> {
    pub(super) fn reboot(&mut self, step: Reboot) -> Answer {
        match step {
            Reboot::Begin { node, force } => {
                if self.known_node(node)?.rebooting.is_some() {
                    return unchanged();
                }
                check(self.state, node, force).map_err(|why| Rejection::Conflict { why })?;
                self.begin_reboot(node, Some(self.by.to_owned()))
            }
            Reboot::Shutdown { node } => self.begin_reboot(node, None),
            Reboot::End { node: id } => {
                let node = self.known_node(id)?;
                let Some(reboot) = node.rebooting.take() else { return unchanged() };
                (node.cordoned, node.draining) = (reboot.cordoned, reboot.draining);
                node.drained &= reboot.draining;
                self.unsettle(id);
                self.review_nodes();
                self.tell_all(&What::Machine { change: MachineEvent::NodeRebooted { node: id } });
                done()
            }
        }
    }

    fn begin_reboot(&mut self, id: NodeId, by: Option<String>) -> Answer {
        let since = self.state.clock;
        let node = self.known_node(id)?;
        if node.rebooting.is_some() {
            return unchanged();
        }
        let (cordoned, draining) = (node.cordoned, node.draining);
        node.rebooting =
            Some(Rebooting { requested: by.is_some(), since, overdue: false, cordoned, draining });
        (node.cordoned, node.draining) = (true, true);
        self.review_nodes();
        self.tell_all(&What::Machine { change: MachineEvent::NodeRebooting { node: id, by } });
        done()
    }

    pub(super) fn report_overdue(&mut self, id: NodeId) {
        let reboot = self.state.nodes.get_mut(&id).and_then(|node| node.rebooting.as_mut());
        if reboot.is_some_and(|reboot| !std::mem::replace(&mut reboot.overdue, true)) {
            self.tell_all(&What::Machine { change: MachineEvent::NodeOverdue { node: id } });
        }
    }
}

/// One machine at a time, and none while the cluster is a machine short.
fn check(state: &ClusterState, id: NodeId, force: bool) -> Result<(), String> {
    let name = state.node_name(id);
    for node in state.nodes.values() {
        let other = &node.name;
        if node.rebooting.is_some() {
            return Err(format!(
                "{other} is rebooting; wait until it is back, or cancel that with `temps nodes uncordon {other}`"
            ));
        }
        if node.status == NodeStatus::Lost {
            return Err(format!("{other} is lost; bring it back or remove it before {name} reboots"));
        }
    }
    let mut troubled = state
        .up()
        .filter(|node| node.id != id && !force)
        .filter_map(|node| Some((node, reach::problem(state, node)?)));
    if let Some((node, problem)) = troubled.next() {
        return Err(format!(
            "{} has a problem ({problem}); fix that before {name} reboots, or use --force",
            node.name
        ));
    }
    let stuck = drain::stuck(state, id);
    if force || stuck.is_empty() {
        return Ok(());
    }
    let each = stuck.iter().map(|stuck| {
        let application = drain::called(state, state.environments.get(&stuck.environment));
        format!("{application}: {}", stuck.why.sentence(&name))
    });
    Err(format!(
        "some applications cannot leave {name}, and would be down while it reboots ({}); accept that with --force",
        each.collect::<Vec<_>>().join("; ")
    ))
}

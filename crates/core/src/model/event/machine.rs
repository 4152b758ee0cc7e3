//! Events about the health of nodes, reboots and public addresses.

use serde::{Deserialize, Serialize};

use crate::model::NodeId;

/// What happened to a node or a public address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "kind")]
pub enum MachineEvent {
    /// A node has had a problem for some time.
    NodeTrouble {
        /// The node.
        node: NodeId,
        /// The problem, for a person.
        why: String,
    },
    /// That problem is over.
    NodeRecovered {
        /// The node.
        node: NodeId,
    },
    /// A node is drained for a reboot or a shutdown.
    NodeRebooting {
        /// The node.
        node: NodeId,
        /// Who asked; `None` if its system is shutting down.
        by: Option<String>,
    },
    /// It is back.
    NodeRebooted {
        /// The node.
        node: NodeId,
    },
    /// It has not come back in time.
    NodeOverdue {
        /// The node.
        node: NodeId,
    },
    /// A public address leads to other nodes.
    AddressMoved {
        /// The IP address or DNS name.
        address: String,
        /// Where it leads now.
        nodes: Vec<NodeId>,
    },
    /// A provider did not change a public address, for the first time in a row.
    AddressFailed {
        /// The IP address or DNS name.
        address: String,
        /// The provider's error.
        why: String,
    },
}

impl MachineEvent {
    /// Whether it belongs to the history of a node.
    #[must_use]
    pub fn concerns(&self, id: NodeId) -> bool {
        match self {
            Self::NodeTrouble { node, .. }
            | Self::NodeRecovered { node }
            | Self::NodeRebooting { node, .. }
            | Self::NodeRebooted { node }
            | Self::NodeOverdue { node } => *node == id,
            Self::AddressMoved { nodes, .. } => nodes.contains(&id),
            Self::AddressFailed { .. } => false,
        }
    }

    pub(super) fn line(&self, name: &dyn Fn(NodeId) -> String) -> String {
        match self {
            Self::NodeTrouble { node, why } => format!("Node {} is degraded: {why}", name(*node)),
            Self::NodeRecovered { node } => format!("Node {} recovered", name(*node)),
            Self::NodeRebooting { node, by: Some(by) } => {
                format!("Node {} draining for a reboot, requested by {by}", name(*node))
            }
            Self::NodeRebooting { node, by: None } => {
                format!("Node {} draining, as its system is shutting down", name(*node))
            }
            Self::NodeRebooted { node } => format!("Node {} is back from its reboot", name(*node)),
            Self::NodeOverdue { node } => {
                format!("Node {} lost: it has not come back from its reboot or shutdown", name(*node))
            }
            Self::AddressMoved { address, nodes } => {
                let nodes: Vec<_> = nodes.iter().map(|node| name(*node)).collect();
                format!("Address {address} leads to {}", nodes.join(", "))
            }
            Self::AddressFailed { address, why } => format!("Address {address} could not be updated: {why}"),
        }
    }
}

//! Reboots and shutdowns of machines.

use serde::{Deserialize, Serialize};

use crate::model::NodeId;

/// A step of a reboot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reboot {
    /// Drains a node, which then reboots its machine. Refused while another node is away.
    Begin {
        /// The node.
        node: NodeId,
        /// Even if applications that can run nowhere else are down meanwhile.
        force: bool,
    },
    /// Drains a node whose system is shutting down. Never refused.
    Shutdown {
        /// The node.
        node: NodeId,
    },
    /// The node is back, and takes instances as it did before.
    End {
        /// The node.
        node: NodeId,
    },
}

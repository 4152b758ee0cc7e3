//! Commands for public addresses, which are identified by their normalised IP address or DNS name.

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::Basis;
use crate::model::{AddressMethod, Index, NodeId};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AddressCommand {
    /// Adds an address, or replaces its settings.
    Add {
        address: String,
        /// How the address is moved between nodes.
        method: AddressMethod,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        basis: Option<Basis>,
    },
    /// Stops managing an address. The provider keeps its last configuration.
    Remove { address: String },
    /// Records whether a node is able to host a virtual IP.
    Offer {
        address: String,
        node: NodeId,
        /// `Err` with the reason if the node cannot host the address.
        offer: Result<(), String>,
    },
    /// Assigns the address to the nodes that the leader chose.
    Assign {
        address: String,
        /// The address's epoch when the leader made this decision. A stale epoch is rejected.
        epoch: Index,
        /// The nodes that the address should point to.
        nodes: BTreeSet<NodeId>,
    },
    /// Records the result of applying an address assignment.
    Applied {
        address: String,
        /// Epoch of the assignment that was applied.
        epoch: Index,
        /// The DNS records that the cluster now manages for the address, or the error.
        outcome: Result<BTreeSet<IpAddr>, String>,
    },
}

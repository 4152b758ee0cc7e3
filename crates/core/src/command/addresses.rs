//! Changes of public addresses. Each names its address by IP address or DNS name, normalised.

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::model::{AddressMethod, Index, NodeId};

/// A change of a public address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Addresses {
    /// Adds an address, or replaces its settings.
    Add {
        /// The address.
        address: String,
        /// How it is moved.
        method: AddressMethod,
    },
    /// Stops moving an address. A provider keeps what it was last given.
    Remove {
        /// The address.
        address: String,
    },
    /// A node reports whether it can hold a virtual IP.
    Offer {
        /// The address.
        address: String,
        /// The node.
        node: NodeId,
        /// Why it cannot, if it cannot.
        offer: Result<(), String>,
    },
    /// The leader has chosen other nodes.
    Assign {
        /// The address.
        address: String,
        /// The epoch that the leader saw.
        epoch: Index,
        /// Where it is to lead.
        nodes: BTreeSet<NodeId>,
    },
    /// The result of making an address lead to its nodes.
    Applied {
        /// The address.
        address: String,
        /// The epoch that was applied.
        epoch: Index,
        /// The DNS records that the cluster now has there, or why it failed.
        outcome: Result<BTreeSet<IpAddr>, String>,
    },
}

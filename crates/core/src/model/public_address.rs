//! An address for visitors that follows the nodes that serve.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::id::{Index, Millis, NodeId};
use super::spec::Opaque;

/// An IP address or DNS name, and the nodes to which it leads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublicAddress {
    /// How it is moved.
    pub method: AddressMethod,
    /// The nodes to which it is to lead. An IP address has at most one.
    pub nodes: BTreeSet<NodeId>,
    /// The entry that last changed `nodes`. Decisions and results name it, so that late ones are refused.
    pub epoch: Index,
    /// The nodes to which it led when that was last confirmed.
    pub applied: BTreeSet<NodeId>,
    /// Nodes to which it no longer leads, with the time until which caches may still send visitors there.
    pub cached: BTreeMap<NodeId, Millis>,
    /// Of a virtual IP: each node's report whether it can hold the address, or why not.
    pub offers: BTreeMap<NodeId, Result<(), String>>,
    /// Of a DNS name: the records that the cluster may have created. It removes no others.
    pub records: BTreeSet<IpAddr>,
    /// Why the last change failed at the provider.
    pub failure: Option<String>,
}

/// How an address is moved.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AddressMethod {
    /// One node adds it to a network interface and announces it on the Ethernet segment.
    Virtual {
        /// The interface; where `None`, the one whose subnet contains the address.
        interface: Option<String>,
    },
    /// A hosting provider routes it to one node.
    Floating(Provider),
    /// Its A and AAAA records list the nodes.
    Dns(Provider),
    /// A load balancer follows the health path of the edges.
    Balancer,
}

/// Who changes an address on request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Provider {
    /// Such as `hetzner`.
    pub name: String,
    /// Settings and credentials, sealed.
    pub secret: Opaque,
}

impl PublicAddress {
    /// An address that leads to no node yet.
    #[must_use]
    pub fn new(method: AddressMethod, epoch: Index) -> Self {
        Self {
            method,
            nodes: BTreeSet::new(),
            epoch,
            applied: BTreeSet::new(),
            cached: BTreeMap::new(),
            offers: BTreeMap::new(),
            records: BTreeSet::new(),
            failure: None,
        }
    }

    /// Whether visitors may still arrive at a node through it.
    #[must_use]
    pub fn leads_to(&self, node: NodeId) -> bool {
        self.nodes.contains(&node) || self.applied.contains(&node) || self.cached.contains_key(&node)
    }
}

impl AddressMethod {
    /// The word that users see and type.
    #[must_use]
    pub fn word(&self) -> &'static str {
        match self {
            Self::Virtual { .. } => "virtual",
            Self::Floating(_) => "floating",
            Self::Dns(_) => "dns",
            Self::Balancer => "balancer",
        }
    }

    /// Its provider, if it has one.
    #[must_use]
    pub fn provider(&self) -> Option<&Provider> {
        match self {
            Self::Floating(provider) | Self::Dns(provider) => Some(provider),
            Self::Virtual { .. } | Self::Balancer => None,
        }
    }

    /// Whether the address leads to one node at a time.
    #[must_use]
    pub fn has_one_holder(&self) -> bool {
        matches!(self, Self::Virtual { .. } | Self::Floating(_))
    }
}

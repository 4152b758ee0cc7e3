//! Cluster nodes: the properties that they report, and the status that the cluster derives for them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::model::deployments::artifact::RuntimeKind;
use crate::model::id::{Index, Millis, NodeId};
use crate::model::is_default;
use crate::model::records::{MAX_GROUPS, Record};

/// The liveness of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeStatus {
    /// The node is in contact with the leader.
    Up,
    /// The leader has not heard from the node for longer than its lease.
    Lost,
}

/// A machine in the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    pub id: NodeId,
    /// Unique within the cluster.
    pub name: String,
    /// `host:port` of the gRPC endpoint used by other nodes and the CLI.
    #[serde(rename = "control")]
    pub control_addr: String,
    /// `host:port` on which the node's edge accepts connections from other edges.
    pub edge_peer: String,
    /// Public `host:port` of the node's edge. For display only.
    pub edge_http: String,
    /// Binary version that the node reported when it joined or last started.
    pub version: String,
    pub status: NodeStatus,
    /// Whether the node is excluded from placement of new instances.
    pub cordoned: bool,
    /// Whether the node's instances are being moved elsewhere. A draining node is also cordoned.
    #[serde(default)]
    pub draining: bool,
    /// Whether draining has finished.
    #[serde(default)]
    pub drained: bool,
    /// Log index of the latest routing table that the node's edge has applied. May lag, because the node
    /// reports it only while the cluster is waiting for a routing update.
    #[serde(rename = "applied")]
    pub applied_index: Index,
    /// Boot counter of the server process that sent the latest report. Reports with an older `(boot, seq)`
    /// are dropped.
    pub boot: u64,
    /// Sequence number of the latest report.
    pub seq: u64,
    /// Digests of the artifacts stored on the node.
    pub artifacts: Arc<BTreeSet<String>>,
    #[serde(default)]
    pub facts: NodeFacts,
    /// SHA-256 of the node's public key, in hex.
    pub fingerprint: String,
    /// Whether most other edges cannot connect to this node's edge.
    #[serde(default, skip_serializing_if = "is_default")]
    pub unreachable: bool,
    /// Set while the node has a network, disk or container engine problem.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub degraded: Option<Degraded>,
    /// Determines when instances may be rebalanced onto the node after it recovers.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stability: Stability,
    /// Set from the start of a reboot until the node is back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rebooting: Option<Rebooting>,
}

/// The default CPU architecture, as named by container engines.
pub const DEFAULT_ARCH: &str = "amd64";

/// Properties that a node reports about itself whenever they change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeFacts {
    /// How the node runs instances. `None` until the node's first report.
    pub runtime: Option<RuntimeKind>,
    /// Placement labels from the node's configuration.
    pub labels: BTreeMap<String, String>,
    /// Approximate free bytes on the fullest of the disks used for deployments. `None` if unknown.
    #[serde(rename = "free")]
    pub free_disk: Option<u64>,
    /// Total size in bytes of the disk that `free_disk` refers to. `None` if unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_size: Option<u64>,
    /// Why the node cannot start instances right now, such as an unresponsive container engine.
    #[serde(rename = "trouble")]
    pub problem: Option<String>,
    /// CPU architecture as named by container engines, such as `arm64`. `None` means [`DEFAULT_ARCH`].
    #[serde(rename = "processors", default, skip_serializing_if = "Option::is_none")]
    pub arch: Option<String>,
    /// `None` if unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory: Option<Memory>,
    /// Nodes whose edges have not responded to this node's edge for several seconds.
    #[serde(rename = "unreachable", default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unreachable_peers: BTreeSet<NodeId>,
    /// Public IP addresses of the node, used for DNS records.
    #[serde(rename = "public", default, skip_serializing_if = "BTreeSet::is_empty")]
    pub public_ips: BTreeSet<IpAddr>,
}

impl NodeFacts {
    /// Returns whether a full disk prevents the node from starting instances.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        self.problem.as_deref() == Some(DISK_FULL)
    }
}

/// The [`NodeFacts::problem`] of a node whose disk is full.
pub const DISK_FULL: &str = crate::text::frozen::DISK_FULL;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Memory {
    /// Total memory in bytes.
    pub total: u64,
    /// Whether the machine's memory is nearly exhausted, counting all processes on the machine.
    pub low: bool,
}

/// Tracks how long a node has been continuously able to accept instances.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stability {
    /// Log index at which the node's ability to accept instances last changed.
    pub index: Index,
    /// Earliest time at which instances and DNS records may move back to the node, on the cluster clock.
    pub stable_at: Millis,
    /// Number of consecutive times that the node failed again shortly after recovering.
    pub flaps: u32,
}

/// The state of a node that is up but has a problem. See [`crate::nodes::reach::node_problem`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Degraded {
    /// When the problem started, on the cluster clock.
    pub since: Millis,
    /// Whether the problem has lasted long enough to be reported.
    pub reported: bool,
}

/// A reboot or shutdown in progress. The node is drained for its duration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rebooting {
    /// Whether the node should reboot itself once it is drained. `false` if the operating system is already
    /// shutting down.
    pub requested: bool,
    /// When the reboot started, on the cluster clock.
    pub since: Millis,
    /// Whether the node failed to return in time and was reported as lost.
    pub overdue: bool,
    /// Whether the node should stay cordoned after the reboot.
    #[serde(rename = "cordoned")]
    pub stay_cordoned: bool,
    /// Whether the node should keep draining after the reboot.
    #[serde(rename = "draining")]
    pub keep_draining: bool,
}

impl Record for Node {
    type Id = NodeId;
    type Group = ();

    fn groups(&self) -> [Option<()>; MAX_GROUPS] {
        [None; MAX_GROUPS]
    }
}

//! A machine of the cluster: what it reports about itself, and what the cluster concludes about it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::artifact::RuntimeKind;
use super::id::{Index, Millis, NodeId};
use super::is_default;
use super::records::{GROUPS, Record};

/// Whether a node counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeStatus {
    /// The leader hears it.
    Up,
    /// The leader has not heard it for longer than its lease.
    Lost,
}

/// A machine of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// Its number.
    pub id: NodeId,
    /// Its name, unique.
    pub name: String,
    /// `host:port` of its gRPC endpoint, for nodes and for the CLI.
    pub control: String,
    /// `host:port` of its edge for other edges.
    pub edge_peer: String,
    /// `host:port` of its edge for the public, for display.
    pub edge_http: String,
    /// Version of the binary it reported when it joined or last started.
    pub version: String,
    /// Whether it counts.
    pub status: NodeStatus,
    /// No new instances are placed on it.
    pub cordoned: bool,
    /// What runs there is moved elsewhere; then it is cordoned, too.
    #[serde(default)]
    pub draining: bool,
    /// It was drained, and nothing was left on it.
    #[serde(default)]
    pub drained: bool,
    /// The newest log index whose table its edge serves, as far as anybody had to know.
    pub applied: Index,
    /// The start of its server that sent the newest report, and that report's number: older ones are dropped.
    pub boot: u64,
    /// See `boot`.
    pub seq: u64,
    /// Digests of the artifacts it stores.
    pub artifacts: Arc<BTreeSet<String>>,
    /// What it last told of itself.
    #[serde(default)]
    pub facts: NodeFacts,
    /// SHA-256 of its public key, in hex.
    pub fingerprint: String,
    /// Most other edges cannot connect to its edge.
    #[serde(default, skip_serializing_if = "is_default")]
    pub unreachable: bool,
    /// Set while it has a problem.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub degraded: Option<Degraded>,
    /// When work may move back to it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stability: Stability,
    /// Set from the beginning of a reboot until the node is back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rebooting: Option<Rebooting>,
}

/// The processors that most machines have, as container engines name them.
pub const USUAL_PROCESSORS: &str = "amd64";

/// What a node tells of itself; reported when it changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeFacts {
    /// What runs instances there; unknown until it has reported.
    pub runtime: Option<RuntimeKind>,
    /// Labels of its configuration, for placement.
    pub labels: BTreeMap<String, String>,
    /// Space on the fullest disk that deployments need, in bytes, coarsely; unknown where `None`.
    pub free: Option<u64>,
    /// Why it cannot start anything now, for a person, such as an engine that does not answer.
    pub trouble: Option<String>,
    /// Which processors it has, as container engines name them, such as `arm64`; `None`: [`USUAL_PROCESSORS`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub processors: Option<String>,
    /// Unknown where `None`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory: Option<Memory>,
    /// The nodes whose edges have not responded to its edge for some seconds.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unreachable: BTreeSet<NodeId>,
    /// The addresses at which visitors reach it, for DNS records.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub public: BTreeSet<IpAddr>,
}

impl NodeFacts {
    /// Whether a full disk is what keeps it from starting instances.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.trouble.as_deref() == Some(DISK_FULL)
    }
}

/// The [`NodeFacts::trouble`] of a node whose disk is full.
pub const DISK_FULL: &str = "its disk is full, and nothing new is stored there; free some space";

/// The memory of a machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Memory {
    /// In bytes.
    pub total: u64,
    /// Nearly all of it is in use, whatever uses it.
    pub low: bool,
}

/// Since when a node has been able to take instances without interruption.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stability {
    /// The last entry that changed which instances the node can take.
    pub index: Index,
    /// From this time on the cluster clock, instances and DNS records move back to it.
    pub stable_at: Millis,
    /// Failures in a row, each soon after the node had returned from the one before.
    pub flaps: u32,
}

/// A problem of a node that is not lost: see [`crate::reach::problem`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Degraded {
    /// When it began, on the cluster clock.
    pub since: Millis,
    /// It has lasted long enough to be reported.
    pub reported: bool,
}

/// A reboot or shutdown that is under way. The node is drained meanwhile.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rebooting {
    /// The node is to reboot its machine once it is drained. Otherwise the machine is shutting down by itself.
    pub requested: bool,
    /// When it began, on the cluster clock.
    pub since: Millis,
    /// The node has not returned in time, and was reported as lost.
    pub overdue: bool,
    /// Whether the node is to be cordoned afterwards.
    pub cordoned: bool,
    /// Whether it is to be draining afterwards.
    pub draining: bool,
}

impl Record for Node {
    type Id = NodeId;
    type Group = ();

    fn groups(&self) -> [Option<()>; GROUPS] {
        [None; GROUPS]
    }
}

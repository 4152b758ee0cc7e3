//! One running copy of a process on one node.

use serde::{Deserialize, Serialize};

use super::reason::InstanceDecisions;
use crate::model::id::{DeploymentId, EnvironmentId, Index, InstanceId, Millis, NodeId, ReleaseId};
use crate::model::is_default;
use crate::model::projects::job::job_of_process;
use crate::model::projects::spec::is_one_off_process;
use crate::model::records::{MAX_GROUPS, Record};

/// The state that the planner wants an instance to reach. It never moves back to an earlier variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DesiredState {
    /// Run, and serve requests once added to the routing tables.
    Run,
    /// Accept no new requests, and finish those in flight.
    Drain,
    /// Send the stop signal, kill after the grace period, then clean up.
    Stop,
    /// Fully removed. The record is retained for the timeline.
    Gone,
}

/// The state of an instance as last reported by its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ObservedState {
    /// Not reported yet.
    Pending,
    /// Running, but has not passed its health check yet.
    Starting,
    /// Passed `healthy_threshold` consecutive health checks.
    Ready,
    /// Failed `unhealthy_threshold` consecutive health checks after the start period.
    Unready,
    /// Exited, or failed to start.
    Exited,
    /// Exited and cleaned up.
    Gone,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exit {
    pub code: Option<i32>,
    /// The signal that killed the instance, if any.
    pub signal: Option<i32>,
    /// Error message if the instance failed to start.
    pub error: Option<String>,
    /// Whether the agent was told to stop the instance. A requested exit is never a crash.
    #[serde(rename = "asked")]
    pub requested: bool,
    /// Whether the instance had to be killed after the grace period.
    pub killed_after_grace: bool,
    /// Whether the kernel killed the instance for exceeding its memory limit.
    #[serde(default)]
    pub oom: bool,
    /// Whether the exit had an external cause, such as a stopped container engine or a manually removed
    /// container. Such an exit never counts as a crash. `error` has the details.
    #[serde(rename = "excused", default)]
    pub external_cause: bool,
    /// Whether the node's disk was full when the instance failed, or had no space for its artifact. The node
    /// measures this itself, and ignores what the instance prints.
    #[serde(default, skip_serializing_if = "is_default")]
    pub disk_full: bool,
    /// Up to 20 of the instance's last log lines.
    pub log_tail: Vec<String>,
}

impl Exit {
    /// Returns whether the application caused the exit.
    #[must_use]
    pub fn is_crash(&self) -> bool {
        !self.requested && !self.external_cause
    }

    /// Returns whether a one-off command succeeded.
    #[must_use]
    pub fn is_success(&self) -> bool {
        self.code == Some(0) && self.error.is_none() && !self.requested && !self.external_cause
    }

    /// Returns `exit code 1`, `signal 9`, `out of memory`, or the error message.
    #[must_use]
    pub fn describe(&self) -> String {
        if self.oom {
            return "out of memory".to_owned();
        }
        match (&self.error, self.signal, self.code) {
            (Some(error), _, _) => error.clone(),
            (None, Some(signal), _) => format!("signal {signal}"),
            (None, None, Some(code)) => format!("exit code {code}"),
            (None, None, None) => "an unknown exit code".to_owned(),
        }
    }
}

/// Identifies where to send an instance's requests. Includes an incarnation because addresses can be reused.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Endpoint {
    /// `ip:port` as seen from the instance's node.
    pub address: String,
    /// Uniquely identifies this run of the process, for example by PID and start time.
    pub incarnation: String,
}

/// One running copy of a process on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Instance {
    pub id: InstanceId,
    pub environment: EnvironmentId,
    pub release: ReleaseId,
    /// Name of the process within the release.
    pub process: String,
    /// Zero-based position among the process's desired instances.
    pub slot: u32,
    /// The node that runs the instance. Instances never move.
    pub node: NodeId,
    /// The deployment that created the instance, if any.
    pub deployment: Option<DeploymentId>,
    /// Only the planner writes this field.
    #[serde(rename = "want")]
    pub desired: DesiredState,
    /// Last reported by the instance's node.
    #[serde(rename = "seen")]
    pub observed: ObservedState,
    /// Whether the instance has ever been ready.
    pub was_ready: bool,
    /// Index of the log entry that added the instance to the routing tables.
    pub admitted: Option<Index>,
    /// Index of the log entry that removed the instance from the routing tables.
    pub withdrawn: Option<Index>,
    /// When the instance was removed from the routing tables, on the cluster clock. `None` before log format
    /// 21.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub withdrawn_at: Option<Millis>,
    /// Set once the instance is running.
    pub endpoint: Option<Endpoint>,
    /// Number of health checks before the instance became ready.
    pub attempts: u32,
    /// Human-readable result of the last health check.
    pub last_check: Option<String>,
    /// Up to 20 log lines captured when a health check failed. Cleared when a check passes.
    #[serde(default)]
    pub log_tail: Vec<String>,
    /// When draining times out, on the cluster clock.
    pub drain_deadline: Option<Millis>,
    /// Whether the drain timer is running. It starts once every live edge has stopped routing to the
    /// instance.
    #[serde(rename = "drain_timed")]
    pub drain_timer_started: bool,
    /// Overrides the instance's own drain timeout. Set if the release being deployed has a longer drain
    /// timeout, and holds that longer value.
    #[serde(default, skip_serializing_if = "crate::model::is_default")]
    pub raised_drain_timeout: Option<Millis>,
    /// Number of requests in flight when draining started, once the node has reported it.
    #[serde(rename = "draining")]
    pub in_flight_at_drain: Option<u64>,
    /// Set by the node when no requests are in flight and every live edge has stopped routing to the
    /// instance.
    pub drained: bool,
    /// Number of requests aborted by the drain timeout.
    #[serde(rename = "cut")]
    pub aborted_requests: u64,
    pub exit: Option<Exit>,
    /// Whether the instance was running when its node was declared lost. A lost instance does not count as
    /// active.
    pub lost: bool,
    /// When the node was declared lost, on the cluster clock.
    #[serde(default)]
    pub lost_at: Option<Millis>,
    /// Creation time on the cluster clock.
    pub created_at: Millis,
    /// The planner's decisions about this instance, with their reasons.
    #[serde(rename = "story", default)]
    pub decisions: InstanceDecisions,
    /// Whether requests are stuck on the instance and its health check timed out.
    #[serde(default, skip_serializing_if = "is_default")]
    pub hung: bool,
    /// Whether the instance is being replaced by a new one on a less loaded node, to spread the process
    /// evenly.
    #[serde(default, skip_serializing_if = "is_default")]
    pub rebalanced: bool,
    /// Whether the instance rehearses a release command. If so, it may connect only to the scratch copies of
    /// the databases.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_rehearsal: bool,
    /// Whether the instance is being replaced because it uses an old database password or a retired
    /// connection pool.
    #[serde(default, skip_serializing_if = "is_default")]
    pub must_reconnect: bool,
    /// Whether the instance's failure is ignored when its release is assessed. This applies to an instance
    /// that failed to start during the failover of a linked database. It also applies to one that missed its
    /// health checks while it may have been busy with long requests, and to the first one in a slot that
    /// failed on a full disk.
    #[serde(default, skip_serializing_if = "is_default")]
    pub excused: bool,
    /// When the instance was told to stop, on the cluster clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stopped_at: Option<Millis>,
    /// The paths outside `[volumes]` where the instance's container has written data.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unsaved: Vec<crate::model::UnsavedData>,
    /// The `Host` header for health checks. Set if the application gets its host names from derived
    /// variables. The header is fixed when the instance starts, because a running application may reject a
    /// domain that was added later.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health_host: Option<Box<str>>,
}

impl Instance {
    /// Creates a pending instance in slot 0 with the desired state `Run`.
    #[must_use]
    pub fn new(
        id: InstanceId,
        environment: EnvironmentId,
        release: ReleaseId,
        process: &str,
        node: NodeId,
    ) -> Self {
        Self {
            id,
            environment,
            release,
            process: process.to_owned(),
            slot: 0,
            node,
            deployment: None,
            desired: DesiredState::Run,
            observed: ObservedState::Pending,
            was_ready: false,
            admitted: None,
            withdrawn: None,
            withdrawn_at: None,
            endpoint: None,
            attempts: 0,
            last_check: None,
            log_tail: Vec::new(),
            drain_deadline: None,
            drain_timer_started: false,
            raised_drain_timeout: None,
            in_flight_at_drain: None,
            drained: false,
            aborted_requests: 0,
            exit: None,
            lost: false,
            lost_at: None,
            created_at: 0,
            decisions: InstanceDecisions::default(),
            hung: false,
            rebalanced: false,
            is_rehearsal: false,
            must_reconnect: false,
            excused: false,
            stopped_at: None,
            unsaved: Vec::new(),
            health_host: None,
        }
    }

    /// See [`is_one_off_process`].
    #[must_use]
    pub fn is_one_off(&self) -> bool {
        is_one_off_process(&self.process)
    }

    /// Returns the name of the job that the instance runs, if any.
    #[must_use]
    pub fn job(&self) -> Option<&str> {
        job_of_process(&self.process)
    }

    /// Returns whether the instance is active: its desired state is `Run`, it has not exited, and it is not
    /// lost.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.desired == DesiredState::Run && self.observed < ObservedState::Exited && !self.lost
    }

    /// Returns whether the instance may still use resources on its node. False once the instance is removed
    /// or the node is declared lost.
    #[must_use]
    pub fn occupies_node(&self) -> bool {
        self.desired != DesiredState::Gone && self.observed != ObservedState::Gone && !self.lost
    }

    /// Returns the routing table index that every edge must apply before this instance can move to its next
    /// state.
    fn awaited_index(&self) -> Option<Index> {
        let index = match self.desired {
            DesiredState::Run => self.admitted,
            DesiredState::Drain => self.withdrawn,
            DesiredState::Stop | DesiredState::Gone => None,
        };
        index.filter(|_| self.occupies_node())
    }

    /// Returns whether the instance should run, but fails its health check.
    #[must_use]
    pub fn is_unhealthy(&self) -> bool {
        self.is_active() && self.observed == ObservedState::Unready
    }

    /// Returns whether the instance is healthy and in the routing tables.
    #[must_use]
    pub fn is_serving(&self) -> bool {
        self.is_routed() && self.observed == ObservedState::Ready
    }

    /// Returns whether the instance is in the routing tables, healthy or not.
    #[must_use]
    pub fn is_routed(&self) -> bool {
        self.is_active() && self.admitted.is_some()
    }
}

/// Secondary index keys for instances.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum InstanceGroup {
    /// Instances of an environment, excluding removed ones.
    Present(EnvironmentId),
    /// Instances on a node, excluding removed ones.
    ByNode(NodeId),
    /// All instances of an environment.
    ByEnvironment(EnvironmentId),
    /// The instances of one process, identified by the environment and the hash of the process name.
    ByProcess(EnvironmentId, u32),
    Draining,
    /// All instances created by a deployment.
    ByDeployment(DeploymentId),
    /// Instances waiting for every edge to apply the routing table with this index.
    AwaitingTable(Index),
}

impl InstanceGroup {
    /// Returns the index key for the instances of one process. The key has only 32 bits of the hash of the
    /// process name, so that it fits in 16 bytes.
    pub(in crate::model) fn by_process(environment: EnvironmentId, process: &str) -> Self {
        let hash = crate::model::cluster::name_hash(process) & u64::from(u32::MAX);
        Self::ByProcess(environment, u32::try_from(hash).unwrap_or_default())
    }
}

impl Record for Instance {
    type Id = InstanceId;
    type Group = InstanceGroup;

    fn groups(&self) -> [Option<InstanceGroup>; MAX_GROUPS] {
        let is_present = self.desired != DesiredState::Gone;
        [
            Some(InstanceGroup::ByEnvironment(self.environment)),
            Some(InstanceGroup::by_process(self.environment, &self.process)),
            is_present.then_some(InstanceGroup::Present(self.environment)),
            is_present.then_some(InstanceGroup::ByNode(self.node)),
            self.deployment.map(InstanceGroup::ByDeployment),
            (self.desired == DesiredState::Drain).then_some(InstanceGroup::Draining),
            self.awaited_index().map(InstanceGroup::AwaitingTable),
        ]
    }
}

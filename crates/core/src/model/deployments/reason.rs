//! The reasons for starting, draining or stopping an instance, recorded with each planner decision.

use serde::{Deserialize, Serialize};

use crate::model::id::{DeploymentId, Index, InstanceId, Millis, NodeId};

/// Why the planner started, drained or stopped an instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "kind")]
pub enum Reason {
    /// A deployment step started the instance, or removed it to make room for the new release.
    Step {
        deployment: DeploymentId,
        /// One-based step number.
        step: u32,
        #[serde(rename = "of")]
        total_steps: u32,
    },
    /// Like `Step`, but for a deployment that has already finished all its steps.
    Deployment {
        deployment: DeploymentId,
    },
    /// The first instance of a deployment starts on the builder, before the image is stored and copied.
    EarlyStart {
        deployment: DeploymentId,
    },
    /// The instance started early, from an image that the deployment no longer uses.
    ImageRebuilt {
        deployment: DeploymentId,
    },
    /// The instance runs the release command.
    ReleaseCommand {
        deployment: DeploymentId,
    },
    /// The release command was still running when its deployment timed out or was cancelled.
    CommandAbandoned,
    /// The instance is the given run of a job.
    JobRun {
        number: u64,
    },
    JobTimedOut,
    JobCancelled,
    /// The node of a job's run was lost. The run must not continue or begin if the node returns.
    JobAbandoned,
    /// The environment's volumes are being moved or restored.
    VolumesReplaced,
    /// Keeps the previous release at full capacity while a deployment is in progress.
    Refill {
        deployment: DeploymentId,
    },
    /// A rollback restores the previous release or removes the new one.
    #[serde(rename = "taken_back")]
    RolledBack {
        deployment: DeploymentId,
    },
    /// Replaces an instance that crashed.
    Crashed {
        instance: InstanceId,
    },
    /// Replaces an instance that was terminated externally, by the operating system or an operator.
    #[serde(rename = "ended")]
    Terminated {
        instance: InstanceId,
    },
    /// Removes or replaces an instance that fails its health check.
    Unhealthy {
        instance: InstanceId,
    },
    /// Replaces an instance on a lost node.
    NodeLost {
        instance: InstanceId,
        node: NodeId,
    },
    /// Removes or replaces an instance on a draining node.
    NodeDrained {
        instance: InstanceId,
        node: NodeId,
    },
    /// Removes or replaces an instance because its node is degraded and cannot start it or route requests to
    /// it.
    NodeDegraded {
        /// The instance being replaced.
        instance: InstanceId,
        node: NodeId,
    },
    /// Removes or replaces an instance that uses an old database password or a retired connection pool.
    Reconnect,
    /// Removes or replaces an instance on a node that runs more than its share of instances.
    Rebalanced {
        /// The instance being replaced.
        instance: InstanceId,
        node: NodeId,
    },
    /// Fewer instances are running than desired.
    #[serde(rename = "more")]
    ScaleUp,
    /// More instances are running than desired.
    #[serde(rename = "fewer")]
    ScaleDown,
    /// The instance is no longer needed because a lost node came back.
    #[serde(rename = "returned")]
    NodeReturned {
        node: NodeId,
    },
    /// The instance is no longer needed because a node stopped draining.
    Uncordoned {
        node: NodeId,
    },
    /// The release has no such process.
    #[serde(rename = "no_process")]
    ProcessRemoved,
    /// The instance's release is not the current one.
    #[serde(rename = "not_current")]
    OutdatedRelease,
    /// The instance was removed from routing and has no more requests in flight.
    Drained,
    /// The instance was removed from routing and its drain timeout expired.
    #[serde(rename = "timed_out")]
    DrainTimedOut,
    /// The instance had already exited.
    Exited,
}

impl Reason {
    /// Whether an instance that starts for this reason replaces one that has failed.
    pub(crate) fn is_repair(&self) -> bool {
        matches!(
            self,
            Self::Crashed { .. } | Self::Terminated { .. } | Self::Unhealthy { .. } | Self::NodeLost { .. }
        )
    }
}

/// A planner decision, with its time and reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decision {
    /// Index of the log entry that recorded the decision.
    pub index: Index,
    /// The leader's wall-clock time in Unix milliseconds. For display only.
    #[serde(rename = "wall")]
    pub wall_time: Millis,
    #[serde(rename = "why")]
    pub reason: Reason,
}

/// The planner's start, drain and stop decisions for one instance. Each decision is made at most once.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstanceDecisions {
    pub started: Option<Decision>,
    pub withdrawn: Option<Decision>,
    pub stopped: Option<Decision>,
}

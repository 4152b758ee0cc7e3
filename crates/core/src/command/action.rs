//! What the planner can decide.

use serde::{Deserialize, Serialize};

use crate::model::{Cause, DeploymentId, EnvironmentId, InstanceId, NodeId, Phase, Reason, ReleaseId};

/// One decision of the planner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// A queued deployment begins.
    Begin {
        /// Which.
        deployment: DeploymentId,
    },
    /// A node is to make the image of a deployment.
    Build {
        /// Which deployment.
        deployment: DeploymentId,
        /// Where.
        node: NodeId,
    },
    /// The release command of a deployment is to run, once.
    RunReleaseCommand {
        /// Which deployment.
        deployment: DeploymentId,
        /// Where.
        node: NodeId,
    },
    /// A deployment goes on to its next phase, for which everything is there.
    Proceed {
        /// Which.
        deployment: DeploymentId,
    },
    /// An instance is to run.
    Start {
        /// For which environment.
        environment: EnvironmentId,
        /// For which deployment, if one.
        deployment: Option<DeploymentId>,
        /// What it runs.
        release: ReleaseId,
        /// Which process.
        process: String,
        /// Its place.
        slot: u32,
        /// Where.
        node: NodeId,
        /// Why.
        #[serde(default)]
        why: Option<Reason>,
    },
    /// A ready instance is put into the tables.
    Admit {
        /// Which.
        instance: InstanceId,
    },
    /// An instance is withdrawn from the tables.
    Drain {
        /// Which.
        instance: InstanceId,
        /// Why.
        #[serde(default)]
        why: Option<Reason>,
    },
    /// A drained, timed-out or never admitted instance is stopped.
    Stop {
        /// Which.
        instance: InstanceId,
        /// Why.
        #[serde(default)]
        why: Option<Reason>,
    },
    /// The current step of a process is complete.
    Advance {
        /// Of which deployment.
        deployment: DeploymentId,
        /// Which process.
        process: String,
    },
    /// The current step's counts are reached and its hold begins.
    Hold {
        /// Of which deployment.
        deployment: DeploymentId,
        /// Which process.
        process: String,
    },
    /// All steps are complete.
    Watch {
        /// Which deployment.
        deployment: DeploymentId,
    },
    /// The deployment is taken back.
    Revert {
        /// Which.
        deployment: DeploymentId,
        /// Why.
        cause: Cause,
    },
    /// The last thing to do of a deployment failed; its release stays.
    Fail {
        /// Which.
        deployment: DeploymentId,
        /// Why.
        cause: Cause,
    },
    /// The deployment ends.
    End {
        /// Which.
        deployment: DeploymentId,
        /// How; a terminal phase.
        phase: Phase,
    },
    /// A preview is not looked at: nothing of it runs until somebody asks for it.
    Sleep {
        /// Which.
        environment: EnvironmentId,
    },
    /// A preview is removed: its branch or pull request is gone, or it is old.
    Expire {
        /// Which.
        environment: EnvironmentId,
    },
    /// The retention time of an asset archive is over.
    ExpireArchive {
        /// Of which environment.
        environment: EnvironmentId,
        /// Of which release.
        release: ReleaseId,
    },
    /// An instance is to be replaced by one on a node that has fewer of its process.
    Rebalance {
        /// The instance that leaves.
        instance: InstanceId,
    },
    /// The problem of a node has lasted long enough to be reported.
    ReportDegraded {
        /// The node.
        node: NodeId,
    },
    /// A node has not come back from its reboot in time.
    ReportOverdue {
        /// The node.
        node: NodeId,
    },
    /// An application that was down has served long enough to count as recovered.
    ReportRecovered {
        /// Its environment.
        environment: EnvironmentId,
    },
    /// Nothing runs any more of an environment that is being removed: it is forgotten.
    Forget {
        /// Which.
        environment: EnvironmentId,
    },
}

//! Actions that the planner can take.

use serde::{Deserialize, Serialize};

use super::DatabaseStep;
use crate::model::{
    Cause, DeploymentId, EnvironmentId, InstanceId, NodeId, Phase, ProjectId, Reason, ReleaseId,
    TargetChange, Verdict, WaitRecord, WaitSubject,
};

/// One decision of the planner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Starts a queued deployment.
    Begin { deployment: DeploymentId },
    /// Assigns a deployment's image build to a node.
    Build { deployment: DeploymentId, node: NodeId },
    /// Runs a deployment's release command once, on the given node. The planner also uses this action to
    /// start the stages that may come first: the rehearsal and the setup of the lock guard.
    RunReleaseCommand { deployment: DeploymentId, node: NodeId },
    /// Tells the lock guard to close the database sessions of a release command that has timed out. The
    /// deployment fails afterwards.
    CloseReleaseCommand { deployment: DeploymentId },
    /// Runs the deployment's smoke test inside the given instance.
    StartSmokeTest { instance: InstanceId },
    /// Starts the queued run of a job on the given node.
    StartJob { environment: EnvironmentId, job: String, release: ReleaseId, node: NodeId },
    /// Changes a managed database.
    Database { database: ProjectId, step: DatabaseStep },
    /// Moves a deployment to its next phase once the prerequisites are met.
    Proceed { deployment: DeploymentId },
    Start {
        environment: EnvironmentId,
        /// The deployment that requested the instance, if any.
        deployment: Option<DeploymentId>,
        release: ReleaseId,
        process: String,
        /// Index of the instance among the process's desired instances.
        slot: u32,
        node: NodeId,
        #[serde(rename = "why", default)]
        reason: Option<Reason>,
    },
    /// Adds a ready instance to the routing tables.
    Admit { instance: InstanceId },
    /// Removes an instance from the routing tables and lets its in-flight requests finish.
    Drain {
        instance: InstanceId,
        #[serde(rename = "why", default)]
        reason: Option<Reason>,
    },
    /// Stops an instance that has drained, reached its drain timeout, or never received traffic.
    Stop {
        instance: InstanceId,
        #[serde(rename = "why", default)]
        reason: Option<Reason>,
    },
    /// Marks the current step of a process as complete.
    Advance { deployment: DeploymentId, process: String },
    /// Starts the current step's hold time after the step has reached its target instance counts.
    Hold { deployment: DeploymentId, process: String },
    /// Starts the watch period after all steps are complete.
    Watch { deployment: DeploymentId },
    /// Asks every edge for its final request counts, because the deployment is about to end.
    RequestFinalReports { deployment: DeploymentId },
    /// Starts rolling back a deployment.
    Revert { deployment: DeploymentId, cause: Cause },
    /// Marks a deployment as failed after its final release command failed. The new release keeps running.
    Fail { deployment: DeploymentId, cause: Cause },
    End {
        deployment: DeploymentId,
        /// The deployment's final phase.
        phase: Phase,
    },
    /// Records a verdict. `Good` ends the release's probation.
    Judge { release: ReleaseId, verdict: Verdict, cause: Option<Cause> },
    /// Makes `to` the current release, on probation, because `from` has failed.
    Retarget { from: ReleaseId, to: ReleaseId, change: TargetChange, cause: Cause },
    /// Stores the record of what `subject` is [waiting for](crate::waits), or deletes the record if `record`
    /// is `None`.
    RecordWait {
        subject: WaitSubject,
        record: Option<WaitRecord>,
        /// The lines of the notification to send, or empty if none is due. When a wait that was reported as a
        /// problem ends, this is a single line that names what was blocked.
        report: Vec<String>,
    },
    /// Puts an idle preview to sleep. The preview runs no instances until it receives a request.
    Sleep { environment: EnvironmentId },
    /// Removes a preview because it has expired, its branch was deleted, or its pull request was closed.
    Expire { environment: EnvironmentId },
    /// Deletes an asset archive whose retention time is over.
    ExpireArchive { environment: EnvironmentId, release: ReleaseId },
    /// Moves an instance to a node that runs fewer instances of the same process.
    Rebalance { instance: InstanceId },
    /// Reports a node that has been degraded for longer than the alert delay.
    ReportDegraded { node: NodeId },
    /// Reports a node that has not returned from its reboot in time.
    ReportOverdue { node: NodeId },
    /// Reports that an application has recovered from an outage.
    ReportRecovered { environment: EnvironmentId },
    /// Completes an environment's removal after its last instance has been removed.
    #[serde(rename = "forget")]
    DeleteEnvironment { environment: EnvironmentId },
    /// Begins or renews an environment's [excuse](crate::model::Excuse), which postpones the verdict on its release.
    Excuse { environment: EnvironmentId },
}

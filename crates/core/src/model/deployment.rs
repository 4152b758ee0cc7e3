//! Deployments, which move an environment from one release to another.

use serde::{Deserialize, Serialize};

use super::artifact::Artifact;
use super::deployment_traffic::DeploymentTraffic;
use super::evidence::Evidence;
use super::finding::Finding;
use super::id::{DeploymentId, EnvironmentId, InstanceId, Millis, NodeId, ReleaseId};
use super::records::{MAX_GROUPS, Record};
use super::small_map::SmallMap;
use super::timings::Timings;

/// The phase of a deployment. Phases only advance, and a terminal phase never changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// Waiting for the previous deployment to finish.
    Queued,
    /// The image is being built or copied to a second node. Nothing else has changed yet.
    Building,
    /// The release command is running. Nothing else has changed yet.
    Releasing,
    /// Instances are being replaced step by step.
    Stepping,
    /// All instances are replaced, and the new release is being monitored.
    Watching,
    /// Rolling back to the previous release.
    Reverting,
    /// The new release is live.
    Succeeded,
    /// The previous release is live again.
    RolledBack,
    /// The deployment failed and was not rolled back, because a rollback was impossible or also failed.
    Failed,
    /// An operator cancelled the deployment. The previous release is live.
    Cancelled,
    /// A newer deployment replaced this one before it started.
    Superseded,
}

impl Phase {
    /// Parses a name returned by [`Phase::as_str`].
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        const ALL: [Phase; 11] = [
            Phase::Queued,
            Phase::Building,
            Phase::Releasing,
            Phase::Stepping,
            Phase::Watching,
            Phase::Reverting,
            Phase::Succeeded,
            Phase::RolledBack,
            Phase::Failed,
            Phase::Cancelled,
            Phase::Superseded,
        ];
        ALL.into_iter().find(|phase| phase.as_str() == name)
    }

    /// Returns whether the deployment has finished.
    #[must_use]
    pub fn is_terminal(self) -> bool {
        self >= Phase::Succeeded
    }

    /// Returns whether the deployment has started and not yet finished.
    #[must_use]
    pub fn is_active(self) -> bool {
        self > Phase::Queued && !self.is_terminal()
    }

    /// Returns the user-facing name.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Phase::Queued => "queued",
            Phase::Building => "building",
            Phase::Releasing => "releasing",
            Phase::Stepping => "stepping",
            Phase::Watching => "watching",
            Phase::Reverting => "reverting",
            Phase::Succeeded => "succeeded",
            Phase::RolledBack => "rolled_back",
            Phase::Failed => "failed",
            Phase::Cancelled => "cancelled",
            Phase::Superseded => "superseded",
        }
    }
}

/// Whether a deployment rolls out a new release or restores an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeploymentKind {
    /// Deploys a new release.
    Deploy,
    /// Restores the release of an earlier successful deployment.
    Rollback {
        #[serde(rename = "to")]
        target: DeploymentId,
    },
}

/// One rollout step: the target numbers of new and old instances.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// Number of new instances that must be ready and in the routing tables.
    pub ready: u32,
    /// Number of old instances that stay in the routing tables.
    pub keep_old: u32,
    /// Percentage of requests sent to the new release. If `None`, traffic is split by instance count.
    #[serde(default)]
    pub weight: Option<u32>,
    /// How long to wait before starting the next step.
    pub hold: Millis,
}

/// Rollout progress of one process.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    pub steps: Vec<Step>,
    /// Index of the current step, or `steps.len()` when all steps are done.
    #[serde(rename = "at")]
    pub current_step: usize,
    /// When the current step's hold ends. Set once the step reaches its target instance counts.
    pub hold_until: Option<Millis>,
}

/// The reason a deployment failed or was rolled back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// An instance exited before it became ready, or failed to start.
    Exited {
        instance: InstanceId,
        node: NodeId,
        /// `exit code 1`, `signal 9`, or an error message.
        #[serde(rename = "how")]
        exit_reason: String,
        /// Last lines of the instance's log.
        log_tail: Vec<String>,
    },
    /// An instance failed its health check `failures` times in a row.
    Unhealthy {
        instance: InstanceId,
        node: NodeId,
        /// Number of consecutive failed checks, equal to the unhealthy threshold.
        failures: u32,
        /// Result of the last health check.
        last_check: String,
        /// Last lines of the instance's log at the time of the failure.
        #[serde(default)]
        log_tail: Vec<String>,
    },
    /// Instances repeatedly exited after becoming healthy.
    CrashLoop {
        crashes: u32,
        /// Describes the most recent exit.
        #[serde(rename = "how")]
        exit_reason: String,
        /// Last lines of the log of the instance that crashed last.
        log_tail: Vec<String>,
    },
    /// The release's error rate or latency exceeded the limit.
    Traffic { finding: Finding },
    /// No instance became healthy in time.
    Deadline {
        /// The timeout that expired.
        #[serde(rename = "after")]
        timeout: Millis,
        /// Human-readable description of what the deployment was waiting for.
        waiting_for: String,
        /// Last log lines of the instance that the deployment was waiting for, if any. Captured when the
        /// instance first returned its most recent health check error.
        #[serde(default)]
        log_tail: Vec<String>,
    },
    /// The image build failed.
    Build {
        node: NodeId,
        #[serde(rename = "why")]
        reason: String,
        /// Last lines of the build log.
        log_tail: Vec<String>,
    },
    /// The new release and the running release do not support a common database schema version.
    Schema {
        /// Explains the conflict and how to resolve it.
        #[serde(rename = "why")]
        reason: String,
    },
    /// The release command failed or timed out, or its node was lost.
    ReleaseCommand {
        /// The instance that ran the command.
        instance: InstanceId,
        node: NodeId,
        #[serde(rename = "why")]
        reason: String,
        /// Last lines of the command's output.
        log_tail: Vec<String>,
    },
    /// Too many requests reached no instance. The release is not at fault, so it stays live.
    Unserved {
        /// Number of requests that reached no instance.
        failed: u64,
        /// Total number of requests during the deployment.
        requests: u64,
    },
    /// An operator cancelled the deployment.
    Cancelled {
        #[serde(rename = "by")]
        actor: String,
    },
}

impl Cause {
    /// Returns a one-sentence description without a trailing period, referring to nodes by ID.
    #[must_use]
    pub fn describe(&self) -> String {
        self.describe_with(&|node| node.to_string())
    }

    /// Like [`Cause::describe`], but uses `node_name` to name nodes.
    #[must_use]
    pub fn describe_with(&self, node_name: &dyn Fn(NodeId) -> String) -> String {
        match self {
            Cause::Exited { instance, node, exit_reason, .. } => {
                let node = node_name(*node);
                format!("{instance} on {node} ended before it was healthy ({exit_reason})")
            }
            Cause::Unhealthy { instance, node, failures, last_check, .. } => {
                let node = node_name(*node);
                format!(
                    "health check of {instance} on {node} failed {failures} times; last result: {last_check}"
                )
            }
            Cause::CrashLoop { crashes, exit_reason, .. } => {
                format!("crash loop: {crashes} exits after becoming healthy (last: {exit_reason})")
            }
            Cause::Traffic { finding } => finding.describe(),
            Cause::Schema { reason } => reason.clone(),
            Cause::Deadline { timeout, waiting_for, .. } => {
                format!(
                    "no new instance became healthy within {} while waiting for {waiting_for}",
                    crate::text::duration(*timeout)
                )
            }
            Cause::Build { node, reason, .. } => {
                format!("the build on {} failed: {reason}", node_name(*node))
            }
            Cause::ReleaseCommand { node, reason, .. } => {
                format!("the release command on {} failed: {reason}", node_name(*node))
            }
            Cause::Unserved { failed, requests } => {
                format!("{failed} of {requests} requests reached no instance")
            }
            Cause::Cancelled { actor } => format!("cancelled by {actor}"),
        }
    }

    /// Returns the last log lines of the failed instance or build.
    #[must_use]
    pub fn log_tail(&self) -> &[String] {
        match self {
            Cause::Exited { log_tail, .. }
            | Cause::Unhealthy { log_tail, .. }
            | Cause::Deadline { log_tail, .. }
            | Cause::CrashLoop { log_tail, .. }
            | Cause::Build { log_tail, .. }
            | Cause::ReleaseCommand { log_tail, .. } => log_tail,
            Cause::Traffic { .. }
            | Cause::Schema { .. }
            | Cause::Unserved { .. }
            | Cause::Cancelled { .. } => &[],
        }
    }
}

/// A transition of an environment to a release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deployment {
    pub id: DeploymentId,
    pub environment: EnvironmentId,
    pub kind: DeploymentKind,
    /// The release that a rollback restores. It was live when the deployment started, unless that one has failed.
    pub from: Option<ReleaseId>,
    /// The release being deployed.
    pub to: ReleaseId,
    pub phase: Phase,
    /// The node that builds or has built the image.
    #[serde(default)]
    pub builder: Option<NodeId>,
    /// The image in the builder's engine, from the end of the build until the image is stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unstored_image: Option<Box<Artifact>>,
    /// The instance that runs the release command, once it has been created.
    #[serde(rename = "command", default)]
    pub command_instance: Option<InstanceId>,
    /// Rollout progress, by process name.
    pub progress: SmallMap<String, Progress>,
    #[serde(rename = "by")]
    pub requested_by: String,
    /// When the deployment was requested. All times in this struct are on the cluster clock.
    pub created_at: Millis,
    pub started_at: Option<Millis>,
    pub ended_at: Option<Millis>,
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub timings: Timings,
    /// The deployment fails at this time unless another instance becomes healthy first.
    pub deadline: Option<Millis>,
    /// When the watch period ends.
    pub watch_until: Option<Millis>,
    /// Number of times one of the deployment's instances exited after becoming healthy.
    pub crashes: u32,
    /// Whether the release command removes parts of the database schema that the previous release needs. If
    /// so, the command runs at the end of the deployment.
    #[serde(rename = "contracts", default)]
    pub contracts_schema: bool,
    /// The operator who requested cancellation, if any.
    #[serde(rename = "cancel")]
    pub cancelled_by: Option<String>,
    /// The operator who paused the deployment. A paused deployment waits after its current step.
    #[serde(rename = "paused", default)]
    pub paused_by: Option<String>,
    /// The build error reported by the builder node.
    #[serde(rename = "not_built", default)]
    pub build_failure: Option<Box<Cause>>,
    /// Why the deployment failed or was rolled back.
    pub cause: Option<Box<Cause>>,
    /// Request counters from before and during the deployment.
    #[serde(rename = "counted", default)]
    pub traffic: DeploymentTraffic,
    /// Data for deciding whether the new release performs worse than the previous one.
    #[serde(default)]
    pub evidence: Evidence,
    /// Whether downtime is expected, for example because the application was already down, or because old
    /// instances stop before new ones start.
    #[serde(rename = "has_gap", default, skip_serializing_if = "super::is_default")]
    pub expects_downtime: bool,
    /// Whether the release became the current one although the deployment did not succeed.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub is_kept: bool,
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub incidents: super::Incidents,
}

impl Deployment {
    /// Returns whether the deployment finished and made its release the current one.
    #[must_use]
    pub fn took_effect(&self) -> bool {
        let is_unserved = matches!(self.cause.as_deref(), Some(Cause::Unserved { .. }));
        self.phase == Phase::Succeeded || self.phase == Phase::Failed && is_unserved || self.is_kept
    }

    #[must_use]
    pub fn is_rollback(&self) -> bool {
        matches!(self.kind, DeploymentKind::Rollback { .. })
    }

    /// Returns whether a release command has begun to remove parts of the schema, which no rollback can undo.
    #[must_use]
    pub fn is_irreversible(&self) -> bool {
        self.contracts_schema && self.command_instance.is_some()
    }

    /// Returns whether the deployment is being rolled back or is about to be, so that cancelling it changes nothing.
    pub(crate) fn is_being_undone(&self) -> bool {
        self.phase == Phase::Reverting || self.cancelled_by.is_some() && !self.is_irreversible()
    }

    /// Creates a queued deployment. The requester is left empty, and the creation time is 0.
    #[must_use]
    pub fn new(id: DeploymentId, environment: EnvironmentId, kind: DeploymentKind, to: ReleaseId) -> Self {
        Self {
            id,
            environment,
            kind,
            from: None,
            to,
            phase: Phase::Queued,
            builder: None,
            unstored_image: None,
            command_instance: None,
            progress: SmallMap::default(),
            requested_by: String::new(),
            created_at: 0,
            started_at: None,
            ended_at: None,
            timings: Timings::default(),
            deadline: None,
            watch_until: None,
            crashes: 0,
            contracts_schema: false,
            cancelled_by: None,
            paused_by: None,
            build_failure: None,
            cause: None,
            traffic: DeploymentTraffic::default(),
            evidence: Evidence::default(),
            expects_downtime: false,
            is_kept: false,
            incidents: super::Incidents::default(),
        }
    }

    /// Returns the process that is in a weighted traffic step, if any. The other processes wait for it to
    /// finish.
    #[must_use]
    pub fn shifting_process(&self) -> Option<(&str, &Progress)> {
        let is_shifting = |progress: &Progress| {
            progress.current_step < progress.steps.len()
                && progress.steps.iter().any(|step| step.weight.is_some())
        };
        let shifting_entry = self.progress.iter().find(|(_, progress)| is_shifting(progress));
        shifting_entry.map(|(process, progress)| (process.as_str(), progress))
    }
}

/// Secondary index keys for deployments.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DeploymentGroup {
    /// All unfinished deployments.
    Open,
    /// Unfinished deployments of an environment.
    OpenByEnvironment(EnvironmentId),
    /// All deployments of an environment.
    ByEnvironment(EnvironmentId),
}

impl Record for Deployment {
    type Id = DeploymentId;
    type Group = DeploymentGroup;

    fn groups(&self) -> [Option<DeploymentGroup>; MAX_GROUPS] {
        let is_open = !self.phase.is_terminal();
        let environment = self.environment;
        [
            Some(DeploymentGroup::ByEnvironment(environment)),
            is_open.then_some(DeploymentGroup::Open),
            is_open.then_some(DeploymentGroup::OpenByEnvironment(environment)),
            None,
            None,
            None,
        ]
    }
}

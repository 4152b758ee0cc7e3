//! Deployments, which move an environment from one release to another.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::artifact::Artifact;
use super::broken_path::BrokenPath;
use super::cause::Cause;
use super::deployment_traffic::{DeploymentTraffic, ReportRequest};
use super::evidence::Evidence;
use super::order::DeploymentOrder;
use super::timings::Timings;
use super::worker_errors::{ErrorJump, ErrorLines};
use crate::model::id::{DeploymentId, EnvironmentId, InstanceId, Millis, NodeId, ReleaseId};
use crate::model::records::{MAX_GROUPS, Record};
use crate::model::small_map::SmallMap;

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

/// A transition of an environment to a release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deployment {
    pub id: DeploymentId,
    pub environment: EnvironmentId,
    pub kind: DeploymentKind,
    /// The release to restore if this deployment is rolled back. Normally this is the release that was live
    /// when the deployment started, but it can be another one if that release has failed.
    pub from: Option<ReleaseId>,
    /// The release being deployed.
    pub to: ReleaseId,
    pub phase: Phase,
    /// The node that builds or has built the image.
    #[serde(default)]
    pub builder: Option<NodeId>,
    /// The built image while it exists only in the builder node's container engine. Cleared once the image is
    /// stored as an artifact.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unstored_image: Option<Box<Artifact>>,
    /// When an earlier deployment first built the same image, in Unix milliseconds. It is stored because that
    /// deployment may be pruned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_built_at: Option<Millis>,
    /// The instance that runs the release command, once it has been created.
    #[serde(rename = "command", default)]
    pub command_instance: Option<InstanceId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub migration: Option<Box<crate::model::MigrationChecks>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command_baseline: Option<Box<crate::model::CommandBaseline>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub smoke_test: Option<Box<crate::model::SmokeTestRun>>,
    /// Rollout progress, by process name.
    pub progress: SmallMap<String, Progress>,
    #[serde(rename = "by")]
    pub requested_by: String,
    /// When the deployment was requested. The following times are on the cluster clock.
    pub created_at: Millis,
    pub started_at: Option<Millis>,
    pub ended_at: Option<Millis>,
    #[serde(default, skip_serializing_if = "crate::model::is_default")]
    pub timings: Timings,
    /// The deployment fails at this time unless another instance becomes healthy first.
    pub deadline: Option<Millis>,
    /// When the watch period ends. An excuse postpones it.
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
    #[serde(rename = "has_gap", default, skip_serializing_if = "crate::model::is_default")]
    pub expects_downtime: bool,
    /// Whether the release became the current one although the deployment did not succeed.
    #[serde(default, skip_serializing_if = "crate::model::is_default")]
    pub is_kept: bool,
    /// Whether the operator has turned off automatic rollback, so that the release stays even if its requests fail.
    #[serde(default, skip_serializing_if = "crate::model::is_default")]
    pub no_rollback: bool,
    /// Whether an operator has promoted the deployment, which ends its watch period early.
    #[serde(default, skip_serializing_if = "crate::model::is_default")]
    pub is_promoted: bool,
    /// Whether this is a rollback whose release `to` is a copy of its target's, with what a rollback keeps.
    #[serde(rename = "keeps_secrets", default, skip_serializing_if = "crate::model::is_default")]
    pub runs_copy: bool,
    #[serde(default, skip_serializing_if = "crate::model::is_default")]
    pub incidents: crate::model::Incidents,
    /// The pending request for the edges' final traffic counts. The deployment waits for those counts before
    /// it ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub final_reports: Option<ReportRequest>,
    /// The nodes whose request counts are incomplete.
    #[serde(default, skip_serializing_if = "crate::model::is_default")]
    pub uncounted_nodes: BTreeSet<NodeId>,
    /// The rate at which each worker process normally logs error lines. New workers are compared with this
    /// baseline. Kept until the deployment ends.
    #[serde(default, skip_serializing_if = "crate::model::is_default")]
    pub usual_error_lines: SmallMap<String, ErrorLines>,
    /// The first new worker that logged far more error lines than the baseline. If that finding is
    /// inconclusive, a later conclusive one replaces it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error_jump: Option<Box<ErrorJump>>,
    /// The paths that began to fail with this release. They are only reported, also after the deployment has ended.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub broken_paths: Vec<BrokenPath>,
    /// The deployment whose image or bundle this one has taken.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub build_of: Option<DeploymentId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub order: Option<Box<DeploymentOrder>>,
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

    /// Returns whether reports of workers' error lines are still needed. They are needed until a conclusive
    /// jump is recorded.
    #[must_use]
    pub fn watches_error_lines(&self) -> bool {
        self.error_jump.as_ref().is_none_or(|jump| !jump.is_conclusive())
    }

    /// Returns whether a release command has begun to remove parts of the schema, which no rollback can undo.
    #[must_use]
    pub fn is_irreversible(&self) -> bool {
        self.contracts_schema && self.command_instance.is_some()
    }

    /// Whether the verdict on the release can still change how the deployment ends.
    pub(crate) fn awaits_verdict(&self) -> bool {
        matches!(self.phase, Phase::Stepping | Phase::Watching)
            && !self.is_promoted
            && !self.is_irreversible()
    }

    /// Whether the deployment is in the phase in which its release command runs.
    pub(crate) fn is_in_command_phase(&self) -> bool {
        self.phase == Phase::Releasing || self.phase == Phase::Watching && self.contracts_schema
    }

    /// Returns the release command's migration checks (rehearsal and lock guard), if they are in progress.
    #[must_use]
    pub fn open_checks(&self) -> Option<&crate::model::MigrationChecks> {
        self.migration.as_deref().filter(|_| self.is_in_command_phase())
    }

    /// Returns whether the deployment is paused just before its release command: the rehearsal is over or was
    /// skipped, and the command has not started. No deadline applies during such a pause.
    pub(crate) fn is_paused_before_command(&self) -> bool {
        self.paused_by.is_some()
            && self.command_instance.is_none()
            && self.open_checks().is_some_and(|checks| !checks.stage.is_rehearsal())
    }

    /// Returns the instance that runs the release command. If the command has not started, returns the
    /// instance of its rehearsal.
    pub(crate) fn command_or_rehearsal(&self) -> Option<InstanceId> {
        self.command_instance.or_else(|| self.migration.as_ref()?.rehearsal)
    }

    /// Returns whether the deployment is being rolled back or is about to be, so that cancelling it changes nothing.
    pub(crate) fn is_being_undone(&self) -> bool {
        self.phase == Phase::Reverting || self.cancelled_by.is_some() && !self.is_irreversible()
    }

    /// Whether the requests for the other services of its order are still to come.
    pub(crate) fn awaits_requests(&self) -> bool {
        self.order.as_ref().is_some_and(|order| !order.is_complete)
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
            first_built_at: None,
            command_instance: None,
            migration: None,
            command_baseline: None,
            smoke_test: None,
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
            no_rollback: false,
            is_promoted: false,
            runs_copy: false,
            incidents: crate::model::Incidents::default(),
            final_reports: None,
            uncounted_nodes: BTreeSet::new(),
            usual_error_lines: SmallMap::default(),
            error_jump: None,
            broken_paths: Vec::new(),
            build_of: None,
            order: None,
        }
    }

    /// Returns a text that changes whenever cancelling, pausing, resuming or promoting gets another meaning: with
    /// the phase, with each traffic step, and with a pause. It stays the same while instances are merely replaced.
    #[must_use]
    pub fn position(&self) -> String {
        let passed = self.progress.values().flat_map(|p| p.steps.iter().take(p.current_step));
        let traffic_steps = passed.filter(|step| step.weight.is_some()).count();
        let pause = if self.paused_by.is_some() { "-paused" } else { "" };
        format!("{}-{traffic_steps}{pause}", self.phase.as_str())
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
            None,
        ]
    }
}

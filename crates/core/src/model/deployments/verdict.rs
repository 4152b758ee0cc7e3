//! Verdicts on releases, probations, and the recent failures of each process.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::cause::Cause;
use super::deployment_traffic::DeploymentTraffic;
use super::evidence::{Evidence, MILLION};
use crate::model::id::{Millis, NodeId, ReleaseId};

/// The cluster's assessment of whether a release works. The variants are ordered from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// The release has passed a watch period.
    Good,
    #[default]
    Unproven,
    Failing {
        /// How badly the release fails, in parts per million. For request errors, this is the fraction of
        /// requests that fail.
        severity: u64,
    },
    CannotStart,
    /// A person cancelled the release's deployment, or rolled back from it.
    Rejected,
}

impl Verdict {
    #[must_use]
    pub fn is_bad(self) -> bool {
        self > Self::Unproven
    }

    /// Whether the release cannot start, fails at least half of its requests, or was rejected by a user.
    pub(crate) fn is_down(self) -> bool {
        self >= Self::Failing { severity: MILLION / 2 }
    }

    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Good => "good",
            Self::Unproven => "unproven",
            Self::Failing { .. } => "failing",
            Self::CannotStart => "cannot_start",
            Self::Rejected => "rejected",
        }
    }
}

/// A period in which an environment's current release is monitored although its deployment is over. A
/// probation starts after a rollback, or when a deployment ends before its release has the verdict `Good`.
/// Times are on the cluster clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probation {
    /// Fallback releases that may replace the current release if it fails. The least recently tried one comes
    /// first.
    pub alternatives: Vec<ReleaseId>,
    /// When the release became current, or when its verdict last changed to or from a bad one.
    pub since: Millis,
    /// Scheduled end of the probation. The release passes if it has not failed by then.
    pub until: Millis,
    /// Whether a rollback made this release current. If so, the rollback is undone if this release turns out
    /// to be no better than the release that it replaced.
    pub may_return: bool,
    /// Number of times that a fallback release was tried again after it had already failed.
    pub retries: u32,
    /// Why the release has a bad verdict.
    pub cause: Option<Box<Cause>>,
    /// The release whose earlier traffic is the baseline for the failure thresholds.
    pub baseline_release: Option<ReleaseId>,
    /// Whether the baseline release began to fail when the deployment's release command ran. If so, the
    /// baseline includes only the requests from before that deployment.
    #[serde(default, skip_serializing_if = "crate::model::is_default")]
    pub is_baseline_harmed: bool,
    pub traffic: DeploymentTraffic,
    pub evidence: Evidence,
}

/// The reason why the planner switches an environment to another release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TargetChange {
    /// The other release is expected to work better.
    Rollback,
    /// The planner keeps a failed release, or switches back to it, because no better release is available.
    Return,
    /// The current release has been down for a long time, so a release that failed earlier gets another
    /// attempt.
    Retry,
}

/// The recent failures of one process of one release. Times are on the cluster clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessFailures {
    pub release: ReleaseId,
    pub process: String,
    /// Number of exits and failed health checks.
    pub count: u32,
    /// Number of exits of instances that had been healthy.
    pub crashes: u32,
    pub last_at: Millis,
    /// End of the restart backoff. No instance of this process and release starts before this time.
    pub retry_at: Millis,
    /// Number of instances on each node that failed before they were healthy.
    pub failed_starts: BTreeMap<NodeId, u32>,
}

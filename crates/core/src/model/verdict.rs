//! What the cluster has learned about releases, and about the processes that fail.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::cause::Cause;
use super::deployment_traffic::DeploymentTraffic;
use super::evidence::{Evidence, MILLION};
use super::id::{Millis, NodeId, ReleaseId};

/// The variants are ordered from the best target to the worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReleaseVerdict {
    /// The release has passed a watch period.
    Good,
    #[default]
    Unproven,
    Failing {
        /// How much of the release fails, in parts per million. For errors, this is the share of requests.
        severity: u64,
    },
    CannotStart,
    /// A person cancelled the release's deployment, or rolled back from it.
    Rejected,
}

impl ReleaseVerdict {
    #[must_use]
    pub fn is_bad(self) -> bool {
        self > Self::Unproven
    }

    /// Whether the release cannot start, fails at least half of its requests, or must not run.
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

/// The watch over an environment's current release outside that release's deployment: after a rollback, or when the
/// deployment ended before the release had passed. Times are on the cluster clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probation {
    /// The releases that may replace the current one, the least recently tried first.
    pub alternatives: Vec<ReleaseId>,
    /// When the release became the target, or its verdict last changed.
    pub since: Millis,
    /// When the release passes, unless it fails first.
    pub until: Millis,
    /// Whether the release is the target of a rollback, which is undone if it turns out to be no better.
    pub may_return: bool,
    /// How often an alternative that had already failed was tried again.
    pub retries: u32,
    /// Why the release has a bad verdict.
    pub cause: Option<Box<Cause>>,
    /// The release whose earlier traffic sets the limits.
    pub baseline_release: Option<ReleaseId>,
    /// Whether that release began to fail with a release command. Only its earlier requests count then.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub is_baseline_harmed: bool,
    pub traffic: DeploymentTraffic,
    pub evidence: Evidence,
}

/// Why the planner changes an environment's target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TargetChange {
    /// The new target is expected to be better.
    Rollback,
    /// The rollback's target is no better, or there is none.
    Return,
    /// The target has long been almost useless, so a release that failed earlier gets another attempt.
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
    /// No instance starts before this time.
    pub retry_at: Millis,
    /// Number of instances on each node that failed before they were healthy.
    pub failed_starts: BTreeMap<NodeId, u32>,
}

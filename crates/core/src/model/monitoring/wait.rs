//! The stored part of a [wait](crate::waits). The planner derives the rest from the state.

use serde::{Deserialize, Serialize};

use crate::model::id::{DeploymentId, EnvironmentId, Millis, NodeId};

/// Identifies what is blocked in a [wait](crate::waits). Each subject has at most one wait at a time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WaitSubject {
    /// The environment's current release is still on probation.
    Release(EnvironmentId),
    Deployment(EnvironmentId, DeploymentId),
    Process(EnvironmentId, String),
    Job(EnvironmentId, String),
    Volumes(EnvironmentId),
    /// The environment's requests keep failing.
    Requests(EnvironmentId),
    /// A node's drain or reboot has not finished.
    Node(NodeId),
}

impl WaitSubject {
    #[must_use]
    pub fn environment(&self) -> Option<EnvironmentId> {
        match self {
            Self::Release(id)
            | Self::Deployment(id, _)
            | Self::Process(id, _)
            | Self::Job(id, _)
            | Self::Requests(id)
            | Self::Volumes(id) => Some(*id),
            Self::Node(_) => None,
        }
    }
}

/// The stored state of a wait. Times are on the cluster clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitRecord {
    pub since: Millis,
    pub is_problem: bool,
    /// When `is_problem` last changed.
    pub changed_at: Millis,
    /// Whether a notification about the wait was sent. If so, the record outlives the wait, until a second
    /// notification has announced that the wait is over.
    pub is_reported: bool,
}

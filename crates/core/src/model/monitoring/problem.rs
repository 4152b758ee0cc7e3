//! The stored part of [problems](crate::problems). The rest is derived from the state.

use serde::{Deserialize, Serialize};

use crate::model::id::Millis;

/// A persistent failure of a background task on a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailingTask {
    /// Time of the first failure since the last success, on the node's wall clock.
    pub since: Millis,
    pub reason: String,
    /// Whether this is only a warning about a future failure, such as a certificate that expires soon.
    pub is_warning: bool,
}

/// The stored state of a problem: when the leader first saw it, and whether a notification was sent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProblemRecord {
    /// When the leader first saw the problem, on the wall clock.
    pub since: Millis,
    /// Whether the problem has ended. The record of a reported problem is kept for a while afterwards, so that a
    /// flapping problem is reported only once.
    pub has_ended: bool,
    /// When the record was created or `has_ended` last changed, on the cluster clock.
    pub changed_at: Millis,
    pub notice: Option<ProblemNotice>,
}

/// The contents of the notification that was sent about a problem.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProblemNotice {
    pub is_warning: bool,
    pub project: String,
    pub environment: String,
    pub text: String,
    pub command: String,
}

//! Results of applying a log entry.

use serde::{Deserialize, Serialize};

use crate::model::{DeploymentId, Index, NodeId, ProjectId, SessionId, TokenId, UserId};

/// The result of applying a log entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reply {
    /// Log index at which the command was applied.
    pub index: Index,
    pub outcome: Outcome,
}

/// The effect of a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The command changed the state.
    Done(Resource),
    /// The cluster was already in the requested state.
    NoChange(Resource),
    /// The command was rejected and changed nothing.
    Rejected(Rejection),
}

/// The resource that a command created, or the existing one that it matched.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Resource {
    /// The command returns no resource id.
    #[default]
    Nothing,
    Node(NodeId),
    Project(ProjectId),
    Deployment(DeploymentId),
    Token(TokenId),
    #[serde(rename = "person")]
    User(UserId),
    Session(SessionId),
    /// The number of a run of the job that the command names.
    JobRun(u64),
    /// The ID of a backup, restore or move of volumes.
    VolumeTask(u64),
}

/// Why a command was rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum Rejection {
    /// A plan, or the check of a release, was computed from an outdated state. Never shown to users.
    #[error("the plan is based on revision {planned}, but the current revision is {current}")]
    Stale {
        /// The revision that the plan was computed from.
        #[serde(rename = "seen")]
        planned: u64,
        #[serde(rename = "now")]
        current: u64,
    },
    /// The resource does not exist.
    #[error("there is no {subject}")]
    NotFound {
        /// Description of the missing resource, such as `project "shop"`.
        #[serde(rename = "what")]
        subject: String,
    },
    /// The request is malformed or inconsistent with the cluster state.
    #[error("{reason}")]
    Invalid {
        /// Describes the problem and how to fix it.
        #[serde(rename = "why")]
        reason: String,
    },
    /// The resource already exists, or another operation is in progress.
    #[error("{reason}")]
    Conflict {
        /// Describes the conflict and how to resolve it.
        #[serde(rename = "why")]
        reason: String,
    },
    /// The token, code or session is unknown, used up or expired.
    #[error("{reason}")]
    Denied {
        /// Describes the problem and how to fix it.
        #[serde(rename = "why")]
        reason: String,
    },
}

impl Rejection {
    /// Truncates the rejection's message to limit the size of the cluster state. The state caches the results
    /// of thousands of commands, and a message may quote a whole request.
    pub(crate) fn shortened(mut self) -> Self {
        const MAX_CHARS: usize = 4_000;
        match &mut self {
            Self::Stale { .. } => {}
            Self::NotFound { subject: text }
            | Self::Invalid { reason: text }
            | Self::Conflict { reason: text }
            | Self::Denied { reason: text } => {
                if let Some((end, _)) = text.char_indices().nth(MAX_CHARS) {
                    text.truncate(end);
                    text.push('…');
                }
            }
        }
        self
    }
}

impl Reply {
    /// Returns the resource that the command created or matched.
    ///
    /// # Errors
    /// Returns the rejection if the command was rejected.
    pub fn result(&self) -> Result<Resource, Rejection> {
        match &self.outcome {
            Outcome::Done(resource) | Outcome::NoChange(resource) => Ok(*resource),
            Outcome::Rejected(rejection) => Err(rejection.clone()),
        }
    }
}

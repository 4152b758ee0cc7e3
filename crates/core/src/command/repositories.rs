//! Commands for connected repositories and previews.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::Basis;
use crate::model::{CommitOutcome, Forge, Millis, PullRequest, Redacted};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewRepository {
    /// Name of the project, which is created if needed.
    pub project: String,
    /// The Git hosting service, such as GitHub.
    pub forge: Forge,
    /// Clone URL, without credentials.
    pub url: String,
    /// Directory of `temps.toml`, relative to the repository root.
    pub directory: String,
    /// The encrypted credentials and webhook key.
    pub secret: Redacted,
    /// Base URL of the forge's API, if it cannot be derived from `url`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api_url: Option<String>,
    /// App ID or client ID of a GitHub App, whose private key is in `secret`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub app_id: Option<String>,
    /// An additional PEM root certificate to trust for the Git host.
    #[serde(rename = "root")]
    pub root_cert: Option<String>,
    /// Whether the Git host may have a private address and may be reached without TLS.
    pub allow_private: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub basis: Option<Basis>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RepositoryCommand {
    /// Connects a repository to a project, replacing the project's previous repository.
    Connect(NewRepository),
    /// Disconnects a project's repository. Running instances are unaffected.
    Disconnect { project: String },
    /// Asks the leader to poll the repository immediately.
    #[serde(rename = "look")]
    Poll { project: String },
    /// Approves building a pull request from a fork at one specific commit.
    Approve {
        project: String,
        pull_request: u64,
        /// The commit that was reviewed.
        commit: String,
    },
    /// Records the result of a poll that found changes.
    #[serde(rename = "looked")]
    Polled {
        project: String,
        /// The head commit of each branch and tag that is not archived, or the error if listing failed.
        heads: Result<BTreeMap<String, String>, String>,
        /// The branch to deploy on the first poll. Other branches that already exist are not deployed.
        #[serde(rename = "first")]
        initial_branch: Option<String>,
        /// Open pull requests by number.
        pull_requests: BTreeMap<u64, PullRequest>,
    },
    /// Records how the leader handled a commit.
    Handled {
        project: String,
        /// The Git reference that points to the commit.
        reference: String,
        /// Full commit hash.
        commit: String,
        outcome: CommitOutcome,
    },
    /// Replaces the list of the parts of a poll that failed.
    SetProblems { project: String, problems: BTreeMap<String, String> },
    /// Adds and removes entries of [`archived_refs`](crate::model::Repository::archived_refs), the compact
    /// record of Git refs that no longer fit into `processed_commits`. An added ref is removed from
    /// `processed_commits`.
    ArchiveRefs { project: String, add: BTreeMap<u64, u64>, remove: BTreeSet<u64> },
    /// Records when the access token expires, in Unix milliseconds.
    SetTokenExpiry { project: String, expires_at: Millis },
    /// Rotates the password of a project's previews.
    RenewPreviewPassword { project: String },
}

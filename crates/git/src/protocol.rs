//! The request that the server passes to the hook, and the report that the hook returns.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// Environment variable that holds the [`HookRequest`] as JSON.
pub(crate) const REQUEST_VAR: &str = "TEMPS_HOOK_REQUEST";
/// File in the workspace that holds the [`HookReport`] as JSON.
pub(crate) const REPORT_FILE: &str = "report.json";

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct HookRequest {
    pub(crate) project: String,
    /// Directory of `temps.toml`, relative to the repository root. Empty for the root.
    pub(crate) directory: String,
    /// Directory that holds all of the hook's temporary files.
    pub(crate) workspace: PathBuf,
    /// Directory of the queue that serializes the project's hooks.
    #[serde(rename = "queue")]
    pub(crate) queue_dir: PathBuf,
    /// The commit to deploy from a connected repository. If `None`, git lists the pushed refs on stdin.
    #[serde(rename = "followed")]
    pub(crate) fetched_commit: Option<FetchedCommit>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct FetchedCommit {
    pub(crate) update: RefUpdate,
    /// Source branch, if the commit belongs to a pull request.
    pub(crate) branch: Option<String>,
    /// The branch whose `temps.toml` decides where commits are deployed.
    pub(crate) default_branch: Option<RefUpdate>,
    /// Whether previews are created only for pull requests.
    #[serde(rename = "by_pull_requests")]
    pub(crate) pull_requests_only: bool,
}

/// A ref such as `refs/heads/main`, and the hash that it points to.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RefUpdate {
    pub(crate) reference: String,
    pub(crate) commit: String,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct HookReport {
    /// Hash and deployment number of each commit that the cluster accepted.
    #[serde(rename = "deployed")]
    pub(crate) deployed_commits: Vec<(String, u64)>,
    /// Human-readable reason why a commit was not deployed.
    #[serde(rename = "not_deployed")]
    pub(crate) skip_reason: Option<String>,
    /// Whether a retry may succeed, because the cluster was unreachable or this node had an error.
    #[serde(rename = "retry")]
    pub(crate) retryable: bool,
}

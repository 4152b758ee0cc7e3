//! The request that the server passes to the hook, and the report that the hook returns.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::fetch::Access;

/// Environment variable that holds the [`HookRequest`] as JSON.
pub(crate) const REQUEST_VAR: &str = "TEMPS_HOOK_REQUEST";
/// Names of the environment variables that pass the API token and the node's API address to the hook.
pub(crate) const TOKEN_VAR: &str = "TEMPS_TOKEN";
pub(crate) const ENDPOINT_VAR: &str = "TEMPS_ENDPOINTS";
/// File in the workspace that holds the [`HookReport`] or the [`PushReport`] as JSON.
pub(crate) const REPORT_FILE: &str = "report.json";
/// File in the workspace that holds the [`ReceivedPush`] as JSON. It is too large for an environment variable.
pub(crate) const PUSH_FILE: &str = "push.json";
/// Local ref that receives the fetched commit or annotated tag.
pub(crate) const FETCHED_REF: &str = "refs/temps/fetched";
/// Prefix of the local refs that receive the tags to choose from. The tag's full ref name follows.
pub(crate) const CANDIDATE_PREFIX: &str = "refs/temps/candidates/";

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
    /// The commit to deploy from a connected repository. If `None`, the hook reads [`PUSH_FILE`].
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
    /// Whether the commit belongs to a pull request from a fork.
    pub(crate) from_fork: bool,
    /// Clone URL of the fork, if the forge reports one.
    pub(crate) fork_url: Option<String>,
    /// Whether the ref was processed before, at another commit.
    pub(crate) has_moved: bool,
    /// Whether attempts to deploy this commit have been failing for too long to be a temporary outage.
    #[serde(default)]
    pub(crate) keeps_failing: bool,
    /// Whether the hook only chooses among the tags below [`CANDIDATE_PREFIX`], and deploys nothing.
    pub(crate) chooses_tags: bool,
    pub(crate) access: Access,
}

/// A ref such as `refs/heads/main`, and the hash that it points to.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RefUpdate {
    pub(crate) reference: String,
    pub(crate) commit: String,
}

/// What a client asks for with `git push`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct ReceivedPush {
    pub(crate) updates: Vec<RefUpdate>,
    /// The refs to delete.
    pub(crate) deletions: Vec<String>,
    /// The hashes that the cluster has recorded for the updated refs.
    pub(crate) recorded: BTreeMap<String, String>,
    /// Whether the cluster may have dropped its records of old refs. If so, a ref without a record may still
    /// have been pushed before.
    #[serde(default)]
    pub(crate) may_have_forgotten: bool,
    /// The refs for which the client sent a nonzero old hash. The client therefore knew that these refs
    /// already existed.
    pub(crate) seen: BTreeSet<String>,
    /// The values of `--push-option`.
    pub(crate) options: Vec<String>,
    pub(crate) is_atomic: bool,
}

/// The outcome of each ref of a push. A ref without an outcome was not reached.
pub(crate) type PushReport = BTreeMap<String, RefOutcome>;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum RefOutcome {
    Accepted { deployment: Option<u64> },
    Refused { reason: String },
}

/// The outcome of a fetched commit.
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
    /// Whether a rule left the commit out, as opposed to an error.
    pub(crate) is_skipped: bool,
    /// Warnings about the application's unmet requirements, and about its reliance on the defaults of version
    /// 0.7.
    #[serde(default)]
    pub(crate) warnings: Vec<String>,
    pub(crate) environment: Option<String>,
    /// The tags that were not chosen, with the reasons.
    pub(crate) passed_over_tags: BTreeMap<String, String>,
}

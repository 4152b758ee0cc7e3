//! What the server asks of the hook, and what the hook reports.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The environment variable with the [`Request`], as JSON.
pub(crate) const REQUEST: &str = "TEMPS_HOOK_REQUEST";
/// The file in the workspace with the [`Report`], as JSON.
pub(crate) const REPORT: &str = "report.json";

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Request {
    pub(crate) project: String,
    /// Where `temps.toml` is, from the top of the repository; empty for the top.
    pub(crate) directory: String,
    /// The only directory for the hook's files.
    pub(crate) workspace: PathBuf,
    /// Where the hooks of one project wait for each other.
    pub(crate) queue: PathBuf,
    /// The commit of a connected repository. Without it, git lists the pushed references on stdin.
    pub(crate) followed: Option<Followed>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Followed {
    pub(crate) update: Update,
    /// The branch of a pull request.
    pub(crate) branch: Option<String>,
    /// The branch whose `temps.toml` decides where commits are deployed.
    pub(crate) default_branch: Option<Update>,
    /// Only pull requests have previews.
    pub(crate) by_pull_requests: bool,
}

/// A reference such as `refs/heads/main`, and the hash that it names.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Update {
    pub(crate) reference: String,
    pub(crate) commit: String,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Report {
    /// The commits that the cluster has accepted, with their deployments.
    pub(crate) deployed: Vec<(String, u64)>,
    /// Why a commit was not deployed, for a person.
    pub(crate) not_deployed: Option<String>,
    /// The cluster could not be reached, or this node has failed, so another attempt may succeed.
    pub(crate) retry: bool,
}

//! What the poller needs from git. The `git` crate implements it.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use async_trait::async_trait;
use temps_core::model::{CommitOutcome, PullRequest};

/// Location of a repository and the credentials to read it.
#[derive(Clone, Debug)]
pub struct Origin {
    /// Name of the project that the repository is connected to.
    pub project: String,
    /// Directory that contains `temps.toml`; empty for the repository root.
    pub directory: String,
    /// Clone URL, without credentials.
    pub url: String,
    /// The path that the forge runs below, such as `/gitea`, or empty.
    pub server_path: String,
    /// User name and token, if the repository requires them.
    pub login: Option<(String, String)>,
    /// Additional root certificate in PEM for verifying the git server.
    pub root_cert: Option<String>,
    /// Server addresses that git may connect to. They have passed the private-address check.
    pub addresses: Vec<SocketAddr>,
    /// Whether the server may have a private address and may be reached without TLS.
    pub allow_private: bool,
}

/// The branches and tags of a repository.
#[derive(Clone, Debug, Default)]
pub struct RemoteRefs {
    /// Commit hashes by full ref name.
    pub commits: BTreeMap<String, String>,
    /// Full ref name of the default branch, as reported by the server.
    pub default_ref: Option<String>,
}

impl RemoteRefs {
    /// Returns the default branch. Falls back to `main` or `master` if the server's default branch is unknown
    /// or does not exist.
    pub(super) fn default_branch(&self) -> Option<&str> {
        let candidates =
            self.default_ref.as_deref().into_iter().chain(["refs/heads/main", "refs/heads/master"]);
        candidates.into_iter().find(|name| self.commits.contains_key(*name))
    }

    /// Returns whether the pull request's source branch points to the pull request's commit, or `None` if the
    /// branch does not exist. Compares by prefix, because Bitbucket shortens hashes.
    pub(super) fn branch_head_matches(&self, pull: &PullRequest) -> Option<bool> {
        let commit = self.commits.get(&format!("refs/heads/{}", pull.branch))?;
        Some(!pull.commit.is_empty() && commit.starts_with(&pull.commit))
    }
}

#[derive(Clone, Debug)]
pub struct PendingCommit {
    /// The ref under which the commit is recorded, such as `refs/heads/main` or `refs/pull/42`.
    pub reference: String,
    /// The ref that git fetches.
    pub fetch_ref: String,
    /// The commit hash, as listed by the server.
    pub commit: String,
    /// The source branch, if the commit belongs to a pull request.
    pub branch: Option<String>,
    /// Whether the commit belongs to a pull request from a fork.
    pub from_fork: bool,
    /// Clone URL of the fork, if the forge lists it. Not validated.
    pub fork_url: Option<String>,
    /// Whether previews are created only for pull requests.
    pub previews_require_pr: bool,
    /// Full ref name of the branch whose `temps.toml` selects the target environment.
    pub default_branch: Option<String>,
    /// Whether a user or a webhook asked for this poll, which shortens the delay after a failure.
    pub is_requested: bool,
    /// Whether the ref was processed before, at another commit.
    pub has_moved: bool,
}

/// What became of a [`PendingCommit`].
#[derive(Clone, Debug)]
pub struct CommitResult {
    pub outcome: CommitOutcome,
    /// The commit's environment, if it got as far as having one.
    pub environment: Option<String>,
    /// Whether a rule left the commit out. Any other commit that is not deployed was refused.
    pub is_skipped: bool,
    /// Warnings for the user, such as an unmet requirement of the application.
    pub warnings: Vec<String>,
}

/// Git operations that the poller runs on this node.
#[async_trait]
pub trait GitClient: Send + Sync + 'static {
    /// Lists branches and tags.
    ///
    /// # Errors
    /// A human-readable reason why the listing failed.
    async fn heads(&self, origin: &Origin) -> Result<RemoteRefs, String>;

    /// Chooses at most one of the new `tags` for each environment. Returns the others, each with the reason.
    ///
    /// # Errors
    /// A human-readable reason for a failure that should be retried.
    async fn passed_over_tags(
        &self,
        origin: &Origin,
        default_branch: &PendingCommit,
        tags: &[String],
    ) -> Result<BTreeMap<String, String>, String>;

    /// Fetches a commit and deploys it. Returns once the deployment is accepted or refused.
    ///
    /// # Errors
    /// A human-readable reason for a failure that should be retried.
    async fn deploy(&self, origin: &Origin, commit: &PendingCommit) -> Result<CommitResult, String>;
}

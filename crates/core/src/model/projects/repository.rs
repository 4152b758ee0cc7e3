//! Connected git repositories, whose branches and pull requests are deployed automatically.

mod refs;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::model::id::{DeploymentId, Millis};
use crate::model::redacted::Redacted;

/// The service that hosts a repository. It determines the API used to list pull requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Forge {
    /// GitHub, or a GitHub Enterprise server.
    Github,
    Gitlab,
    /// Forgejo or Gitea.
    Forgejo,
    /// Bitbucket Cloud.
    Bitbucket,
    /// Any other git server. Supports only branches and tags.
    Git,
}

impl Forge {
    pub const ALL: [Forge; 5] = [Forge::Github, Forge::Gitlab, Forge::Forgejo, Forge::Bitbucket, Forge::Git];

    /// Returns the user-facing name.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Forge::Github => "github",
            Forge::Gitlab => "gitlab",
            Forge::Forgejo => "forgejo",
            Forge::Bitbucket => "bitbucket",
            Forge::Git => "git",
        }
    }

    /// Parses a forge name. `gitea` is an alias for Forgejo, which has the same API.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        let name = if name == "gitea" { "forgejo" } else { name };
        Self::ALL.into_iter().find(|forge| forge.as_str() == name)
    }

    /// Detects the forge from a well-known host name.
    #[must_use]
    pub fn from_host(host: &str) -> Option<Self> {
        match host {
            "github.com" => Some(Forge::Github),
            "gitlab.com" => Some(Forge::Gitlab),
            "codeberg.org" => Some(Forge::Forgejo),
            "bitbucket.org" => Some(Forge::Bitbucket),
            // GitHub Enterprise Cloud with data residency.
            _ => host.ends_with(".ghe.com").then_some(Forge::Github),
        }
    }

    #[must_use]
    pub fn has_pull_requests(self) -> bool {
        self != Forge::Git
    }

    /// Returns why pull requests from forks get no preview on this forge, if that is the case.
    #[must_use]
    pub fn fork_restriction(self) -> Option<&'static str> {
        (self == Forge::Bitbucket).then_some(
            "Bitbucket does not serve the commits of a fork from this repository; review the commit, push it to a branch of this repository, and open a pull request for that branch",
        )
    }
}

/// A repository connected to a project. The leader polls the repository for new commits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repository {
    pub forge: Forge,
    /// Clone URL without credentials, such as `https://github.com/ann/shop`.
    pub url: String,
    /// Directory of `temps.toml`, relative to the repository root. Empty for the root itself.
    pub directory: String,
    /// An encrypted [`RepositorySecret`]. Each connection has a different ciphertext.
    pub secret: Redacted,
    /// Base URL of the forge's API, if it cannot be derived from `url`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api_url: Option<String>,
    /// App ID or client ID, if the cluster authenticates as a GitHub App.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub app_id: Option<String>,
    /// A PEM root certificate to trust for the forge, in addition to the public roots.
    #[serde(rename = "root")]
    pub root_cert: Option<String>,
    /// Whether the forge may have a private address and may be reached without TLS.
    pub allow_private: bool,
    #[serde(rename = "by")]
    pub connected_by: String,
    /// Incremented on each request for an immediate poll, for example from a webhook.
    #[serde(rename = "asked")]
    pub poll_requests: u64,
    /// Whether branches and tags have been listed since the repository was last connected. Refs in the very
    /// first listing are not deployed, except for the default branch.
    #[serde(rename = "listed")]
    pub refs_listed: bool,
    /// The URL of the last listing, if it has changed since. The new one may name another repository.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous_url: Option<String>,
    /// The last processed commit of each ref, such as `refs/heads/main` or `refs/pull/42`.
    #[serde(rename = "seen")]
    pub processed_commits: BTreeMap<String, ProcessedCommit>,
    /// The refs that no longer fit into `processed_commits`. Maps the fingerprint of a ref's name to the fingerprint
    /// of its commit.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub archived_refs: Arc<BTreeMap<u64, u64>>,
    /// When the access token expires, in Unix milliseconds, if the forge has revealed that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token_expires_at: Option<Millis>,
    /// Open pull requests by number.
    pub pull_requests: BTreeMap<u64, PullRequest>,
    /// The error message, if git cannot list the refs. Before log format 16, this field also holds the errors
    /// that later formats store in `problems`.
    pub failure: Option<String>,
    /// The parts of the last poll that failed, with their errors. A key is a ref that could not be deployed,
    /// or a description such as `pull requests`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub problems: BTreeMap<String, String>,
}

impl Repository {
    /// Maximum number of branches and tags in `processed_commits`. Above this limit, the oldest move to
    /// `archived_refs`.
    pub const MAX_REFS: usize = 2_000;
    pub const MAX_PULL_REQUESTS: usize = 500;
    pub const MAX_PROBLEMS: usize = 100;
    /// The key in `problems` for a failure to list pull requests.
    pub const PULL_REQUEST_PROBLEM: &str = "pull requests";
    /// The key in `problems` while new refs are ignored because there are too many.
    pub const REFS_PROBLEM: &str = "branches and tags";
    /// The key in `problems` if Temps refused to deploy a commit and could not post that status to the forge.
    pub const STATUS_PROBLEM: &str = "status of a refused commit";
    /// The reason that is recorded when a ref is not deployed because `[push]` maps it to no environment.
    pub const NO_ENVIRONMENT: &str = crate::text::frozen::NO_ENVIRONMENT;
    const MAX_TEXT_CHARS: usize = 500;

    /// Returns whether two clone URLs differ only in case or in the suffix `.git`.
    #[must_use]
    pub fn is_same_url(a: &str, b: &str) -> bool {
        a.trim_end_matches(".git").eq_ignore_ascii_case(b.trim_end_matches(".git"))
    }

    /// Returns a text from a forge as the state stores it: of limited length and without control characters.
    #[must_use]
    pub fn sanitize(text: &str) -> String {
        crate::text::sanitize(text, Self::MAX_TEXT_CHARS)
    }

    /// Returns the name of the notification channel that reports a project's deployments to its forge.
    #[must_use]
    pub fn channel_name(project: &str) -> String {
        format!("repository of {project}")
    }
}

/// The credentials of a repository. The serialized form must also be a valid [`crate::model::ChannelSecret`],
/// because the repository's notification channel stores a copy.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct RepositorySecret {
    /// User name that belongs to the token.
    #[serde(rename = "url")]
    pub user: Option<String>,
    /// Key that the forge signs webhooks with.
    #[serde(rename = "signing")]
    pub webhook_key: Option<String>,
    #[serde(rename = "password")]
    pub token: Option<String>,
    /// Private key of a GitHub App, in PEM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub app_key: Option<String>,
}

impl fmt::Debug for RepositorySecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessedCommit {
    /// Full commit hash, or empty if the ref is to be processed again.
    pub commit: String,
    /// When the commit was processed, in Unix milliseconds. For display only.
    #[serde(rename = "wall")]
    pub wall_time: Millis,
    pub outcome: CommitOutcome,
}

/// The result of processing a commit of a connected repository.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CommitOutcome {
    /// The commit already existed when the repository was connected.
    #[serde(rename = "earlier")]
    Preexisting,
    /// The commit was deployed or is being deployed.
    Deployed {
        /// The commit's latest deployment, if one was created.
        deployment: Option<DeploymentId>,
    },
    /// The commit was skipped because of its commit message, a setting in `temps.toml`, or a limit.
    NotDeployed {
        #[serde(rename = "why")]
        reason: String,
    },
}

/// An open pull request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PullRequest {
    pub title: String,
    pub author: String,
    /// Source branch.
    pub branch: String,
    /// Hash of the head commit.
    pub commit: String,
    /// The ref from which git fetches the head commit, such as `refs/pull/42/head`.
    pub reference: String,
    /// Whether the pull request comes from a fork. If so, its author is untrusted.
    pub fork: bool,
    /// For a pull request from a fork, the commit that a user has approved for building.
    #[serde(rename = "approved", default)]
    pub approved_commit: Option<String>,
}

impl PullRequest {
    /// Returns the pull request as the state stores it, but without an approval.
    #[must_use]
    pub fn sanitized(&self) -> Self {
        Self {
            title: Repository::sanitize(&self.title),
            author: Repository::sanitize(&self.author),
            branch: Repository::sanitize(&self.branch),
            commit: Repository::sanitize(&self.commit),
            reference: Repository::sanitize(&self.reference),
            fork: self.fork,
            approved_commit: None,
        }
    }

    /// Returns whether the head commit may be built.
    #[must_use]
    pub fn may_build(&self) -> bool {
        !self.fork || self.approved_commit.as_ref() == Some(&self.commit)
    }
}

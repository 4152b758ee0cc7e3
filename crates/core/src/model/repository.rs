//! Connected git repositories, whose branches and pull requests are deployed automatically.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::id::{DeploymentId, Millis};
use super::redacted::Redacted;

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
            _ => None,
        }
    }

    #[must_use]
    pub fn has_pull_requests(self) -> bool {
        self != Forge::Git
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
    /// An encrypted [`super::ChannelSecret`] that holds the webhook key. Its `password` field holds the
    /// access token.
    pub secret: Redacted,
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
    /// Whether branches and tags have been listed at least once. Refs in the first listing are not deployed,
    /// except for the default branch.
    #[serde(rename = "listed")]
    pub refs_listed: bool,
    /// The last processed commit of each ref, such as `refs/heads/main` or `refs/pull/42`.
    #[serde(rename = "seen")]
    pub processed_commits: BTreeMap<String, ProcessedCommit>,
    /// Open pull requests by number.
    pub pull_requests: BTreeMap<u64, PullRequest>,
    /// The error, if polling is currently failing.
    pub failure: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessedCommit {
    /// Full commit hash.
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
    /// Returns whether the head commit may be built.
    #[must_use]
    pub fn may_build(&self) -> bool {
        !self.fork || self.approved_commit.as_ref() == Some(&self.commit)
    }
}

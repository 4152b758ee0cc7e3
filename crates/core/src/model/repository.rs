//! Repositories of git whose branches and pull requests a project follows.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::id::{DeploymentId, Millis};
use super::spec::Opaque;

/// What keeps a repository, and how it is asked for pull requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Forge {
    /// GitHub, or a GitHub Enterprise server.
    Github,
    /// GitLab.
    Gitlab,
    /// Forgejo or Gitea.
    Forgejo,
    /// Bitbucket Cloud.
    Bitbucket,
    /// Any other server of git: branches and tags alone.
    Git,
}

impl Forge {
    /// All.
    pub const ALL: [Forge; 5] = [Forge::Github, Forge::Gitlab, Forge::Forgejo, Forge::Bitbucket, Forge::Git];

    /// The word that users see and type.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Forge::Github => "github",
            Forge::Gitlab => "gitlab",
            Forge::Forgejo => "forgejo",
            Forge::Bitbucket => "bitbucket",
            Forge::Git => "git",
        }
    }

    /// The forge of a word; Gitea answers as Forgejo does.
    #[must_use]
    pub fn named(word: &str) -> Option<Self> {
        let word = if word == "gitea" { "forgejo" } else { word };
        Self::ALL.into_iter().find(|forge| forge.word() == word)
    }

    /// The forge that a host name tells by itself.
    #[must_use]
    pub fn of_host(host: &str) -> Option<Self> {
        match host {
            "github.com" => Some(Forge::Github),
            "gitlab.com" => Some(Forge::Gitlab),
            "codeberg.org" => Some(Forge::Forgejo),
            "bitbucket.org" => Some(Forge::Bitbucket),
            _ => None,
        }
    }

    /// Whether it knows pull requests.
    #[must_use]
    pub fn has_pull_requests(self) -> bool {
        self != Forge::Git
    }
}

/// A repository that a project follows. Whoever leads compares it with what runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repository {
    /// What keeps it.
    pub forge: Forge,
    /// Where git clones it, without credentials: `https://github.com/ann/shop`.
    pub url: String,
    /// Where its `temps.toml` is, from the top; empty for the top itself.
    pub directory: String,
    /// A [`super::ChannelSecret`], sealed: the access token as the password, and the key of webhooks.
    pub secret: Opaque,
    /// A root certificate in PEM for the forge's own, beside the public ones.
    pub root: Option<String>,
    /// The forge may have an address of a private network, and be reached without TLS.
    pub allow_private: bool,
    /// Who connected it.
    pub by: String,
    /// Counts the wishes to look at it at once, such as those of webhooks.
    pub asked: u64,
    /// Its branches and tags were listed once. What was there before is not deployed, but for the default branch.
    pub listed: bool,
    /// Commits that were dealt with, by branch, tag or pull request: `refs/heads/main`, `refs/pull/42`.
    pub seen: BTreeMap<String, SeenCommit>,
    /// Open pull requests by number.
    pub pull_requests: BTreeMap<u64, PullRequest>,
    /// Why it could not be looked at, since when that is so.
    pub failure: Option<String>,
}

/// A commit of a connected repository that was dealt with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeenCommit {
    /// Its full hash.
    pub commit: String,
    /// When, in Unix milliseconds. Only for display.
    pub wall: Millis,
    /// What became of it.
    pub outcome: CommitOutcome,
}

/// What became of a commit of a connected repository.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CommitOutcome {
    /// It was there when the repository was connected.
    Earlier,
    /// It was deployed, or is being deployed.
    Deployed {
        /// The last deployment of it, where one was made.
        deployment: Option<DeploymentId>,
    },
    /// It was not deployed, as its message, `temps.toml`, or a limit says.
    NotDeployed {
        /// Why, for a person.
        why: String,
    },
}

/// An open pull request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PullRequest {
    /// Its title.
    pub title: String,
    /// Who opened it.
    pub author: String,
    /// Its branch.
    pub branch: String,
    /// Its newest commit.
    pub commit: String,
    /// Where git fetches that commit by name, such as `refs/pull/42/head`.
    pub reference: String,
    /// Its commit is not that of a branch of the repository, so its author may be anybody.
    pub fork: bool,
    /// The commit of a fork that somebody allowed to be built.
    #[serde(default)]
    pub approved: Option<String>,
}

impl PullRequest {
    /// Whether its newest commit may be built.
    #[must_use]
    pub fn may_run(&self) -> bool {
        !self.fork || self.approved.as_ref() == Some(&self.commit)
    }
}

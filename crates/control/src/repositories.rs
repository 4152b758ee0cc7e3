//! Polls connected repositories: the leader compares their branches and open pull requests with the commits
//! that it has already processed.
//!
//! Processed commits are replicated, so a new leader continues where the old one stopped. If a leader fails
//! before recording a deployed commit, the commit is deployed again. This is harmless, because the same
//! content yields the same release.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use temps_core::command::{Command, RepositoryCommand};
use temps_core::model::{ChannelSecret, ClusterState, CommitOutcome, ProjectId, PullRequest, Repository};
use temps_identity::seal::{CHANNEL_PURPOSE, Seal};
use temps_ledger::{Ledger, Proposal};
use tokio::task::JoinSet;
use tracing::{debug, info, warn};
use url::Url;

use crate::duty::Duty;
use crate::forge::ForgeClient;
use crate::resolve::{self, SystemResolver};

/// Interval between polls of a repository, unless a poll is requested earlier.
const POLL_INTERVAL: Duration = Duration::from_secs(60);
const TICK_INTERVAL: Duration = Duration::from_millis(500);

/// Maximum expected delay before a forge's pull request API shows a newly pushed commit.
const FORGE_SYNC_DELAY: Duration = Duration::from_secs(2);

/// Location of a repository and the credentials to read it.
#[derive(Clone, Debug)]
pub struct Origin {
    /// Name of the project that the repository is connected to.
    pub project: String,
    /// Directory that contains `temps.toml`; empty for the repository root.
    pub directory: String,
    /// Clone URL, without credentials.
    pub url: String,
    /// User name and token, if the repository requires them.
    pub login: Option<(String, String)>,
    /// Additional root certificate in PEM for verifying the git server.
    pub root_cert: Option<String>,
    /// Server addresses that git may connect to. They have passed the private-address check.
    pub addresses: Vec<SocketAddr>,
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
    fn default_branch(&self) -> Option<&str> {
        let candidates =
            self.default_ref.as_deref().into_iter().chain(["refs/heads/main", "refs/heads/master"]);
        candidates.into_iter().find(|name| self.commits.contains_key(*name))
    }

    /// Returns whether the pull request's source branch points to the pull request's commit, or `None` if the
    /// branch does not exist. Compares by prefix, because Bitbucket shortens hashes.
    fn branch_head_matches(&self, pull: &PullRequest) -> Option<bool> {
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
    /// Whether previews are created only for pull requests.
    pub previews_require_pr: bool,
    /// Full ref name of the branch whose `temps.toml` selects the target environment.
    pub default_branch: Option<String>,
}

/// Git operations that the poller runs on this node.
#[async_trait]
pub trait GitClient: Send + Sync + 'static {
    /// Lists branches and tags.
    ///
    /// # Errors
    /// A human-readable reason why the listing failed.
    async fn heads(&self, origin: &Origin) -> Result<RemoteRefs, String>;

    /// Fetches a commit and deploys it. Returns once the deployment is accepted or refused.
    ///
    /// # Errors
    /// A human-readable reason for a failure that should be retried.
    async fn deploy(&self, origin: &Origin, commit: &PendingCommit) -> Result<CommitOutcome, String>;
}

/// Polls connected repositories while this node is the leader.
pub struct RepositoryWatcher {
    poller: RepositoryPoller,
    /// For each repository, the time of the last poll and the number of polls that had been requested by
    /// then.
    last_polled: BTreeMap<ProjectId, (Instant, u64)>,
    tasks: JoinSet<ProjectId>,
    busy_projects: BTreeSet<ProjectId>,
}

#[derive(Clone)]
struct RepositoryPoller {
    ledger: Arc<dyn Ledger>,
    seal: Seal,
    git: Arc<dyn GitClient>,
}

impl RepositoryWatcher {
    /// Creates a watcher that lists and deploys commits through `git`.
    #[must_use]
    pub fn new(ledger: Arc<dyn Ledger>, seal: Seal, git: Arc<dyn GitClient>) -> Self {
        Self {
            poller: RepositoryPoller { ledger, seal, git },
            last_polled: BTreeMap::new(),
            tasks: JoinSet::new(),
            busy_projects: BTreeSet::new(),
        }
    }

    fn poll_due_repositories(&mut self) {
        let state = self.poller.ledger.state();
        self.last_polled.retain(|id, _| state.repositories.contains_key(id));
        for (id, repository) in &state.repositories {
            let last_poll = self.last_polled.get(id);
            let is_due = last_poll.is_none_or(|(at, requests)| {
                at.elapsed() >= POLL_INTERVAL || *requests != repository.poll_requests
            });
            if !is_due || self.busy_projects.contains(id) {
                continue;
            }
            let Some(project) = state.projects.get(id).map(|project| project.name.clone()) else { continue };
            self.last_polled.insert(*id, (Instant::now(), repository.poll_requests));
            self.busy_projects.insert(*id);
            let (poller, id, repository) = (self.poller.clone(), *id, repository.clone());
            self.tasks.spawn(async move {
                poller.poll(&project, &repository).await;
                id
            });
        }
    }
}

impl Duty for RepositoryWatcher {
    fn ledger(&self) -> &dyn Ledger {
        &*self.poller.ledger
    }

    async fn tick(&mut self) -> Duration {
        self.poll_due_repositories();
        TICK_INTERVAL
    }

    fn reset(&mut self) {
        self.tasks = JoinSet::new();
        self.busy_projects.clear();
        self.last_polled.clear();
    }

    async fn task_finished(&mut self) {
        match self.tasks.join_next().await {
            Some(Ok(project)) => drop(self.busy_projects.remove(&project)),
            Some(Err(error)) => {
                warn!(%error, "repository poll task failed; restarting all polls");
                self.tasks = JoinSet::new();
                self.busy_projects.clear();
            }
            None => pending().await,
        }
    }
}

impl RepositoryPoller {
    async fn poll(&self, project: &str, repo: &Repository) {
        let result = self.fetch_remote_state(project, repo).await;
        let (origin, secret, heads, pull_requests) = match result {
            Ok(remote_state) => remote_state,
            Err(error) => {
                if repo.failure.as_deref() != Some(&error) {
                    info!(project, error, "failed to poll repository");
                    let failed_listing = Err(error);
                    let (project, default_ref, pull_requests) = (project.to_owned(), None, BTreeMap::new());
                    self.propose(RepositoryCommand::Polled {
                        project,
                        heads: failed_listing,
                        initial_branch: default_ref,
                        pull_requests,
                    })
                    .await;
                }
                return;
            }
        };
        if has_changed(repo, &heads, &pull_requests) {
            let (commits, default_ref) = (heads.commits.clone(), heads.default_ref.clone());
            let pull_requests = pull_requests.clone();
            let change = RepositoryCommand::Polled {
                project: project.to_owned(),
                heads: Ok(commits),
                initial_branch: default_ref,
                pull_requests,
            };
            if !self.propose(change).await {
                return;
            }
        }
        let state = self.ledger.state();
        let Some(repo) = repository(&state, project) else { return };
        let was_deployed = |number: &u64, pull: &PullRequest| {
            repo.processed_commits
                .get(&format!("refs/pull/{number}"))
                .is_some_and(|record| record.commit == pull.commit)
        };
        for (number, pull) in
            repo.pull_requests.iter().filter(|(n, pull)| !pull.may_build() && !was_deployed(n, pull))
        {
            let commit = &pull.commit;
            let text = format!(
                "This pull request does not come from a branch of this repository. A user with deploy permission must review commit {commit} first, then run: `temps previews approve {number} {commit} -p {project}`"
            );
            self.post_comment(repo, &secret, project, *number, &text).await;
        }
        let mut skip_remaining_tags = false;
        for candidate in pending_commits(repo, &heads) {
            let is_tag = candidate.reference.starts_with("refs/tags/");
            if is_tag && skip_remaining_tags {
                continue;
            }
            let outcome = match self.git.deploy(&origin, &candidate).await {
                Ok(outcome) => outcome,
                Err(error) => {
                    warn!(
                        project,
                        reference = candidate.reference,
                        error,
                        "failed to deploy commit; will retry"
                    );
                    // A failed branch does not block other branches. A failed tag blocks later tags, so that
                    // a retried older tag cannot replace a newer one.
                    skip_remaining_tags |= is_tag;
                    continue;
                }
            };
            info!(
                project,
                reference = candidate.reference,
                commit = candidate.commit,
                ?outcome,
                "commit processed"
            );
            let pull_request =
                candidate.reference.strip_prefix("refs/pull/").and_then(|number| number.parse().ok());
            if let (Some(number), CommitOutcome::NotDeployed { reason: error }) = (pull_request, &outcome) {
                self.post_comment(
                    repo,
                    &secret,
                    project,
                    number,
                    &format!("No preview was deployed: {error}"),
                )
                .await;
            }
            let (project, reference, commit) = (project.to_owned(), candidate.reference, candidate.commit);
            if !self.propose(RepositoryCommand::Handled { project, reference, commit, outcome }).await {
                return;
            }
        }
    }

    async fn fetch_remote_state(
        &self,
        project: &str,
        repo: &Repository,
    ) -> Result<(Origin, ChannelSecret, RemoteRefs, BTreeMap<u64, PullRequest>), String> {
        let plaintext = self.seal.open(CHANNEL_PURPOSE, &repo.secret).map_err(|error| error.to_string())?;
        let secret: ChannelSecret = serde_json::from_str(&plaintext)
            .map_err(|_| "the repository credentials are corrupt; reconnect the repository".to_owned())?;
        let url = Url::parse(&repo.url)
            .map_err(|_| "the repository URL is invalid; reconnect the repository".to_owned())?;
        let host = url.host_str().unwrap_or_default();
        let port = url.port_or_known_default().unwrap_or(443);
        let addresses = resolve::resolve(&SystemResolver, host, port, repo.allow_private).await?;
        // Most git servers require a user name but ignore its value.
        let user = secret.url.clone().unwrap_or_else(|| "x-access-token".to_owned());
        let origin = Origin {
            project: project.to_owned(),
            directory: repo.directory.clone(),
            url: repo.url.clone(),
            login: secret.password.clone().map(|token| (user, token)),
            root_cert: repo.root_cert.clone(),
            addresses,
        };
        let fetch_listing = async || {
            let heads = self.git.heads(&origin).await?;
            Ok::<_, String>((
                heads,
                forge_client(repo, &secret).pull_requests().await.map_err(|error| error.reason)?,
            ))
        };
        let (mut heads, mut pull_requests) = fetch_listing().await?;
        if pull_requests.values().any(|pull| !pull.fork && heads.branch_head_matches(pull) == Some(false)) {
            tokio::time::sleep(FORGE_SYNC_DELAY).await;
            (heads, pull_requests) = fetch_listing().await?;
        }
        // On Gitea and Forgejo, anyone with read access can open a pull request that names the repository
        // itself as its source. Treat a pull request as a fork unless its source branch really points to its
        // commit.
        for pull in pull_requests.values_mut() {
            pull.fork |= heads.branch_head_matches(pull) != Some(true);
        }
        Ok((origin, secret, heads, pull_requests))
    }

    /// Comments on a pull request. Failures are only logged.
    async fn post_comment(
        &self,
        repo: &Repository,
        secret: &ChannelSecret,
        project: &str,
        number: u64,
        text: &str,
    ) {
        if let Err(error) = forge_client(repo, secret).upsert_comment(project, number, text).await {
            debug!(project, number, error = error.reason, "failed to comment on pull request");
        }
    }

    /// Proposes a change and returns whether it was applied.
    async fn propose(&self, change: RepositoryCommand) -> bool {
        let command = Command::Repositories(change);
        let proposal = Proposal { key: None, actor: "planner".to_owned(), command };
        match self.ledger.propose(proposal).await.map(|receipt| receipt.result().map(drop)) {
            Ok(Ok(())) => true,
            Ok(Err(error)) => {
                debug!(%error, "repository update was rejected");
                false
            }
            Err(error) => {
                debug!(%error, "proposal failed");
                false
            }
        }
    }
}

fn forge_client<'a>(repo: &'a Repository, secret: &'a ChannelSecret) -> ForgeClient<'a> {
    ForgeClient {
        forge: repo.forge,
        url: &repo.url,
        secret,
        root_cert: repo.root_cert.as_deref(),
        allow_private: repo.allow_private,
        resolver: &SystemResolver,
    }
}

fn repository<'a>(state: &'a ClusterState, project: &str) -> Option<&'a Repository> {
    state.repositories.get(&state.project(project)?.id)
}

/// Whether the poll result differs from the stored state.
fn has_changed(repo: &Repository, heads: &RemoteRefs, pull_requests: &BTreeMap<u64, PullRequest>) -> bool {
    let without_approval = |pull: &PullRequest| PullRequest { approved_commit: None, ..pull.clone() };
    let matches_stored = |(number, pull): (&u64, &PullRequest)| {
        repo.pull_requests.get(number).is_some_and(|stored| without_approval(stored) == *pull)
    };
    let is_deleted =
        |reference: &String| !reference.starts_with("refs/pull/") && !heads.commits.contains_key(reference);
    !repo.refs_listed
        || repo.failure.is_some()
        || repo.pull_requests.len() != pull_requests.len()
        || !pull_requests.iter().all(matches_stored)
        || repo.processed_commits.keys().any(is_deleted)
}

/// Returns the unprocessed commits: the default branch first, then other branches and tags, then pull
/// requests.
fn pending_commits(repo: &Repository, heads: &RemoteRefs) -> Vec<PendingCommit> {
    let is_new = |reference: &str, commit: &str| {
        repo.processed_commits.get(reference).is_none_or(|record| record.commit != commit)
    };
    let previews_require_pr = repo.forge.has_pull_requests();
    let default_branch = heads.default_branch();
    let branch_commits = heads.commits.iter().map(|(reference, commit)| PendingCommit {
        reference: reference.clone(),
        fetch_ref: reference.clone(),
        commit: commit.clone(),
        branch: None,
        previews_require_pr,
        default_branch: default_branch.map(str::to_owned),
    });
    let buildable_prs = repo.pull_requests.iter().filter(|(_, pull)| pull.may_build());
    let pr_commits = buildable_prs.map(|(number, pull)| PendingCommit {
        reference: format!("refs/pull/{number}"),
        fetch_ref: pull.reference.clone(),
        commit: pull.commit.clone(),
        branch: Some(pull.branch.clone()),
        previews_require_pr,
        default_branch: default_branch.map(str::to_owned),
    });
    let mut commits: Vec<_> =
        branch_commits.chain(pr_commits).filter(|c| is_new(&c.reference, &c.commit)).collect();
    commits.sort_by_key(|c| Some(c.reference.as_str()) != default_branch);
    commits
}

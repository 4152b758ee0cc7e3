//! One poll: list refs and pull requests, deploy new commits, and comment. Only a failure to list the refs
//! ends a poll. Every other failure is recorded as a problem, and is retried by the next poll.

use std::collections::BTreeMap;
use std::sync::Arc;

use temps_core::command::RepositoryCommand;
use temps_core::model::{ClusterState, CommitOutcome, Redacted, Repository};
use temps_core::pushed_refs::{PULL_PREFIX, TAG_PREFIX};
use temps_identity::seal::Seal;
use temps_ledger::Ledger;
use tracing::{info, warn};

use super::comments::SentComment;
use super::git::{CommitResult, GitClient, Origin, PendingCommit};
use super::listing::Listing;
use crate::forge::{ForgeClient, RefusedCommit};
use crate::resolve::{self, SystemResolver};

/// After this many failures to choose among new tags, they are handled one by one, so that a broken tag is given up.
const MAX_TAG_CHOICE_FAILURES: u32 = 3;

/// Polls one connection of a repository.
pub(super) struct Poller {
    pub(super) ledger: Arc<dyn Ledger>,
    pub(super) git: Arc<dyn GitClient>,
    pub(super) project: String,
    connection: Redacted,
    /// The client, or why the credentials are unusable.
    forge: Result<Arc<ForgeClient>, String>,
    /// [`Repository::poll_requests`] when commits were last deployed.
    served_requests: Option<u64>,
    /// Number of consecutive failed attempts to choose which of several new tags to deploy.
    ///
    /// Choosing has to read the default branch. Failures are counted here instead of in the git client's
    /// backoff for that branch, because that backoff never gives up and would also delay the branch's own
    /// deployments.
    tag_choice_failures: u32,
    /// Errors by subject; see [`Repository::problems`].
    pub(super) problems: BTreeMap<String, String>,
    /// The last comment on each pull request, so that it is not checked at every poll.
    pub(super) comments: BTreeMap<u64, SentComment>,
    /// The refused commits whose status is not sent yet, by ref.
    pub(super) refusals: BTreeMap<String, RefusedCommit>,
}

impl Poller {
    pub(super) fn new(
        ledger: Arc<dyn Ledger>,
        git: Arc<dyn GitClient>,
        seal: &Seal,
        project: &str,
        repository: &Repository,
    ) -> Self {
        Self {
            ledger,
            git,
            project: project.to_owned(),
            connection: repository.secret.clone(),
            forge: ForgeClient::open(seal, repository).map(Arc::new),
            served_requests: None,
            tag_choice_failures: 0,
            problems: repository.problems.clone(),
            comments: BTreeMap::new(),
            refusals: BTreeMap::new(),
        }
    }

    /// Returns the repository, unless it was disconnected or connected again.
    pub(super) fn repository<'a>(&self, state: &'a ClusterState) -> Option<&'a Repository> {
        let repository = state.repositories.get(&state.project(&self.project)?.id)?;
        (repository.secret == self.connection).then_some(repository)
    }

    pub(super) async fn poll(&mut self) {
        if let Err(error) = self.try_poll().await {
            self.record_failure(&error).await;
        }
    }

    async fn try_poll(&mut self) -> Result<(), String> {
        let forge = self.forge.clone()?;
        let mut listing = self.list(&forge).await?;
        if !self.limit_refs(&mut listing.refs).await {
            return Ok(());
        }
        self.set_problem(Repository::PULL_REQUEST_PROBLEM, listing.pull_problem.as_deref());
        self.drop_warnings_of_removed_environments();
        if self.record(&listing).await && self.deploy_commits(&forge, &listing).await {
            self.send_refusals(&forge).await;
            self.update_comments(&forge, &listing).await;
            self.record(&listing).await;
            self.record_token_expiry(&forge).await;
        }
        Ok(())
    }

    /// Returns where and how git reads the repository now. An app's token changes over time.
    pub(super) async fn origin(&self, forge: &ForgeClient) -> Result<Origin, String> {
        let state = self.ledger.state();
        let repository = self.repository(&state).ok_or("the repository was disconnected")?;
        let url = forge.clone_url();
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
        let port = url.port_or_known_default().unwrap_or(443);
        Ok(Origin {
            project: self.project.clone(),
            directory: repository.directory.clone(),
            url: url.to_string(),
            server_path: forge.server_path().to_owned(),
            addresses: resolve::resolve(&SystemResolver, host, port, repository.allow_private).await?,
            allow_private: repository.allow_private,
            login: forge.git_login().await.map_err(|error| error.reason)?,
            root_cert: repository.root_cert.clone(),
        })
    }

    pub(super) fn set_problem(&mut self, subject: &str, error: Option<&str>) {
        let subject = Repository::sanitize(subject);
        let Some(error) = error.map(Repository::sanitize) else {
            self.problems.remove(&subject);
            return;
        };
        if self.problems.get(&subject) != Some(&error) {
            warn!(project = self.project, subject, error, "part of a repository poll failed");
            self.problems.insert(subject, error);
        }
    }

    /// Deploys each new commit. Returns `false` if an outcome could not be recorded.
    async fn deploy_commits(&mut self, forge: &ForgeClient, listing: &Listing) -> bool {
        let state = self.ledger.state();
        let Some(repository) = self.repository(&state) else { return false };
        // The first poll counts as requested, because it may have a new token.
        let requests = repository.poll_requests;
        let is_requested = self.served_requests.replace(requests) != Some(requests);
        let mut commits = pending_commits(repository, listing, is_requested);
        drop(state);
        self.problems.retain(|subject, _| {
            !subject.starts_with("refs/") || commits.iter().any(|commit| commit.reference == *subject)
        });
        let (passed_over, mut skip_remaining_tags) =
            match self.passed_over_tags(forge, listing, &commits).await {
                Ok(tags) => (tags, false),
                Err((tag, error)) => {
                    self.set_problem(&tag, Some(&error));
                    (BTreeMap::new(), true)
                }
            };
        // These are recorded first, so that a new leader cannot deploy one of them after the chosen tag.
        commits.sort_by_key(|commit| !passed_over.contains_key(&commit.reference));
        for candidate in commits {
            let is_tag = candidate.reference.starts_with(TAG_PREFIX);
            if is_tag && skip_remaining_tags {
                continue;
            }
            let unsupported = listing.unsupported.get(&candidate.reference).copied();
            let result = match unsupported.or(passed_over.get(&candidate.reference).map(String::as_str)) {
                Some(reason) => Ok(CommitOutcome::NotDeployed { reason: reason.to_owned() }),
                None => self.deploy(forge, &candidate).await.map(|result| {
                    self.queue_refusal(&candidate, &result);
                    self.replace_warnings(&result);
                    result.outcome
                }),
            };
            let PendingCommit { reference, commit, .. } = candidate;
            self.set_problem(&reference, result.as_ref().err().map(String::as_str));
            let is_recorded = match result {
                Ok(outcome) => {
                    let project = self.project.clone();
                    info!(project, reference, commit, ?outcome, "commit processed");
                    self.propose(RepositoryCommand::Handled { project, reference, commit, outcome }).await
                }
                Err(_) => {
                    // A failed branch does not block other branches. A failed tag blocks later tags, so that
                    // a retried older tag cannot replace a newer one.
                    skip_remaining_tags |= is_tag;
                    self.record(listing).await
                }
            };
            if !is_recorded {
                return false;
            }
        }
        true
    }

    /// Returns the new tags that must not be deployed, with the reasons. An error names the first new tag.
    async fn passed_over_tags(
        &mut self,
        forge: &ForgeClient,
        listing: &Listing,
        commits: &[PendingCommit],
    ) -> Result<BTreeMap<String, String>, (String, String)> {
        let tags: Vec<_> = commits.iter().filter(|c| c.reference.starts_with(TAG_PREFIX)).collect();
        let branch = listing.refs.default_branch().and_then(|name| listing.refs.commits.get_key_value(name));
        let (&[first, _, ..], Some((name, commit))) = (tags.as_slice(), branch) else {
            self.tag_choice_failures = 0;
            return Ok(BTreeMap::new());
        };
        if self.tag_choice_failures >= MAX_TAG_CHOICE_FAILURES {
            return Ok(BTreeMap::new());
        }
        let branch = PendingCommit {
            reference: name.clone(),
            fetch_ref: name.clone(),
            commit: commit.clone(),
            ..first.clone()
        };
        let names: Vec<_> = tags.iter().map(|tag| tag.reference.clone()).collect();
        let about_first = |error: String| (first.reference.clone(), error);
        let origin = self.origin(forge).await.map_err(about_first)?;
        let result = self.git.passed_over_tags(&origin, &branch, &names).await;
        self.tag_choice_failures = if result.is_ok() { 0 } else { self.tag_choice_failures + 1 };
        result.map_err(about_first)
    }

    async fn deploy(&self, forge: &ForgeClient, commit: &PendingCommit) -> Result<CommitResult, String> {
        self.git.deploy(&self.origin(forge).await?, commit).await
    }
}

/// Returns the unprocessed commits: the default branch first, then other branches and tags, then pull
/// requests.
fn pending_commits(repository: &Repository, listing: &Listing, is_requested: bool) -> Vec<PendingCommit> {
    let default_branch = listing.refs.default_branch();
    let pending = |reference: String, fetch_ref: &str, commit: &str| PendingCommit {
        has_moved: repository.is_last_processed(&reference, commit).is_some(),
        reference,
        fetch_ref: fetch_ref.to_owned(),
        commit: commit.to_owned(),
        branch: None,
        from_fork: false,
        fork_url: None,
        previews_require_pr: repository.forge.has_pull_requests(),
        default_branch: default_branch.map(str::to_owned),
        is_requested,
    };
    let refs = listing.refs.commits.iter().map(|(name, commit)| pending(name.clone(), name, commit));
    let pulls = listing.confirmed_pulls(repository).filter_map(|(number, pull)| {
        let reference = format!("{PULL_PREFIX}{number}");
        let is_decided = pull.may_build() || listing.unsupported.contains_key(&reference);
        is_decided.then(|| PendingCommit {
            branch: Some(pull.branch.clone()),
            from_fork: pull.fork,
            fork_url: listing.fork_urls.get(&number).cloned(),
            ..pending(reference, &pull.reference, &pull.commit)
        })
    });
    let is_new = |c: &PendingCommit| repository.is_last_processed(&c.reference, &c.commit) != Some(true);
    let mut commits: Vec<_> = refs.chain(pulls).filter(is_new).collect();
    commits.sort_by_key(|c| Some(c.reference.as_str()) != default_branch);
    commits
}

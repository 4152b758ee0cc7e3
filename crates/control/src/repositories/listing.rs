//! Lists a repository's refs and pull requests. The planner removes a preview whose pull request is missing
//! from the state, so a pull request stays in the listing until it is known to be closed.

mod archive;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use temps_core::model::{ClusterState, PreviewRules, PullRequest, Repository};
use temps_core::pushed_refs::PULL_PREFIX;

use super::git::RemoteRefs;
use super::poller::Poller;
use crate::forge::{ForgeClient, PullListing};

/// Maximum expected delay before a forge's pull request API shows a newly pushed commit.
const FORGE_SYNC_DELAY: Duration = Duration::from_secs(2);

pub(super) struct Listing {
    pub(super) refs: RemoteRefs,
    /// The pull requests that are or may be open, without approvals.
    pub(super) pulls: BTreeMap<u64, PullRequest>,
    /// The numbers of those that the forge has just listed.
    confirmed: BTreeSet<u64>,
    pub(super) fork_urls: BTreeMap<u64, String>,
    /// Why a pull request, such as `refs/pull/42`, cannot get a preview.
    pub(super) unsupported: BTreeMap<String, &'static str>,
    /// Why some pull requests are not confirmed.
    pub(super) pull_problem: Option<String>,
}

impl Poller {
    /// Fails only if the refs cannot be listed.
    pub(super) async fn list(&self, forge: &ForgeClient) -> Result<Listing, String> {
        let origin = self.origin(forge).await?;
        let state = self.ledger.state();
        let repository = self.repository(&state).ok_or("the repository was disconnected")?;
        let previews = previews(&state, &self.project);
        let with_preview: BTreeSet<u64> = previews.iter().filter_map(|rules| rules.pull_request).collect();
        let mut refs = self.git.heads(&origin).await?;
        let mut pulls = forge.pull_requests(&with_preview).await;
        if pulls.open.iter().any(|(number, pull)| is_out_of_sync(repository, &refs, *number, pull)) {
            tokio::time::sleep(FORGE_SYNC_DELAY).await;
            refs = self.git.heads(&origin).await?;
            pulls = forge.pull_requests(&with_preview).await;
        }
        // Git takes any empty response for an empty repository. Believing it would remove all previews, and
        // deploy every old tag when the refs return.
        let had_refs = !repository.processed_commits.is_empty() || !previews.is_empty();
        if refs.commits.is_empty() && had_refs {
            return Err("the server lists no branches; if the repository was emptied, push one".to_owned());
        }
        Ok(Listing::new(repository, refs, pulls, &with_preview))
    }
}

impl Listing {
    fn new(
        repository: &Repository,
        refs: RemoteRefs,
        listed: PullListing,
        with_preview: &BTreeSet<u64>,
    ) -> Self {
        let PullListing { open, fork_urls, is_truncated, error } = listed;
        let mut pulls = BTreeMap::new();
        if error.is_some() {
            // A new connection starts with an empty list, so the previews are the only record of these.
            pulls.extend(with_preview.iter().map(|number| (*number, PullRequest::default())));
            pulls.extend(repository.pull_requests.iter().map(|(number, pull)| (*number, pull.sanitized())));
        }
        let mut unsupported = BTreeMap::new();
        for (number, pull) in &open {
            let restriction = repository.forge.fork_restriction().filter(|_| pull.fork);
            unsupported.extend(restriction.map(|reason| (format!("{PULL_PREFIX}{number}"), reason)));
            // On Gitea and Forgejo, anyone with read access can open a pull request that names the repository
            // itself as its source. Treat a pull request as a fork unless its source branch really points to
            // its commit.
            let fork = pull.fork || refs.branch_head_matches(pull) != Some(true);
            pulls.insert(*number, PullRequest { fork, ..pull.sanitized() });
        }
        let excess = pulls.len().saturating_sub(Repository::MAX_PULL_REQUESTS);
        let oldest: Vec<u64> =
            pulls.keys().copied().filter(|n| !with_preview.contains(n)).take(excess).collect();
        for number in oldest {
            pulls.remove(&number);
        }
        let truncation = (is_truncated || excess > 0)
            .then(|| format!("too many are open; only {} of them can get a preview", pulls.len()));
        Self {
            refs,
            pulls,
            confirmed: open.into_keys().collect(),
            fork_urls,
            unsupported,
            pull_problem: error.or(truncation),
        }
    }

    /// Returns the stored pull requests, with their approvals, that the forge has just listed.
    pub(super) fn confirmed_pulls<'a>(
        &'a self,
        repository: &'a Repository,
    ) -> impl DoubleEndedIterator<Item = (u64, &'a PullRequest)> {
        let pulls = repository.pull_requests.iter().map(|(number, pull)| (*number, pull));
        pulls.filter(|(number, _)| self.confirmed.contains(number))
    }
}

/// Returns the previews that were deployed from the project's repository.
fn previews<'a>(state: &'a ClusterState, project: &str) -> Vec<&'a PreviewRules> {
    let Some(project) = state.project(project) else { return Vec::new() };
    let rules = state.environments_of(project.id).filter_map(|e| Some(&e.preview.as_ref()?.rules));
    rules.filter(|rules| rules.from_repository).collect()
}

/// Whether git and the API disagree about a pull request's branch, and did not already at an earlier poll.
fn is_out_of_sync(repository: &Repository, refs: &RemoteRefs, number: u64, pull: &PullRequest) -> bool {
    let stored = repository.pull_requests.get(&number);
    !pull.fork
        && refs.branch_head_matches(pull) != Some(true)
        && !stored.is_some_and(|stored| stored.fork && stored.commit == pull.commit)
}

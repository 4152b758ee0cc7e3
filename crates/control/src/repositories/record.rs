//! Writes the results of a poll to the log. A poll that finds nothing new writes nothing.

use std::collections::BTreeMap;

use temps_core::command::{Command, RepositoryCommand};
use temps_core::model::Repository;
use temps_core::pushed_refs::PULL_PREFIX;
use tracing::info;

use super::listing::Listing;
use super::poller::Poller;
use crate::forge::ForgeClient;

impl Poller {
    /// Stores the listing and the problems, where they differ from the state. Returns whether that succeeded.
    pub(super) async fn record(&self, listing: &Listing) -> bool {
        let state = self.ledger.state();
        let Some(repository) = self.repository(&state) else { return false };
        let problems: BTreeMap<_, _> =
            self.problems.clone().into_iter().take(Repository::MAX_PROBLEMS).collect();
        // The problems come first, because `connect` reads them as soon as the refs are listed.
        if repository.problems != problems
            && !self.propose(RepositoryCommand::SetProblems { project: self.project.clone(), problems }).await
        {
            return false;
        }
        if repository.failure.is_some() || has_changed(repository, listing) {
            let mut heads = listing.refs.commits.clone();
            heads.retain(|name, commit| {
                repository.processed_commits.contains_key(name)
                    || repository.is_last_processed(name, commit) != Some(true)
            });
            let change = RepositoryCommand::Polled {
                project: self.project.clone(),
                heads: Ok(heads),
                initial_branch: listing.refs.default_ref.clone(),
                pull_requests: listing.pulls.clone(),
            };
            return self.propose(change).await;
        }
        true
    }

    pub(super) async fn record_token_expiry(&self, forge: &ForgeClient) {
        let Some(expires_at) = forge.token_expiry().await else { return };
        if self.repository(&self.ledger.state()).is_some_and(|r| r.token_expires_at != Some(expires_at)) {
            self.propose(RepositoryCommand::SetTokenExpiry { project: self.project.clone(), expires_at })
                .await;
        }
    }

    pub(super) async fn record_failure(&self, error: &str) {
        let (project, error) = (self.project.clone(), Repository::sanitize(error));
        if self.repository(&self.ledger.state()).is_none_or(|r| r.failure.as_ref() == Some(&error)) {
            return;
        }
        info!(project, error, "failed to poll repository");
        let (initial_branch, pull_requests) = (None, BTreeMap::new());
        self.propose(RepositoryCommand::Polled { project, heads: Err(error), initial_branch, pull_requests })
            .await;
    }

    /// Proposes a change and returns whether it was applied. Results of a replaced connection are dropped.
    pub(super) async fn propose(&self, change: RepositoryCommand) -> bool {
        if self.repository(&self.ledger.state()).is_none() {
            return false;
        }
        let result = crate::duty::propose(&*self.ledger, Command::Repositories(change)).await;
        self.ledger.tasks().record(&self.recording_task(), result).is_some()
    }

    fn recording_task(&self) -> String {
        format!("the recording of the commits of {}", self.project)
    }
}

impl Drop for Poller {
    fn drop(&mut self) {
        self.ledger.tasks().clear(&self.recording_task());
    }
}

/// Whether the listing differs from the stored state.
fn has_changed(repository: &Repository, listing: &Listing) -> bool {
    let stored_pulls = repository.pull_requests.iter().map(|(number, pull)| (*number, pull.sanitized()));
    let is_deleted = |reference: &String| {
        !reference.starts_with(PULL_PREFIX) && !listing.refs.commits.contains_key(reference)
    };
    !repository.refs_listed
        || stored_pulls.collect::<BTreeMap<_, _>>() != listing.pulls
        || repository.processed_commits.keys().any(is_deleted)
}

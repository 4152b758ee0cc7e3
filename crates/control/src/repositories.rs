//! Polls connected repositories: the leader compares their branches and open pull requests with the commits
//! that it has already processed.
//!
//! Processed commits are replicated, so a new leader continues where the old one stopped. If a leader fails
//! before recording a deployed commit, the commit is deployed again. This is harmless, because the same
//! content yields the same release.

mod comments;
mod git;
mod listing;
mod poller;
mod record;
mod statuses;
mod warnings;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use temps_core::model::{ProjectId, Redacted};
use temps_identity::seal::Seal;
use temps_ledger::Ledger;
use tokio::sync::Mutex;
use tokio_util::task::AbortOnDropHandle;

use crate::duty::Duty;
use poller::Poller;

pub use git::{CommitResult, GitClient, Origin, PendingCommit, RemoteRefs};

/// Interval between polls of a repository, unless a poll is requested earlier.
const POLL_INTERVAL: Duration = Duration::from_secs(60);
/// Delay before the first retry of a failed poll. It is shorter than the time for which a failure must last
/// before users are notified, so a single error from the git server triggers no notification.
const FIRST_RETRY_DELAY: Duration = Duration::from_secs(15);
const TICK_INTERVAL: Duration = Duration::from_millis(500);

/// Polls connected repositories while this node is the leader.
pub struct RepositoryWatcher {
    ledger: Arc<dyn Ledger>,
    seal: Seal,
    git: Arc<dyn GitClient>,
    polls: BTreeMap<ProjectId, Poll>,
}

/// The latest poll of a repository. Dropping it cancels the poll.
struct Poll {
    /// The encrypted credentials, which identify the connection.
    connection: Redacted,
    poller: Arc<Mutex<Poller>>,
    started_at: Instant,
    /// The number of polls that had been requested at the start.
    requests: u64,
    follows_failure: bool,
    task: AbortOnDropHandle<()>,
}

impl RepositoryWatcher {
    /// Creates a watcher that lists and deploys commits through `git`.
    #[must_use]
    pub fn new(ledger: Arc<dyn Ledger>, seal: Seal, git: Arc<dyn GitClient>) -> Self {
        Self { ledger, seal, git, polls: BTreeMap::new() }
    }

    fn start_due_polls(&mut self) {
        let state = self.ledger.state();
        // A repository that was connected again starts over, and is therefore polled at once.
        self.polls.retain(|id, poll| state.repositories.get(id).is_some_and(|r| r.secret == poll.connection));
        for (id, repository) in &state.repositories {
            let Some(project) = state.projects.get(id) else { continue };
            if state
                .environments_of(*id)
                .any(|environment| temps_core::recovery::awaits_data(&state, environment))
            {
                continue;
            }
            let requests = repository.poll_requests;
            let follows_failure = repository.failure.is_some();
            let is_due = |last: &Poll| {
                let delay =
                    if follows_failure && !last.follows_failure { FIRST_RETRY_DELAY } else { POLL_INTERVAL };
                last.started_at.elapsed() >= delay || last.requests != requests
            };
            let poller = match self.polls.get(id) {
                Some(last) if last.task.is_finished() && is_due(last) => Arc::clone(&last.poller),
                Some(_) => continue,
                None => {
                    let (ledger, git) = (Arc::clone(&self.ledger), Arc::clone(&self.git));
                    Arc::new(Mutex::new(Poller::new(ledger, git, &self.seal, &project.name, repository)))
                }
            };
            let running = Arc::clone(&poller);
            let task = AbortOnDropHandle::new(tokio::spawn(async move { running.lock().await.poll().await }));
            let connection = repository.secret.clone();
            self.polls.insert(
                *id,
                Poll { connection, poller, started_at: Instant::now(), requests, follows_failure, task },
            );
        }
    }
}

impl Duty for RepositoryWatcher {
    const NAME: &str = "the polling of repositories";

    fn ledger(&self) -> &dyn Ledger {
        &*self.ledger
    }

    async fn tick(&mut self) -> Result<Duration, String> {
        self.start_due_polls();
        Ok(TICK_INTERVAL)
    }

    fn reset(&mut self) {
        self.polls.clear();
    }
}

#[cfg(test)]
mod tests;

//! Marks refused commits as failed at the forge. They have no deployment, so the notifier does not know them.

use temps_core::model::{CommitOutcome, EnvironmentStatus, Repository};
use temps_core::previews::environment_name;
use temps_core::pushed_refs::pull_number;

use super::git::{CommitResult, PendingCommit};
use super::poller::Poller;
use crate::forge::{ForgeClient, RefusedCommit};

const MAX_STATUSES_PER_POLL: usize = 5;

impl Poller {
    /// Queues a status if the commit was refused, and somebody expects it to be deployed.
    pub(super) fn queue_refusal(&mut self, pending: &PendingCommit, result: &CommitResult) {
        self.refusals.remove(&pending.reference);
        if !matches!(result.outcome, CommitOutcome::NotDeployed { .. }) {
            if self.refusals.is_empty() {
                self.set_problem(Repository::STATUS_PROBLEM, None);
            }
            return;
        }
        let pull_request = pull_number(&pending.reference);
        let preview = pull_request.map(|number| environment_name("", Some(number)));
        let environment = preview.or_else(|| result.environment.clone());
        let is_default_branch = pending.default_branch.as_ref() == Some(&pending.reference);
        // A failed status can block a merge, and the commit is not to blame for a stopped environment.
        let state = self.ledger.state();
        let target = environment.as_deref().and_then(|name| state.environment(&self.project, name));
        let is_stopped = target.is_some_and(|target| target.status == EnvironmentStatus::Stopped);
        if result.is_skipped || is_stopped || environment.is_none() && !is_default_branch {
            return;
        }
        let refusal = RefusedCommit {
            commit: pending.commit.clone(),
            branch: pending.reference.splitn(3, '/').nth(2).map(str::to_owned),
            pull_request,
            environment,
        };
        self.refusals.insert(pending.reference.clone(), refusal);
    }

    pub(super) async fn send_refusals(&mut self, forge: &ForgeClient) {
        for _ in 0..MAX_STATUSES_PER_POLL {
            let Some((reference, refusal)) = self.refusals.pop_first() else { return };
            let error = forge.report_refusal(&self.project, &refusal).await.err();
            self.set_problem(Repository::STATUS_PROBLEM, error.as_ref().map(|error| error.reason.as_str()));
            if error.is_some_and(|error| error.is_temporary()) {
                self.refusals.insert(reference, refusal);
                return;
            }
        }
    }
}

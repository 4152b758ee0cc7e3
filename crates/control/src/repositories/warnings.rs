//! Adds the warnings from each environment's last deployed commit to the repository's list of problems.

use temps_core::model::CommitOutcome;
use temps_core::text::frozen::{warned_environment, warning_subject};

use super::git::CommitResult;
use super::poller::Poller;

impl Poller {
    pub(super) fn replace_warnings(&mut self, result: &CommitResult) {
        let (CommitOutcome::Deployed { deployment: Some(id) }, state) =
            (&result.outcome, self.ledger.state())
        else {
            return;
        };
        // Take the environment's name from the deployment, not from `result.environment`. That field holds
        // the requested name, and a preview may have been created under a different one.
        let Some(environment) =
            state.deployments.get(id).and_then(|d| state.environments.get(&d.environment))
        else {
            return;
        };
        self.problems.retain(|subject, _| warned_environment(subject) != Some(environment.name.as_str()));
        for (number, warning) in (1..).zip(&result.warnings) {
            self.set_problem(&warning_subject(number, &environment.name), Some(warning));
        }
    }

    pub(super) fn drop_warnings_of_removed_environments(&mut self) {
        let state = self.ledger.state();
        self.problems.retain(|subject, _| {
            warned_environment(subject).is_none_or(|name| state.environment(&self.project, name).is_some())
        });
    }
}

//! Waits for the cluster to poll a connected repository.

use std::time::{Duration, Instant};

use serde_json::Value;

use super::deployment::{json_list, json_str};
use super::{Cluster, DEPLOY_TIMEOUT};
use crate::error::{Result, TestError};
use crate::wait;

/// A forge updates its pull requests some time after a push, so one poll may not be enough.
const SYNC_INTERVAL: Duration = Duration::from_secs(5);

impl Cluster {
    /// Returns a project's entry in `temps repositories list`, or null.
    #[must_use]
    pub fn repository(&self, project: &str) -> Value {
        let listing = self.cli().json(&["repositories", "list"]).unwrap_or_default();
        let entry = json_list(&listing, "repositories").iter().find(|entry| entry["project"] == project);
        entry.cloned().unwrap_or_default()
    }

    /// Triggers polls of a project's repository until `find` returns a value.
    pub fn sync_until<T>(
        &self,
        project: &str,
        description: &str,
        mut find: impl FnMut() -> Option<T>,
    ) -> Result<T> {
        let mut synced_at: Option<Instant> = None;
        let result = wait::find(description, DEPLOY_TIMEOUT, || {
            if synced_at.is_none_or(|at| at.elapsed() >= SYNC_INTERVAL) {
                self.cli().text(&["repositories", "sync", "-p", project]).ok()?;
                synced_at = Some(Instant::now());
            }
            find()
        });
        result.map_err(|error| TestError::new(format!("{error}: {}", self.repository(project))))
    }

    /// Triggers polls until the cluster has handled `commit` on `subject`, such as `branch main` or `pull
    /// request 7`. Returns the commit's entry in `temps repositories list`, or null if the commit is waiting
    /// for approval.
    pub fn await_outcome(&self, project: &str, subject: &str, commit: &str) -> Result<Value> {
        self.sync_until(project, &format!("the outcome of {subject}"), || {
            let repository = self.repository(project);
            let is_handled = |entry: &&Value| json_str(entry, "of") == subject && entry["commit"] == commit;
            json_list(&repository, "commits").iter().find(is_handled).cloned().or_else(|| {
                let previews = self.cli().json(&["previews", "list", "-p", project]).ok()?;
                let is_waiting = |preview: &Value| {
                    format!("pull request {}", preview["number"]) == subject && preview["commit"] == commit
                };
                json_list(&previews, "waiting").iter().any(is_waiting).then_some(Value::Null)
            })
        })
    }
}

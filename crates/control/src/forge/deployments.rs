//! GitHub's deployment records, which add a deployment button to a pull request.

use http::Method;
use serde_json::json;
use temps_core::model::{DeploymentSnapshot, Notification};
use url::form_urlencoded::byte_serialize;

use super::{ForgeClient, ForgeError};

/// Maximum number of an environment's records to mark as inactive at once.
const MAX_RETIRED: usize = 20;

impl ForgeClient {
    /// Records a finished deployment. `state` is GitHub's name for its result.
    pub(super) async fn record_deployment(
        &self,
        notification: &Notification,
        deployment: &DeploymentSnapshot,
        state: &str,
    ) -> Result<(), ForgeError> {
        let is_transient = deployment.pull_request.is_some();
        // GitHub itself retires earlier records only if they are not transient.
        if is_transient && state == "success" {
            self.retire_deployments(notification).await?;
        }
        let records_url = self.records_url();
        let record = json!({ "ref": deployment.commit, "environment": environment_name(notification),
                             "auto_merge": false, "required_contexts": [], "transient_environment": is_transient });
        let Some(id) = self.write(Method::POST, &records_url, record).await?["id"].as_u64() else {
            return Ok(());
        };
        let mut status = json!({ "state": state });
        if !deployment.url.is_empty() {
            status["environment_url"] = json!(deployment.url);
        }
        self.write(Method::POST, &format!("{records_url}/{id}/statuses"), status).await.map(drop)
    }

    /// Marks the environment's records as inactive. Goes from old to new, so that every record before an
    /// inactive one is inactive, even after an interruption.
    pub(super) async fn retire_deployments(&self, notification: &Notification) -> Result<(), ForgeError> {
        let records_url = self.records_url();
        let environment: String = byte_serialize(environment_name(notification).as_bytes()).collect();
        let newest =
            self.page(&format!("{records_url}?environment={environment}&per_page={MAX_RETIRED}")).await?;
        let mut active = Vec::new();
        for id in newest.items.into_iter().take(MAX_RETIRED).filter_map(|record| record["id"].as_u64()) {
            let statuses_url = format!("{records_url}/{id}/statuses");
            if self.get(&format!("{statuses_url}?per_page=1")).await?[0]["state"] == "inactive" {
                break;
            }
            active.push(statuses_url);
        }
        while let Some(statuses_url) = active.pop() {
            self.write(Method::POST, &statuses_url, json!({ "state": "inactive" })).await?;
        }
        Ok(())
    }

    fn records_url(&self) -> String {
        format!("{}/deployments", self.address.repository)
    }
}

fn environment_name(notification: &Notification) -> String {
    format!("{} ({})", notification.project, notification.environment)
}

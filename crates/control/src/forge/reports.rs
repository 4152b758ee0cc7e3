//! Reports deployments and removed previews: as a commit status, a comment and a deployment record.

use aws_lc_rs::digest::{SHA256, digest};
use http::Method;
use serde_json::json;
use temps_core::model::{DeploymentSnapshot, Forge, Notification, Phase, Topic, short_hash};

use super::{ErrorKind, ForgeClient, ForgeError};

/// Maximum length of a commit status description, in characters. Within the limit of every forge.
const MAX_DESCRIPTION_CHARS: usize = 130;
const MAX_BITBUCKET_KEY_LEN: usize = 40;

/// A commit that was refused before it had a deployment.
pub(crate) struct RefusedCommit {
    pub(crate) commit: String,
    /// The branch or tag. Ignored for a pull request.
    pub(crate) branch: Option<String>,
    pub(crate) pull_request: Option<u64>,
    pub(crate) environment: Option<String>,
}

struct Status<'a> {
    project: &'a str,
    environment: Option<&'a str>,
    commit: &'a str,
    branch: Option<&'a str>,
    pull_request: Option<u64>,
    state: CommitStatus,
    description: &'a str,
    url: Option<&'a str>,
}

impl ForgeClient {
    pub(crate) async fn report_refusal(
        &self,
        project: &str,
        refusal: &RefusedCommit,
    ) -> Result<(), ForgeError> {
        if self.forge == Forge::Git {
            return Ok(());
        }
        let status = Status {
            project,
            environment: refusal.environment.as_deref(),
            commit: &refusal.commit,
            branch: refusal.branch.as_deref(),
            pull_request: refusal.pull_request,
            state: CommitStatus::Failure,
            // The reason can describe the cluster, and the repository can be public.
            description: "Not deployed; `temps repositories list` shows why",
            url: None,
        };
        self.set_status(status).await
    }

    /// Sends a notification. `branch` is the branch or tag of its commit, if that is known. A part that the
    /// forge refuses does not keep the other parts from being sent.
    pub(crate) async fn report(
        &self,
        notification: &Notification,
        branch: Option<&str>,
    ) -> Result<(), ForgeError> {
        let Some(deployment) = &notification.deployment else { return Ok(()) };
        if notification.topic == Topic::PreviewRemoved {
            return self.report_removal(notification, deployment).await;
        }
        if deployment.commit.is_empty() {
            return Ok(());
        }
        let state = match (notification.topic, deployment.phase) {
            (Topic::Started, _) => CommitStatus::Pending,
            (Topic::Succeeded, _) => CommitStatus::Success,
            (Topic::Cancelled, Phase::Superseded | Phase::Cancelled) => CommitStatus::Cancelled,
            _ => CommitStatus::Failure,
        };
        let status = Status {
            project: &notification.project,
            environment: Some(notification.environment.as_str()),
            commit: &deployment.commit,
            branch,
            pull_request: deployment.pull_request,
            state,
            description: &notification.title,
            url: Some(deployment.url.as_str()).filter(|url| !url.is_empty()),
        };
        let status_refusal = split_refusal(self.set_status(status).await)?;
        let comment_refusal = match deployment.pull_request.zip(comment_text(notification, deployment, state))
        {
            Some((number, text)) => {
                split_refusal(self.upsert_comment(&notification.project, number, &text).await)?
            }
            None => None,
        };
        let record_failure = if self.forge == Forge::Github && state != CommitStatus::Pending {
            let state = state.api_name(self.forge);
            split_record_failure(self.record_deployment(notification, deployment, state).await)?
        } else {
            None
        };
        status_refusal.or(comment_refusal).or(record_failure).map_or(Ok(()), Err)
    }

    async fn report_removal(
        &self,
        notification: &Notification,
        deployment: &DeploymentSnapshot,
    ) -> Result<(), ForgeError> {
        let record_failure = if self.forge == Forge::Github {
            split_record_failure(self.retire_deployments(notification).await)?
        } else {
            None
        };
        if let Some(number) = deployment.pull_request {
            self.upsert_comment(&notification.project, number, "The preview was removed.").await?;
        }
        record_failure.map_or(Ok(()), Err)
    }

    async fn set_status(&self, status: Status<'_>) -> Result<(), ForgeError> {
        let Status { project, environment, commit, branch, pull_request, state, description, url } = status;
        let repository = &self.address.repository;
        let name =
            format!("temps/{project}{}", environment.map(|name| format!(" ({name})")).unwrap_or_default());
        let description: String = description.chars().take(MAX_DESCRIPTION_CHARS).collect();
        let mut body = json!({ "state": state.api_name(self.forge), "description": description });
        let mut endpoint = format!("{repository}/statuses/{commit}");
        match self.forge {
            Forge::Gitlab => {
                (body["name"], body["target_url"]) = (json!(name), json!(url));
                if let Some(reference) = self.gitlab_ref(pull_request, branch).await? {
                    body["ref"] = json!(reference);
                }
            }
            Forge::Bitbucket => {
                endpoint = format!("{repository}/commit/{commit}/statuses/build");
                (body["key"], body["name"]) = (json!(bitbucket_key(&name)), json!(name));
                // Bitbucket requires a URL.
                body["url"] = json!(url.unwrap_or(self.address.clone_url.as_str()));
            }
            Forge::Github | Forge::Forgejo | Forge::Git => {
                (body["context"], body["target_url"]) = (json!(name), json!(url));
            }
        }
        let Err(error) = self.write(Method::POST, &endpoint, body).await else { return Ok(()) };
        match self.forge {
            // GitLab rejects setting the same status twice.
            Forge::Gitlab if error.reason.contains("Cannot transition") => Ok(()),
            // Gitea returns 500 for a commit that was deployed without being pushed.
            Forge::Forgejo if error.kind == ErrorKind::Unexpected => {
                let lookup =
                    self.get(&format!("{repository}/git/commits/{commit}?stat=false&files=false")).await;
                Err(lookup.err().filter(ForgeError::is_not_found).unwrap_or(error))
            }
            _ => Err(error),
        }
    }

    /// Returns the ref of the pipeline that gets the status. Without one, GitLab picks any branch that contains
    /// the commit, and finds none for a fork.
    async fn gitlab_ref(
        &self,
        pull_request: Option<u64>,
        branch: Option<&str>,
    ) -> Result<Option<String>, ForgeError> {
        let Some(number) = pull_request else { return Ok(branch.map(str::to_owned)) };
        let request = self.get(&format!("{}/{number}", self.pulls_url())).await?;
        let is_fork = request["source_project_id"] != request["target_project_id"];
        let own_branch = request["source_branch"].as_str().filter(|_| !is_fork);
        Ok(Some(own_branch.map_or_else(|| format!("refs/merge-requests/{number}/head"), str::to_owned)))
    }
}

/// Returns a refusal as a value, and fails only for an error that is worth a retry.
fn split_refusal(result: Result<(), ForgeError>) -> Result<Option<ForgeError>, ForgeError> {
    match result {
        Err(error) if error.is_refusal() => Ok(Some(error)),
        result => result.map(|()| None),
    }
}

/// Like [`split_refusal`], for deployment records. An unexpected error is not worth a retry either, because
/// each attempt may add a record.
fn split_record_failure(result: Result<(), ForgeError>) -> Result<Option<ForgeError>, ForgeError> {
    let Err(ForgeError { reason, kind }) = result else { return Ok(None) };
    let reason = format!("cannot write the deployment record: {reason}");
    match kind {
        ErrorKind::Temporary | ErrorKind::RateLimited(_) => Err(ForgeError { reason, kind }),
        ErrorKind::Unexpected | ErrorKind::Refused(_) | ErrorKind::Unrecorded => {
            Ok(Some(ForgeError { reason, kind: ErrorKind::Unrecorded }))
        }
    }
}

fn comment_text(
    notification: &Notification,
    deployment: &DeploymentSnapshot,
    state: CommitStatus,
) -> Option<String> {
    let commit = short_hash(&deployment.commit);
    Some(match (state, deployment.url.as_str()) {
        (CommitStatus::Pending, _) => format!("Commit {commit} is being deployed."),
        (CommitStatus::Success, "") => format!("Commit {commit} is live."),
        (CommitStatus::Success, url) => format!("Commit {commit} is live at {url}"),
        // The comment belongs to the deployment that took over.
        (CommitStatus::Cancelled, _) if deployment.phase == Phase::Superseded => return None,
        (CommitStatus::Failure | CommitStatus::Cancelled, _) => {
            format!("Commit {commit} was not deployed: {}", notification.title)
        }
    })
}

/// Returns the key that distinguishes a status from the commit's other statuses.
fn bitbucket_key(name: &str) -> String {
    if name.len() <= MAX_BITBUCKET_KEY_LEN {
        return name.to_owned();
    }
    hex::encode(&digest(&SHA256, name.as_bytes()).as_ref()[..MAX_BITBUCKET_KEY_LEN / 2])
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CommitStatus {
    Pending,
    Success,
    Failure,
    Cancelled,
}

impl CommitStatus {
    fn api_name(self, forge: Forge) -> &'static str {
        match (forge, self) {
            (Forge::Bitbucket, Self::Pending) => "INPROGRESS",
            (Forge::Bitbucket, Self::Success) => "SUCCESSFUL",
            (Forge::Bitbucket, Self::Failure) => "FAILED",
            (Forge::Bitbucket, Self::Cancelled) => "STOPPED",
            (Forge::Gitlab, Self::Failure) => "failed",
            (Forge::Gitlab, Self::Cancelled) => "canceled",
            (_, Self::Pending) => "pending",
            (_, Self::Success) => "success",
            (_, Self::Failure) => "failure",
            (_, Self::Cancelled) => "error",
        }
    }
}

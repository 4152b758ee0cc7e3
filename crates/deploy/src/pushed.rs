//! Deploys commits on the node that has received or fetched them.

use std::process::ExitCode;
use std::time::Duration;

use jiff::tz::TimeZone;
use temps_core::model::{Commit, Origin, PREVIEW_ENVIRONMENT, Phase};
use temps_project::Directory;
use temps_project::push::DeployTarget;
use temps_wire::client::{Api, Client, new_idempotency_key};
use temps_wire::proto::{Accepted, DeployRequest, ListDeploymentsRequest};

use crate::exit::{Code, Failure, finish};
use crate::job::{DeployJob, load_project_file};
use crate::outcome::{WaitOptions, WaitUntil};
use crate::review::AcceptBy;
use crate::screen::{ConfirmMode, OutputOptions, Screen};
use crate::{SubmitOptions, connection, follow, previews, submit, watch};

/// Maximum time that a `git push` waits for its deployment to finish.
const WATCH_TIMEOUT: Duration = Duration::from_secs(60 * 60);
/// How long a push waits for a new database to be created. The timeout is short, because the project's other
/// pushes are blocked during the wait.
const DATABASE_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs deployments with the same output as `temps deploy`.
pub struct Deployer {
    screen: Screen,
    client: Client,
}

#[derive(Debug)]
pub struct PushedCommit {
    pub project: String,
    /// The directory that contains the commit's `temps.toml`.
    pub directory: Directory,
    /// The environment or preview to deploy to.
    pub target: DeployTarget,
    /// Commit metadata shown on the deployment.
    pub commit: Commit,
    pub origin: Origin,
    /// The names of the harms that the person accepts, and how to accept others.
    pub accepted: Vec<String>,
    pub accept_by: AcceptBy,
    /// Idempotency key: repeated submissions with the same key deploy only once.
    pub idempotency_key: Option<String>,
}

/// A deployment in an environment's history.
#[derive(Debug)]
pub struct PastDeployment {
    /// Hash of the commit. Empty if the source was not a commit.
    pub commit: String,
    /// The branch or tag, such as `main`.
    pub reference: String,
    /// When the deployment was requested, in Unix milliseconds.
    pub created_ms: u64,
    pub has_succeeded: bool,
    /// Whether the deployment has finished without succeeding.
    pub has_failed: bool,
}

/// A deployment that the cluster has accepted. The source files are no longer needed.
#[derive(Debug)]
pub struct SubmittedDeployment {
    job: DeployJob,
    accepted: Accepted,
}

impl SubmittedDeployment {
    #[must_use]
    pub fn deployment(&self) -> u64 {
        self.accepted.deployment
    }

    /// Returns one-line warnings to store for users who did not see the deployment's output.
    #[must_use]
    pub fn warnings(&self) -> &[String] {
        &self.job.stored_warnings
    }
}

impl Deployer {
    /// Creates a deployer that prints plain text to the standard streams.
    ///
    /// # Errors
    /// Fails if the token is malformed.
    pub fn new(endpoint: String, token: &str) -> Result<Self, Failure> {
        let client = connection::connect(vec![endpoint], &token.parse().map_err(Failure::usage)?);
        let options = OutputOptions { zone: TimeZone::system(), ..OutputOptions::default() };
        Ok(Self { screen: Screen::from_stdio(options), client })
    }

    /// Prints a progress line.
    pub fn note(&mut self, line: &str) {
        self.screen.note(line);
    }

    pub fn warn(&mut self, line: &str) {
        self.screen.warn(line);
    }

    /// Prints an error that does not end the push.
    pub fn print_error(&mut self, failure: Failure) {
        finish(&mut self.screen, Err(failure));
    }

    /// Returns the environment's deployments, newest first.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable.
    pub async fn history(&self, project: &str, environment: &str) -> Result<Vec<PastDeployment>, Failure> {
        let request = ListDeploymentsRequest {
            project: project.to_owned(),
            environment: environment.to_owned(),
            limit: 100,
        };
        let response = connection::or_empty(self.client.send(&request, Api::list_deployments).await)?;
        let past_deployments = response.deployments.into_iter().map(|deployment| {
            let has_succeeded = Phase::from_name(&deployment.phase) == Some(Phase::Succeeded);
            let commit = deployment.commit.unwrap_or_default();
            PastDeployment {
                commit: commit.hash,
                reference: commit.reference,
                created_ms: deployment.created_ms,
                has_succeeded,
                has_failed: deployment.ended && !has_succeeded,
            }
        });
        Ok(past_deployments.collect())
    }

    /// Lets `--to` and `--from` find the environment's release by a commit that has not changed it. If the cluster
    /// refuses that, they refuse the commit, so the push goes on.
    pub async fn note_skipped(&self, project: &str, environment: &str, commit: &str) {
        let request = DeployRequest {
            project: project.to_owned(),
            environment: environment.to_owned(),
            skipped_commit: commit.to_owned(),
            ..DeployRequest::default()
        };
        _ = self.client.send(&request, Api::deploy).await;
    }

    /// Returns the name that a branch's preview has or will get.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable.
    pub async fn preview_name(&self, project: &str, branch: &str) -> Result<String, Failure> {
        previews::name_for_branch(&self.client, project, branch).await
    }

    /// Removes the preview of a deleted ref, if it has one.
    ///
    /// # Errors
    /// Fails if the cluster refuses or is unreachable.
    pub async fn remove_preview(&mut self, project: &str, reference: &str) -> Result<(), Failure> {
        previews::remove_for_ref(&mut self.screen, &self.client, project, reference).await
    }

    /// Packs and uploads a commit, and returns once the cluster has accepted the deployment.
    ///
    /// # Errors
    /// Fails if the files cannot be deployed, or if the cluster refuses the deployment or is unreachable.
    pub async fn submit(&mut self, push: PushedCommit) -> Result<SubmittedDeployment, Failure> {
        let PushedCommit {
            project,
            directory,
            target: DeployTarget { environment, preview },
            commit,
            origin,
            accepted,
            accept_by,
            idempotency_key,
        } = push;
        let (mut file, missing_file_path) = load_project_file(
            &directory,
            if preview.is_some() { PREVIEW_ENVIRONMENT } else { &environment },
        )?;
        file.spec.commit = Some(commit);
        let job = DeployJob::new(directory, project, environment.clone(), (file, missing_file_path), origin)
            .resolve(preview)?;
        // Restore the environment name that the caller chose. `resolve` names a preview after its branch, but
        // another branch's preview may already have that name.
        let mut job = DeployJob { environment, accepted, ..job };
        let idempotency_key = &idempotency_key.unwrap_or_else(new_idempotency_key);
        let options = SubmitOptions {
            confirm_mode: ConfirmMode::AssumeYes,
            accept_by,
            supersede: false,
            no_rollback: false,
            idempotency_key,
            database_timeout: DATABASE_TIMEOUT,
        };
        let response = submit(&mut self.screen, &self.client, &mut job, options).await?;
        Ok(SubmittedDeployment { job, accepted: response })
    }

    /// Follows a deployment for as long as `until` says.
    ///
    /// # Errors
    /// Fails if watching stops before the deployment finishes.
    pub async fn watch(
        &mut self,
        submission: SubmittedDeployment,
        until: WaitUntil,
    ) -> Result<Code, Failure> {
        let SubmittedDeployment { job, mut accepted } = submission;
        if accepted.no_change {
            // If this commit's deployment is still in progress, follow it instead of reporting no change.
            let detail = watch::get_deployment(&self.client, accepted.deployment).await;
            accepted.no_change = !detail.is_ok_and(|detail| detail.deployment.is_some_and(|d| !d.ended));
        }
        let options = WaitOptions { until, timeout: WATCH_TIMEOUT, json_events: false };
        follow(&mut self.screen, &self.client, &job, &accepted, options).await
    }

    /// Prints the error, if any, and returns the exit code.
    pub fn finish(mut self, result: Result<Code, Failure>) -> ExitCode {
        finish(&mut self.screen, result).into()
    }
}

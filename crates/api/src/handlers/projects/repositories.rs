//! Handlers that sync and disconnect repositories, and list the outcome of each commit.

mod connect;

use temps_core::command::{Command, RepositoryCommand};
use temps_core::model::{ClusterState, CommitOutcome, EnvironmentStatus, Repository as RepositoryState};
use temps_core::pushed_refs::PULL_PREFIX;
use temps_wire::proto::{
    DisconnectRepositoryRequest, FollowedCommit, ListRepositoriesRequest, ListRepositoriesResponse,
    Repository, RepositoryChanged, RepositoryProblem, SyncRepositoryRequest,
};
use tonic::Status;

pub(crate) use self::connect::connect;
use crate::auth::caller::{Caller, Principal};
use crate::context::ApiContext;
use crate::limits;
use crate::result::ApiResult;

/// Refuses a connected repository's deployment to a stopped environment, because only a person may start it.
pub(in crate::handlers) fn check_not_stopped(
    context: &ApiContext,
    caller: &Caller,
    project: &str,
    environment: &str,
) -> ApiResult<()> {
    let status = context.ledger.state().environment(project, environment).map(|e| e.status);
    if matches!(caller.principal, Principal::Repository(_)) && status == Some(EnvironmentStatus::Stopped) {
        return Err(Status::failed_precondition(format!(
            "{project} ({environment}) is stopped; run `temps start -p {project} -e {environment}` and push a new commit, or deploy with `temps deploy`"
        )));
    }
    Ok(())
}

pub(crate) async fn list(
    context: &ApiContext,
    caller: Caller,
    _: ListRepositoriesRequest,
) -> ApiResult<ListRepositoriesResponse> {
    let state = context.read_best_effort().await.state;
    let repositories =
        state.repositories.iter().filter_map(|(id, repository)| Some((state.projects.get(id)?, repository)));
    let visible_repos = repositories.filter(|(project, _)| caller.can_view(&project.name));
    Ok(ListRepositoriesResponse {
        repositories: visible_repos
            .map(|(project, repository)| to_proto(&state, &project.name, repository))
            .collect(),
    })
}

fn to_proto(state: &ClusterState, project: &str, repository: &RepositoryState) -> Repository {
    let mut commits: Vec<_> = repository
        .processed_commits
        .iter()
        .filter(|(_, processed_commit)| processed_commit.outcome != CommitOutcome::Preexisting)
        .filter(|(_, processed_commit)| !processed_commit.commit.is_empty())
        .collect();
    commits.sort_by_key(|(_, processed_commit)| std::cmp::Reverse(processed_commit.wall_time));
    let commits = commits.into_iter().map(|(reference, processed_commit)| FollowedCommit {
        of: describe_ref(reference),
        commit: processed_commit.commit.clone(),
        seen_ms: processed_commit.wall_time,
        deployment: match &processed_commit.outcome {
            CommitOutcome::Deployed { deployment } => deployment.map(|id| id.0),
            CommitOutcome::Preexisting | CommitOutcome::NotDeployed { .. } => None,
        },
        not_deployed: match &processed_commit.outcome {
            CommitOutcome::NotDeployed { reason } => reason.clone(),
            CommitOutcome::Preexisting | CommitOutcome::Deployed { .. } => String::new(),
        },
    });
    Repository {
        project: project.to_owned(),
        url: repository.url.clone(),
        forge: repository.forge.as_str().to_owned(),
        directory: repository.directory.clone(),
        by: repository.connected_by.clone(),
        listed: repository.refs_listed,
        failure: repository.failure.clone().unwrap_or_default(),
        commits: commits.collect(),
        open_pull_requests: repository.pull_requests.len() as u64,
        problems: problems(state, project, repository),
        api: repository.api_url.clone().unwrap_or_default(),
        app_id: repository.app_id.clone().unwrap_or_default(),
        allow_private: repository.allow_private,
        has_root: repository.root_cert.is_some(),
    }
}

/// Lists the failures of the last poll, and those of reporting statuses and comments to the forge.
fn problems(state: &ClusterState, project: &str, repository: &RepositoryState) -> Vec<RepositoryProblem> {
    let mut problems: Vec<_> =
        repository.problems.iter().map(|(subject, reason)| (describe_ref(subject), reason)).collect();
    if let Some((_, channel)) = state.notifications.channel(&RepositoryState::channel_name(project)) {
        let is_retrying = channel.pending.values().any(|attempts| *attempts > 0);
        let failure = channel.last_failure.iter().filter(|_| is_retrying);
        problems.extend(failure.map(|failure| ("reports".to_owned(), &failure.reason)));
        let refusals = channel.refusals.iter().filter(|(name, _)| state.environment(project, name).is_some());
        let refusals: Vec<_> =
            refusals.map(|(name, reason)| (format!("reports of {name}"), reason)).collect();
        // The refusal of a removed preview's report remains only as the last failure.
        let last_sent = channel.last_sent.as_ref().map(|sent| sent.wall_time);
        let last_failure = channel
            .last_failure
            .iter()
            .filter(|failure| !is_retrying && refusals.is_empty() && last_sent < Some(failure.wall_time));
        problems.extend(last_failure.map(|failure| ("last report".to_owned(), &failure.reason)));
        problems.extend(refusals);
    }
    problems
        .into_iter()
        .map(|(subject, reason)| RepositoryProblem { subject, reason: reason.clone() })
        .collect()
}

/// Describes a git ref: `refs/heads/main` becomes `branch main`.
fn describe_ref(reference: &str) -> String {
    let ref_kinds = [("refs/heads/", "branch"), ("refs/tags/", "tag"), (PULL_PREFIX, "pull request")];
    let description = ref_kinds
        .iter()
        .find_map(|(prefix, kind)| Some(format!("{kind} {}", reference.strip_prefix(prefix)?)));
    description.unwrap_or_else(|| reference.to_owned())
}

pub(crate) async fn sync(
    context: &ApiContext,
    caller: Caller,
    request: SyncRepositoryRequest,
) -> ApiResult<RepositoryChanged> {
    limits::check_text_length("the project name", &request.project)?;
    propose(context, &caller, RepositoryCommand::Poll { project: request.project }).await
}

pub(crate) async fn disconnect(
    context: &ApiContext,
    caller: Caller,
    request: DisconnectRepositoryRequest,
) -> ApiResult<RepositoryChanged> {
    limits::check_text_length("the project name", &request.project)?;
    propose(context, &caller, RepositoryCommand::Disconnect { project: request.project }).await
}

async fn propose(
    context: &ApiContext,
    caller: &Caller,
    command: RepositoryCommand,
) -> ApiResult<RepositoryChanged> {
    Ok(RepositoryChanged { no_change: context.propose_change(caller, Command::Repositories(command)).await? })
}

#[cfg(test)]
mod tests {
    use super::describe_ref;

    #[test]
    fn describes_refs() {
        assert_eq!(describe_ref("refs/heads/feature/x"), "branch feature/x");
        assert_eq!(describe_ref("refs/pull/42"), "pull request 42");
    }
}

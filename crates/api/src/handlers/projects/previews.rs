//! Handlers that list and remove preview environments, renew the preview password, and approve pull requests
//! from outside contributors.

use temps_core::command::{Command, Lifecycle, RepositoryCommand};
use temps_core::model::{ClusterState, Environment, Preview as PreviewState, Role};
use temps_core::routing::address;
use temps_identity::preview_password::password;
use temps_identity::seal::Seal;
use temps_wire::proto::{
    ApprovePreviewRequest, ListPreviewsRequest, ListPreviewsResponse, Preview, PreviewChanged,
    RemovePreviewRequest, RenewPreviewPasswordRequest, WaitingPullRequest,
};
use temps_wire::states::Standing;
use tonic::Status;

use super::environments::{find, select_environments};
use crate::auth::caller::Caller;
use crate::context::ApiContext;
use crate::result::ApiResult;
use crate::{limits, views};

pub(crate) async fn list(
    context: &ApiContext,
    caller: Caller,
    request: ListPreviewsRequest,
) -> ApiResult<ListPreviewsResponse> {
    let state = context.read_best_effort().await.state;
    let now = context.ledger.now().max(state.clock);
    let cipher = Seal::from_identity(&context.identity);
    let environments = select_environments(&state, &caller, &request.project, "")?;
    let mut previews = Vec::new();
    for environment in environments {
        if let Some(preview) = &environment.preview {
            previews.push(to_proto(&state, &caller, (environment, preview), now, &cipher));
        }
    }
    let is_selected = |project: &str| {
        caller.can_view(project) && (request.project.is_empty() || request.project == project)
    };
    let mut pending_approvals = Vec::new();
    for (id, repository) in &state.repositories {
        let Some(project) = state.projects.get(id).filter(|project| is_selected(&project.name)) else {
            continue;
        };
        for (number, pull_request) in
            repository.pull_requests.iter().filter(|(_, pull_request)| !pull_request.may_build())
        {
            pending_approvals.push(WaitingPullRequest {
                project: project.name.clone(),
                number: *number,
                title: pull_request.title.clone(),
                author: pull_request.author.clone(),
                commit: pull_request.commit.clone(),
            });
        }
    }
    Ok(ListPreviewsResponse { previews, waiting: pending_approvals })
}

fn to_proto(
    state: &ClusterState,
    caller: &Caller,
    (environment, preview): (&Environment, &PreviewState),
    now: u64,
    cipher: &Seal,
) -> Preview {
    let (project, name) = views::project_and_environment(state, Some(environment));
    let rules = &preview.rules;
    let may_see_password = caller.grant.project_role(&project) >= Some(Role::Deployer);
    let protected_project =
        state.projects.get(&environment.project).filter(|_| may_see_password && !rules.public);
    let release = state.active_deployment(environment.id).map(|d| d.to).or(environment.current);
    let remove_at = preview.deployed_at.saturating_add(rules.remove_after);
    Preview {
        project,
        environment: name,
        branch: rules.branch.clone(),
        pull_request: rules.pull_request,
        url: address::url(state, environment).unwrap_or_default(),
        standing: Standing::from(&environment.status).into(),
        commit: state.release(release).and_then(|r| r.spec.commit.as_ref()).map(views::commit_to_proto),
        idle_ms: now.saturating_sub(preview.used_at.max(preview.deployed_at)),
        removed_in_ms: (rules.remove_after > 0).then(|| remove_at.saturating_sub(now)),
        password: protected_project.map(|project| password(cipher, project)).unwrap_or_default(),
        public: rules.public,
    }
}

pub(crate) async fn remove(
    context: &ApiContext,
    caller: Caller,
    request: RemovePreviewRequest,
) -> ApiResult<PreviewChanged> {
    let RemovePreviewRequest { project, environment } = request;
    limits::check_environment(&project, &environment)?;
    let state = context.read_fresh().await?;
    if find(&state, &project, &environment)?.preview.is_none() {
        return Err(Status::failed_precondition(format!(
            "{project} ({environment}) is not a preview; an admin can remove the environment with `temps projects rm {project} -e {environment}`"
        )));
    }
    let command = Lifecycle::Remove { project, environment: Some(environment) };
    propose(context, &caller, Command::Lifecycle(command)).await
}

pub(crate) async fn approve(
    context: &ApiContext,
    caller: Caller,
    request: ApprovePreviewRequest,
) -> ApiResult<PreviewChanged> {
    let ApprovePreviewRequest { project, pull_request, commit } = request;
    limits::check_text_length("the project name", &project)?;
    limits::check_text_length("the commit", &commit)?;
    let command = RepositoryCommand::Approve { project, pull_request, commit };
    propose(context, &caller, Command::Repositories(command)).await
}

pub(crate) async fn renew_password(
    context: &ApiContext,
    caller: Caller,
    request: RenewPreviewPasswordRequest,
) -> ApiResult<PreviewChanged> {
    limits::check_text_length("the project name", &request.project)?;
    let command = RepositoryCommand::RenewPreviewPassword { project: request.project };
    propose(context, &caller, Command::Repositories(command)).await
}

async fn propose(context: &ApiContext, caller: &Caller, command: Command) -> ApiResult<PreviewChanged> {
    Ok(PreviewChanged { no_change: context.propose_change(caller, command).await? })
}

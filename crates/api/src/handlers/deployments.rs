//! Handlers that list, inspect, start and control deployments.

pub(crate) mod build_log;
pub(crate) mod bundles;
pub(crate) mod commands;
pub(crate) mod explain;
pub(crate) mod images;
pub(crate) mod watch;

use std::cmp::Reverse;

use temps_core::command::{Command, Outcome};
use temps_core::databases::routing::find_unlinked;
use temps_core::model::{ClusterState, Deployment, DeploymentId, EventGroup, Instance, RotatedSecrets};
use temps_core::rollout::rollback_target;
use temps_core::routing::routes::health_host;
use temps_wire::proto::{
    Accepted, CancelRequest, DeployRequest, DeploymentDetail, GetDeploymentRequest, ListDeploymentsRequest,
    ListDeploymentsResponse, PauseRequest, PromoteRequest, ResumeRequest, RollbackRequest,
};
use tonic::Status;

use super::projects::environments::select_environments;
use super::projects::{repositories, settings};
use crate::auth::caller::Caller;
use crate::context::ApiContext;
use crate::result::ApiResult;
use crate::views::{self, ViewBuilder, accepted_response};
use crate::{limits, validate};

/// Default and maximum number of deployments per response.
const DEFAULT_LIMIT: u32 = 20;
const MAX_LIMIT: u32 = 500;
/// Upper bound for the upload time that a client reports.
const MAX_UPLOAD_MS: u64 = 24 * 60 * 60 * 1_000;

pub(crate) async fn list_deployments(
    context: &ApiContext,
    caller: Caller,
    request: ListDeploymentsRequest,
) -> ApiResult<ListDeploymentsResponse> {
    let state = context.read_best_effort().await.state;
    let environments = select_environments(&state, &caller, &request.project, &request.environment)?;
    let limit = match request.limit {
        0 => DEFAULT_LIMIT,
        limit => limit.min(MAX_LIMIT),
    } as usize;
    let views = ViewBuilder::new(&state, context.ledger.now()).for_caller(&caller);
    let mut deployments: Vec<_> =
        environments.iter().flat_map(|e| state.deployments_of(e.id).take(limit)).collect();
    deployments.sort_unstable_by_key(|d| Reverse(d.id));
    deployments.truncate(limit);
    Ok(ListDeploymentsResponse {
        deployments: deployments.into_iter().map(|d| views.deployment(d)).collect(),
    })
}

/// Returns the deployment, or a `NOT_FOUND` error.
pub(crate) fn find(state: &ClusterState, id: DeploymentId) -> ApiResult<&Deployment> {
    state.deployments.get(&id).ok_or_else(|| Status::not_found(format!("there is no deployment {id}")))
}

pub(crate) async fn get_deployment(
    context: &ApiContext,
    caller: Caller,
    request: GetDeploymentRequest,
) -> ApiResult<DeploymentDetail> {
    let state = context.read_best_effort().await.state;
    let id = DeploymentId(request.number);
    let deployment = find(&state, id)?;
    let environment = state.environments.get(&deployment.environment);
    let instances = state.instances_created_by(id);
    let events = state.events.in_group(EventGroup::ByDeployment(id));
    let artifact = state.releases.get(&deployment.to).and_then(|release| release.artifact.as_ref());
    let is_newest = state.deployments_of(deployment.environment).next().is_some_and(|d| d.id == id);
    Ok(DeploymentDetail {
        deployment: Some(
            ViewBuilder::new(&state, context.ledger.now()).for_caller(&caller).deployment(deployment),
        ),
        instances: instances.map(|i| views::instance_to_proto(&state, i)).collect(),
        events: events.map(|e| views::event_to_proto(&state, e)).collect(),
        rotated_secrets: environment
            .filter(|e| state.is_rollback_target(e, deployment))
            .map(|_| rollback_target::rotated_names(&state, deployment))
            .unwrap_or_default(),
        keeps_secrets: environment.is_some_and(|e| e.rotated_secrets() == RotatedSecrets::Keep),
        check_urls: state
            .instances_created_by(id)
            .filter_map(|i| Some((i.id.to_string(), check_url(&state, i)?)))
            .collect(),
        can_run: artifact
            .is_some_and(|a| state.up_nodes().any(|node| node.artifacts.contains(a.digest.as_str()))),
        can_retry: is_newest && environment.is_some_and(|e| state.live_release(e).is_none()),
    })
}

/// Returns the URL that an instance's health check requests, without the query string. Returns `None` if the
/// instance does not serve HTTP.
fn check_url(state: &ClusterState, instance: &Instance) -> Option<String> {
    let spec = &state.releases.get(&instance.release)?.spec;
    spec.processes.get(&instance.process).filter(|process| process.http)?;
    let environment = state.environments.get(&instance.environment)?;
    let host = match instance.health_host.as_deref() {
        Some(host) => host.to_owned(),
        None => health_host(state, state.projects.get(&environment.project)?, environment, spec),
    };
    Some(format!("http://{host}{}", spec.health.path.split('?').next()?))
}

pub(crate) async fn deploy(
    context: &ApiContext,
    caller: Caller,
    request: DeployRequest,
) -> ApiResult<Accepted> {
    limits::check_environment(&request.project, &request.environment)?;
    repositories::check_not_stopped(context, &caller, &request.project, &request.environment)?;
    let source = validate::decode_source(&request.source)?;
    let mut spec = validate::decode_spec(&request.spec)?;
    if !context.ledger.state().format().records_commits() {
        // Older nodes would reject the `commit` field. It is only used for display, so it can be dropped.
        spec.commit = None;
    }
    if let Some(uploaded_artifact) = source.uploaded_artifact()
        && !bundles::is_available(context, &caller, &uploaded_artifact.digest).await
    {
        return Err(Status::not_found(format!(
            "no reachable node stores bundle {}; upload the bundle again",
            uploaded_artifact.digest
        )));
    }
    validate::check_image_node(context, &source).await?;
    images::authorize_image(context, &caller, &source, &spec).await?;
    // The upload time is only displayed, so it must not require a newer log format.
    let records_timings = context.ledger.state().format().records_timings();
    let upload_time = request.upload_ms.filter(|_| records_timings).map(|ms| ms.min(MAX_UPLOAD_MS));
    let command = Command::Deploy {
        project: request.project,
        environment: request.environment,
        source,
        spec,
        supersede: request.supersede,
        upload_time,
        no_rollback: request.no_rollback,
    };
    Ok(settings::add_overrides(context, accepted_response(&context.propose(&caller, command).await?)?).await)
}

pub(crate) async fn rollback(
    context: &ApiContext,
    caller: Caller,
    request: RollbackRequest,
) -> ApiResult<Accepted> {
    limits::check_environment(&request.project, &request.environment)?;
    let secrets =
        request.keep_secrets.map(|keep| if keep { RotatedSecrets::Keep } else { RotatedSecrets::Restore });
    let target = match request.to {
        Some(target) => Some(DeploymentId(target)),
        None => default_rollback_target(&*context.read_fresh().await?, &request, secrets)?,
    };
    check_database_links(&context.ledger.state(), &request, target)?;
    let command =
        Command::Rollback { project: request.project, environment: request.environment, to: target, secrets };
    accepted_response(&context.propose(&caller, command).await?)
}

/// Refuses a rollback to a release that can no longer reach its database, which its health check may not notice.
fn check_database_links(
    state: &ClusterState,
    request: &RollbackRequest,
    target: Option<DeploymentId>,
) -> ApiResult<()> {
    let Some(env) = state.environment(&request.project, &request.environment) else { return Ok(()) };
    let release =
        target.map_or(env.current, |id| state.deployments_of(env.id).find(|d| d.id == id).map(|d| d.to));
    match state.release(release).and_then(|release| find_unlinked(state, env, &release.variables)) {
        Some(database) => Err(Status::invalid_argument(format!(
            "the release to roll back to has the URL of the database {0}, which is no longer linked. Deploy its source again, \
             or first use `temps databases link {0}`",
            database.name
        ))),
        None => Ok(()),
    }
}

/// Returns the default rollback target: the deployment before the current one. `None` leaves the decision to
/// the state machine, which then either rolls back an unfinished deployment or reports that there is no
/// target.
fn default_rollback_target(
    state: &ClusterState,
    RollbackRequest { project, environment, .. }: &RollbackRequest,
    secrets: Option<RotatedSecrets>,
) -> ApiResult<Option<DeploymentId>> {
    let Some(env) = state.environment(project, environment) else { return Ok(None) };
    if !rollback_target::goes_further_back(state, env) {
        return Ok(None);
    }
    let older_with = |secrets| rollback_target::next_older_target_with(state, env, secrets);
    let older_target = older_with(secrets.unwrap_or(env.rotated_secrets()));
    if older_target.is_none() && older_with(RotatedSecrets::Restore).is_some() {
        return Err(Status::invalid_argument(format!(
            "the earlier releases of {project} {environment} differ only in secrets that have been rotated, which a rollback keeps. \
             To restore their earlier values, run: temps deployments rollback -p {project} -e {environment} --restore-secrets"
        )));
    }
    // Report "already runs the oldest retained release" only if no deployment is active. An active deployment
    // may be a rollback that is still in its watch period, and so already does what this request asks for.
    match state.rollback_targets(env).next().filter(|_| state.active_deployment(env.id).is_none()) {
        Some(newer_target) if older_target.is_none() => Err(Status::invalid_argument(format!(
            "{project} {environment} already runs the oldest retained release. Deployment {newer_target} has a newer release; to return to it, run: \
             temps deployments rollback -p {project} -e {environment} --to {}",
            newer_target.0
        ))),
        _ => Ok(older_target),
    }
}

pub(crate) async fn cancel(
    context: &ApiContext,
    caller: Caller,
    request: CancelRequest,
) -> ApiResult<Accepted> {
    let deployment = DeploymentId(request.deployment);
    propose_control_command(context, &caller, deployment, Command::Cancel { deployment }).await
}

pub(crate) async fn pause(
    context: &ApiContext,
    caller: Caller,
    request: PauseRequest,
) -> ApiResult<Accepted> {
    let deployment = DeploymentId(request.deployment);
    propose_control_command(context, &caller, deployment, Command::Pause { deployment }).await
}

pub(crate) async fn resume(
    context: &ApiContext,
    caller: Caller,
    request: ResumeRequest,
) -> ApiResult<Accepted> {
    let deployment = DeploymentId(request.deployment);
    propose_control_command(context, &caller, deployment, Command::Resume { deployment }).await
}

pub(crate) async fn promote(
    context: &ApiContext,
    caller: Caller,
    request: PromoteRequest,
) -> ApiResult<Accepted> {
    let deployment = DeploymentId(request.deployment);
    propose_control_command(context, &caller, deployment, Command::Promote { deployment, all: request.all })
        .await
}

/// Proposes a command that controls a deployment in progress.
async fn propose_control_command(
    context: &ApiContext,
    caller: &Caller,
    deployment: DeploymentId,
    command: Command,
) -> ApiResult<Accepted> {
    let receipt = context.propose(caller, command).await?;
    let no_change = matches!(receipt.outcome, Outcome::NoChange(_));
    Ok(Accepted { deployment: deployment.0, no_change, ..Accepted::default() })
}

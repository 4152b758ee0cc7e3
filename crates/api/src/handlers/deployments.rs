//! Handlers that list, inspect, start and control deployments.

pub(crate) mod build_log;
pub(crate) mod bundles;
pub(crate) mod commands;
pub(crate) mod comparison;
pub(crate) mod explain;
pub(crate) mod images;
mod other_build;
mod rebuild;
pub(crate) mod releasing;
pub(crate) mod watch;

use std::cmp::Reverse;

use temps_core::command::Command;
use temps_core::model::{
    ClusterState, Deployment, DeploymentId, EnvironmentStatus, EventGroup, Instance, RotatedSecrets,
};
use temps_core::releasing::Comparison;
use temps_core::rollout::rollback_target;
use temps_core::routing::routes::health_host;
use temps_wire::proto::{
    Accepted, CancelRequest, DeploymentDetail, GetDeploymentRequest, ListDeploymentsRequest,
    ListDeploymentsResponse, PauseRequest, PromoteRequest, ResumeRequest,
};
use tonic::Status;

use super::projects::environments::select_environments;
use crate::auth::caller::Caller;
use crate::context::ApiContext;
use crate::result::ApiResult;
use crate::views::{self, ViewBuilder};

/// Default and maximum number of deployments per response.
const DEFAULT_LIMIT: u32 = 20;
const MAX_LIMIT: u32 = 500;

pub(crate) async fn list_deployments(
    context: &ApiContext,
    caller: Caller,
    request: ListDeploymentsRequest,
) -> ApiResult<ListDeploymentsResponse> {
    let state = context.read_best_effort().await.state;
    let mut environments = select_environments(&state, &caller, &request.project, &request.environment)?;
    // The builds of a database's image are listed only for somebody who names it.
    environments.retain(|e| !request.project.is_empty() || !state.databases.contains_key(&e.project));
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
        keeps_secrets: environment.is_some_and(|e| state.rotated_secrets(e) == RotatedSecrets::Keep),
        check_urls: state
            .instances_created_by(id)
            .filter_map(|i| Some((i.id.to_string(), check_url(&state, i)?)))
            .collect(),
        can_run: artifact
            .is_some_and(|a| state.up_nodes().any(|node| node.artifacts.contains(a.digest.as_str()))),
        can_retry: is_newest && environment.is_some_and(|e| state.live_release(e).is_none()),
        comparison: Comparison::of_deployment(&state, deployment).zip(environment).map(
            |(found, environment)| {
                let project = state.project_of(id).unwrap_or_default();
                comparison::to_proto(&found, (project, &environment.name), &caller)
            },
        ),
        suits_production: other_build::suits_production(&state, deployment),
        release_to_start: environment
            .filter(|e| is_newest && e.status == EnvironmentStatus::Stopped)
            .and_then(|e| Some(e.current?.0)),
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

pub(crate) async fn cancel(
    context: &ApiContext,
    caller: Caller,
    request: CancelRequest,
) -> ApiResult<Accepted> {
    let deployment = DeploymentId(request.deployment);
    let command = Command::Cancel { deployment, basis: None };
    propose_control_command(context, &caller, deployment, request.seen, command).await
}

pub(crate) async fn pause(
    context: &ApiContext,
    caller: Caller,
    request: PauseRequest,
) -> ApiResult<Accepted> {
    let deployment = DeploymentId(request.deployment);
    let command = Command::Pause { deployment, basis: None };
    propose_control_command(context, &caller, deployment, request.seen, command).await
}

pub(crate) async fn resume(
    context: &ApiContext,
    caller: Caller,
    request: ResumeRequest,
) -> ApiResult<Accepted> {
    let deployment = DeploymentId(request.deployment);
    let command = Command::Resume { deployment, basis: None };
    propose_control_command(context, &caller, deployment, request.seen, command).await
}

pub(crate) async fn promote(
    context: &ApiContext,
    caller: Caller,
    request: PromoteRequest,
) -> ApiResult<Accepted> {
    let deployment = DeploymentId(request.deployment);
    let command = Command::Promote { deployment, all: request.all, basis: None };
    propose_control_command(context, &caller, deployment, request.seen, command).await
}

/// Proposes a command that controls a deployment, unless the deployment has left the position `seen`. The command's
/// basis extends this check to the moment when the command is applied.
async fn propose_control_command(
    context: &ApiContext,
    caller: &Caller,
    deployment: DeploymentId,
    seen: Option<String>,
    command: Command,
) -> ApiResult<Accepted> {
    let check = |state: &ClusterState| {
        let position = state.deployments.get(&deployment).map(Deployment::position);
        match seen.as_ref().zip(position) {
            Some((seen, position)) if *seen != position => Err(Status::already_exists(format!(
                "deployment {deployment} has moved on in the meantime, so nothing was changed; check its state and try again"
            ))),
            _ => Ok(command.clone()),
        }
    };
    let no_change = super::merge::propose(context, caller, check).await?;
    Ok(Accepted { deployment: deployment.0, no_change, ..Accepted::default() })
}

//! Handlers for projects and environments: status, scaling, variables and maintenance mode.

use std::collections::BTreeMap;

use temps_core::backups;
use temps_core::command::Command;
use temps_core::databases::DatabaseView;
use temps_core::databases::routing::linked;
use temps_core::legacy_defaults::{self, Target};
use temps_core::model::{ClusterState, Environment, Instance, Maintenance, NodeId, Redacted, Role};
use temps_core::nodes::capacity;
use temps_core::workload::Workload;
use temps_wire::proto::{
    CreateProjectRequest, CreateProjectResponse, GetDefaultsRequest, GetDefaultsResponse,
    ListProjectsRequest, ListProjectsResponse, ListVariablesRequest, ListVariablesResponse, ScaleRequest,
    ScaleResponse, SetMaintenanceRequest, SetMaintenanceResponse, SetVariablesRequest, SetVariablesResponse,
    StatusRequest, StatusResponse,
};
use tonic::Status;

use super::{addresses, basic_auth, nodes};
use crate::auth::caller::Caller;
use crate::auth::scope::Scope;
use crate::context::{ApiContext, StateSnapshot};
use crate::limits;
use crate::result::ApiResult;
use crate::views::ViewBuilder;
use crate::waits;

pub(crate) async fn list_projects(
    context: &ApiContext,
    caller: Caller,
    _: ListProjectsRequest,
) -> ApiResult<ListProjectsResponse> {
    let state = context.read_best_effort().await.state;
    let mut names: Vec<_> =
        state.projects.values().map(|p| p.name.clone()).filter(|name| caller.can_view(name)).collect();
    names.sort();
    Ok(ListProjectsResponse { names })
}

pub(crate) async fn create_project(
    context: &ApiContext,
    caller: Caller,
    request: CreateProjectRequest,
) -> ApiResult<CreateProjectResponse> {
    limits::check_text_length("the project name", &request.name)?;
    context.propose(&caller, Command::CreateProject { name: request.name }).await?;
    Ok(CreateProjectResponse {})
}

pub(crate) async fn status(
    context: &ApiContext,
    caller: Caller,
    request: StatusRequest,
) -> ApiResult<StatusResponse> {
    let has_reported = context.await_first_report().await;
    let StateSnapshot { state, is_fresh } = context.read_best_effort().await;
    let now = context.ledger.now().max(state.clock);
    let views = ViewBuilder::new(&state, now).for_caller(&caller);
    let selected_envs = select_environments(&state, &caller, &request.project, &request.environment)?;
    let to_status = |environment: &Environment| {
        let mut status = views.environment(environment);
        // The warning describes a password, and viewers may not read the values of variables.
        if caller.grant.project_role(&status.project) >= Some(Role::Deployer) {
            status.risks.extend(state.release(environment.current).and_then(basic_auth::login_warning));
        }
        status
    };
    let used_databases =
        selected_envs.iter().flat_map(|e| linked(&state, e).chain(Workload::of(&state, e).database()));
    let used_databases: BTreeMap<_, _> = used_databases
        .filter(|d| caller.can_view(&d.name))
        .map(|d| (d.id, DatabaseView::new(&state, d)))
        .collect();
    // The parts of a database are listed only when its project is asked for.
    let is_listed = |e: &&Environment| !request.project.is_empty() || !Workload::of(&state, e).is_database();
    let environments = selected_envs.iter().copied().filter(is_listed).map(to_status).collect();
    let mut status = StatusResponse { environments, ..StatusResponse::default() };
    let serves_here = |instance: &Instance| instance.node == context.ledger.node() && instance.is_serving();
    if !is_fresh {
        status.problems.push(
            "no quorum: nothing can be changed or repaired, and this status may be out of date".to_owned(),
        );
    } else if !has_reported && selected_envs.iter().any(|e| state.instances_in(e.id).any(serves_here)) {
        status.problems.push(
            "this status may be out of date, because the node has not checked its instances since it started"
                .to_owned(),
        );
    }
    let sentence = |(text, advice): (String, String)| format!("{text}. {advice}");
    status
        .problems
        .extend(super::recovery::problems(&state, now, |id| selected_envs.iter().any(|e| e.id == id)));
    let of_backups = super::backup_destinations::data_problems(&state, selected_envs.iter().copied());
    status.problems.extend(of_backups.into_iter().map(sentence));
    status.problems.extend(waits::environment_problems(&state, selected_envs.into_iter(), now).map(sentence));
    if caller.grant.global_role().is_some() {
        status.nodes = nodes::nodes_needing_attention(&state, context.ledger.leadership().borrow().leader);
        for node in status.nodes.iter_mut().filter(|node| node.draining) {
            node.waiting = waits::of_node(&state, NodeId(node.id), now);
        }
        status.problems.extend(waits::node_problems(&state, now).map(sentence));
        status.problems.extend(backups::cluster_problems(&state, now).map(sentence));
        status.problems.extend(addresses::problems(&state));
        status.warnings = [addresses::warnings(&state), capacity::memory_warnings(&state)].concat();
    }
    status.warnings.extend(super::recovery::rehearsal_warning(&state));
    for view in used_databases.into_values() {
        status.problems.extend(super::databases::describe_problems(view, context.ledger.now()));
        status.warnings.extend(super::databases::describe_risks(view));
    }
    Ok(status)
}

pub(crate) async fn get_defaults(
    context: &ApiContext,
    _: Caller,
    request: GetDefaultsRequest,
) -> ApiResult<GetDefaultsResponse> {
    let GetDefaultsRequest { project, environment, preview } = &request;
    limits::check_environment(project, environment)?;
    let state = context.read_best_effort().await.state;
    let target = Target { project, environment, is_preview: *preview };
    Ok(GetDefaultsResponse {
        legacy: legacy_defaults::apply_to(&state, target),
        overload: legacy_defaults::has_overload_defaults(&state, target),
    })
}

pub(crate) async fn scale(
    context: &ApiContext,
    caller: Caller,
    request: ScaleRequest,
) -> ApiResult<ScaleResponse> {
    limits::check_environment(&request.project, &request.environment)?;
    limits::check_names("process name", request.instances.keys())?;
    let command = Command::Scale {
        project: request.project,
        environment: request.environment,
        instances: request.instances,
    };
    context.propose(&caller, command).await?;
    Ok(ScaleResponse {})
}

pub(crate) async fn list_variables(
    context: &ApiContext,
    caller: Caller,
    request: ListVariablesRequest,
) -> ApiResult<ListVariablesResponse> {
    if request.values {
        let scope = Scope::Project(&request.project);
        context.authorize(&caller, Role::Deployer, scope, "reading the values of variables")?;
    }
    limits::check_environment(&request.project, &request.environment)?;
    let state = context.read_best_effort().await.state;
    let environment = find(&state, &request.project, &request.environment)?;
    let redact = |value: &str| if request.values { value.to_owned() } else { String::new() };
    let variables =
        environment.variables.iter().map(|(name, value)| (name.clone(), redact(&value.0))).collect();
    Ok(ListVariablesResponse { variables })
}

pub(crate) async fn set_variables(
    context: &ApiContext,
    caller: Caller,
    request: SetVariablesRequest,
) -> ApiResult<SetVariablesResponse> {
    limits::check_environment(&request.project, &request.environment)?;
    limits::check_names("variable name", request.set.keys())?;
    limits::check_names("variable name", request.remove.iter())?;
    let command = Command::SetVariables {
        project: request.project,
        environment: request.environment,
        set: request.set.into_iter().map(|(name, value)| (name, Redacted(value))).collect(),
        remove: request.remove,
    };
    context.propose(&caller, command).await?;
    Ok(SetVariablesResponse {})
}

pub(crate) async fn set_maintenance(
    context: &ApiContext,
    caller: Caller,
    request: SetMaintenanceRequest,
) -> ApiResult<SetMaintenanceResponse> {
    let SetMaintenanceRequest { project, environment, maintenance } = request;
    limits::check_environment(&project, &environment)?;
    let new_maintenance = maintenance.map(|settings| Maintenance {
        message: Some(settings.message).filter(|message| !message.is_empty()),
        retry_after: settings.retry_after_s,
    });
    let no_change = context
        .propose_change(&caller, Command::SetMaintenance { project, environment, on: new_maintenance })
        .await?;
    Ok(SetMaintenanceResponse { no_change })
}

/// Returns the environments visible to the caller, filtered by project and environment name. An empty filter
/// matches everything.
pub(crate) fn select_environments<'a>(
    state: &'a ClusterState,
    caller: &Caller,
    project: &str,
    environment: &str,
) -> ApiResult<Vec<&'a Environment>> {
    limits::check_environment(project, environment)?;
    if !project.is_empty() && !caller.can_view(project) {
        return Err(Status::not_found(format!("there is no project {project:?}")));
    }
    if !project.is_empty() && !environment.is_empty() {
        return find(state, project, environment).map(|environment| vec![environment]);
    }
    if !project.is_empty() && state.project(project).is_none() {
        return Err(Status::not_found(format!("there is no project {project:?}")));
    }
    let matches_project = |e: &&Environment| {
        let owner = state.projects.get(&e.project);
        owner.is_some_and(|p| caller.can_view(&p.name) && (project.is_empty() || p.name == project))
    };
    let matches_name = |e: &&Environment| environment.is_empty() || e.name == environment;
    Ok(state.environments.values().filter(matches_project).filter(matches_name).collect())
}

pub(crate) fn find<'a>(
    state: &'a ClusterState,
    project: &str,
    environment: &str,
) -> ApiResult<&'a Environment> {
    state.environment(project, environment).ok_or_else(|| {
        Status::not_found(match state.project(project) {
            None => format!("there is no project {project:?}"),
            Some(found) if state.databases.contains_key(&found.id) => format!(
                "the database {project} has no part {environment:?}; name one from `temps status -p {project}` with -e"
            ),
            Some(_) => format!("there is no environment {environment:?} in project {project:?}"),
        })
    })
}

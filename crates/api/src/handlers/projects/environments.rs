//! Handlers for projects and environments: status, scaling, variables and maintenance mode.

use std::collections::{BTreeMap, BTreeSet};

use temps_core::command::Command;
use temps_core::databases::routing::linked;
use temps_core::model::{ClusterState, Environment, Maintenance, NodeId, Redacted, Role};
use temps_core::problems::{Announcement, Owner, Problem};
use temps_core::releasing::Scaling;
use temps_core::workload::Workload;
use temps_wire::conditions::is_implied_by_status;
use temps_wire::proto::{
    CreateProjectRequest, CreateProjectResponse, GetDefaultsRequest, GetDefaultsResponse,
    ListProjectsRequest, ListProjectsResponse, ListVariablesRequest, ListVariablesResponse, ScaleRequest,
    ScaleResponse, SetMaintenanceRequest, SetMaintenanceResponse, SetVariablesRequest, SetVariablesResponse,
    StatusRequest, StatusResponse,
};
use tonic::Status;

use super::lifecycle::check_scaling;
use crate::auth::caller::{Caller, Principal};
use crate::auth::scope::Scope;
use crate::context::ApiContext;
use crate::handlers::merge::{self, Unset};
use crate::handlers::nodes;
use crate::problems::{self, Observed};
use crate::result::ApiResult;
use crate::views::ViewBuilder;
use crate::{limits, waits};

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
    let no_change = context.propose_change(&caller, Command::CreateProject { name: request.name }).await?;
    Ok(CreateProjectResponse { no_change })
}

pub(crate) async fn status(
    context: &ApiContext,
    caller: Caller,
    request: StatusRequest,
) -> ApiResult<StatusResponse> {
    context.await_first_report().await;
    let observed = Observed::read(context).await;
    let (state, now) = (&*observed.snapshot.state, observed.clocks.now);
    let selected = select_environments(state, &caller, &request.project, &request.environment)?;
    let problems = selected_problems(&observed, &caller, &request, &selected);
    let mut status = StatusResponse { has_conditions: true, ..StatusResponse::default() };
    let mut risks = BTreeMap::<_, Vec<_>>::new();
    for problem in &problems {
        status.conditions.push(problems::to_proto(state, problem));
        match (problem.owner, &problem.note) {
            (Owner::Environment(id), Some(note)) => risks.entry(id).or_default().push(note.clone()),
            _ if is_implied_by_status(problem.kind)
                || problem.kind.announcement() == Announcement::OnRequest => {}
            _ if problem.is_warning() => status.warnings.push(problem.line()),
            _ => status.problems.push(problem.line()),
        }
    }
    let views = ViewBuilder::new(state, now).for_caller(&caller);
    // Hide the internal environments of managed databases, unless the request names the database's project.
    let listed =
        selected.into_iter().filter(|e| !request.project.is_empty() || !Workload::of(state, e).is_database());
    status.environments =
        listed.map(|e| views.environment(e, risks.remove(&e.id).unwrap_or_default())).collect();
    if caller.grant.global_role().is_some() {
        status.nodes = nodes::nodes_needing_attention(state, context.ledger.leadership().borrow().leader);
        for node in status.nodes.iter_mut().filter(|node| node.draining) {
            node.waiting = waits::of_node(state, NodeId(node.id), now);
        }
    }
    Ok(status)
}

/// Returns the problems of these environments, of the databases and repositories that they use, and of the cluster.
fn selected_problems(
    observed: &Observed,
    caller: &Caller,
    request: &StatusRequest,
    selected: &[&Environment],
) -> Vec<Problem> {
    let state = &*observed.snapshot.state;
    let environments: BTreeSet<_> = selected.iter().map(|e| e.id).collect();
    let projects: BTreeSet<_> = selected
        .iter()
        .flat_map(|e| linked(state, e).map(|database| database.id).chain([e.project]))
        .collect();
    // Also select a project's problems by the name in the request. `projects` misses a project that has no
    // environment yet, which is the case until its git repository has been read.
    let is_asked_for = |owner: Owner| {
        request.environment.is_empty()
            && (request.project.is_empty() || owner.names(state).0 == request.project)
    };
    observed.problems(caller, &|owner| match owner {
        Owner::Everyone | Owner::Cluster => true,
        // If the request names a project, report token problems only for the caller's own token. This keeps
        // other people's tokens out of the output of every deployment.
        Owner::Token(id) => request.project.is_empty() || caller.principal == Principal::Token(id),
        Owner::Project(id) | Owner::Database(id) => projects.contains(&id) || is_asked_for(owner),
        Owner::Environment(id) => environments.contains(&id),
        Owner::DatabasePart(id) => environments.contains(&id) && !request.project.is_empty(),
    })
}

/// Tells a client of version 0.17 that every environment has today's defaults.
pub(crate) async fn get_defaults(
    _: &ApiContext,
    _: Caller,
    request: GetDefaultsRequest,
) -> ApiResult<GetDefaultsResponse> {
    limits::check_environment(&request.project, &request.environment)?;
    Ok(GetDefaultsResponse { legacy: false, overload: true, omits_project_file: true })
}

pub(crate) async fn scale(
    context: &ApiContext,
    caller: Caller,
    request: ScaleRequest,
) -> ApiResult<ScaleResponse> {
    limits::check_environment(&request.project, &request.environment)?;
    limits::check_names("process name", request.instances.keys())?;
    let target = (request.project.as_str(), request.environment.as_str());
    check_scaling(context, Scaling::To(&request.instances), target, &request.accept).await?;
    let command = Command::Scale {
        project: request.project,
        environment: request.environment,
        instances: request.instances,
    };
    Ok(ScaleResponse { no_change: context.propose_change(&caller, command).await? })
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
    request.set.keys().try_for_each(|name| check_not_reserved(name))?;
    let command = Command::SetVariables {
        project: request.project,
        environment: request.environment,
        set: request.set.into_iter().map(|(name, value)| (name, Redacted(value))).collect(),
        remove: request.remove,
    };
    Ok(SetVariablesResponse { no_change: context.propose_change(&caller, command).await? })
}

/// Refuses a variable that no process would get. `PORT` is allowed, because only the process that serves HTTP
/// gets another value.
pub(super) fn check_not_reserved(name: &str) -> ApiResult<()> {
    match name {
        "TEMPS_PROJECT" | "TEMPS_ENVIRONMENT" | "TEMPS_RELEASE" | "TEMPS_INSTANCE" | "TEMPS_NODE" => {
            Err(Status::invalid_argument(format!(
                "the variable name {name:?} is reserved, because Temps sets it for every instance; use another name"
            )))
        }
        _ => Ok(()),
    }
}

/// `Retry-After` during maintenance mode, in seconds.
const DEFAULT_RETRY_AFTER: u32 = 60;

pub(crate) async fn set_maintenance(
    context: &ApiContext,
    caller: Caller,
    request: SetMaintenanceRequest,
) -> ApiResult<SetMaintenanceResponse> {
    let SetMaintenanceRequest { project, environment, maintenance, unset } = request;
    limits::check_environment(&project, &environment)?;
    let has_message = maintenance.as_ref().is_some_and(|given| !given.message.is_empty());
    let unset = Unset::new(&unset, &[("message", has_message)])?;
    let stored = |state: &ClusterState| state.environment(&project, &environment)?.maintenance.clone();
    let no_change = merge::propose(context, &caller, |state| {
        let stored = stored(state).unwrap_or(Maintenance { message: None, retry_after: DEFAULT_RETRY_AFTER });
        let on = maintenance.as_ref().map(|given| Maintenance {
            message: unset.merge("message", &given.message, stored.message.as_ref()),
            retry_after: if given.retry_after_s == 0 { stored.retry_after } else { given.retry_after_s },
        });
        let (project, environment) = (project.clone(), environment.clone());
        Ok(Command::SetMaintenance { project, environment, on, basis: None })
    })
    .await?;
    let maintenance = stored(&context.ledger.state()).map(|stored| temps_wire::proto::Maintenance {
        message: stored.message.unwrap_or_default(),
        retry_after_s: stored.retry_after,
    });
    Ok(SetMaintenanceResponse { no_change, maintenance })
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
    if !project.is_empty() && (!caller.can_view(project) || state.project(project).is_none()) {
        return Err(Status::not_found(format!("there is no project {project:?}")));
    }
    if !project.is_empty() && !environment.is_empty() {
        return find(state, project, environment).map(|environment| vec![environment]);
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

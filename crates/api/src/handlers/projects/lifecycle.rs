//! Handlers that stop, start and remove environments and projects.

use temps_core::command::{Command, Lifecycle, Outcome};
use temps_core::model::{ClusterState, EventId, EventKind, Grant, Receiver, Role};
use temps_core::releasing::Scaling;
use temps_wire::proto::{
    LifecycleChanged, RemoveEnvironmentRequest, RemoveProjectRequest, ResetScaleRequest,
    StartEnvironmentRequest, StopEnvironmentRequest,
};

use crate::auth::caller::Caller;
use crate::context::ApiContext;
use crate::handlers::deployments::releasing;
use crate::handlers::volumes::remaining_volumes;
use crate::limits;
use crate::result::ApiResult;

pub(crate) async fn stop(
    context: &ApiContext,
    caller: Caller,
    request: StopEnvironmentRequest,
) -> ApiResult<LifecycleChanged> {
    let StopEnvironmentRequest { project, environment, accept } = request;
    limits::check_environment(&project, &environment)?;
    check_scaling(context, Scaling::Stop, (&project, &environment), &accept).await?;
    let command = Lifecycle::Stop { project: project.clone(), environment: environment.clone() };
    let reply = context.propose(&caller, Command::Lifecycle(command)).await?;
    let state = context.ledger.state();
    // The reply's entry has ended the cancelled deployments, and so has written their last events.
    let events = state.events.range(EventId { index: reply.index, position: 0 }..).map(|(_, event)| event);
    let ends = events
        .take_while(|e| e.id.index == reply.index)
        .filter(|e| matches!(e.kind, EventKind::Ended { .. }));
    Ok(LifecycleChanged {
        no_change: matches!(reply.outcome, Outcome::NoChange(_)),
        cancelled: ends.filter_map(|event| Some(event.deployment?.0)).collect(),
        release: state.environment(&project, &environment).and_then(|e| Some(e.current?.0)),
        ..LifecycleChanged::default()
    })
}

/// Refuses a change of instance counts that does a harm which is not accepted.
pub(super) async fn check_scaling(
    context: &ApiContext,
    scaling: Scaling<'_>,
    (project, environment): (&str, &str),
    accept: &[String],
) -> ApiResult<()> {
    let harms = scaling.harms(&*context.read_fresh().await?, project, environment, accept);
    releasing::refusal(&harms).map_or(Ok(()), Err)
}

pub(crate) async fn start(
    context: &ApiContext,
    caller: Caller,
    request: StartEnvironmentRequest,
) -> ApiResult<LifecycleChanged> {
    let StartEnvironmentRequest { project, environment, empty_volumes } = request;
    limits::check_environment(&project, &environment)?;
    let command = if empty_volumes {
        Lifecycle::StartEmpty { project, environment }
    } else {
        Lifecycle::Start { project, environment }
    };
    propose_change(context, &caller, command).await
}

pub(crate) async fn remove_environment(
    context: &ApiContext,
    caller: Caller,
    request: RemoveEnvironmentRequest,
) -> ApiResult<LifecycleChanged> {
    let RemoveEnvironmentRequest { project, environment } = request;
    limits::check_environment(&project, &environment)?;
    remove(context, &caller, project, Some(environment)).await
}

pub(crate) async fn remove_project(
    context: &ApiContext,
    caller: Caller,
    request: RemoveProjectRequest,
) -> ApiResult<LifecycleChanged> {
    limits::check_text_length("the project name", &request.project)?;
    remove(context, &caller, request.project, None).await
}

pub(crate) async fn reset_scale(
    context: &ApiContext,
    caller: Caller,
    request: ResetScaleRequest,
) -> ApiResult<LifecycleChanged> {
    let ResetScaleRequest { project, environment, processes, accept } = request;
    limits::check_environment(&project, &environment)?;
    limits::check_names("process name", processes.iter())?;
    check_scaling(context, Scaling::Reset(&processes), (&project, &environment), &accept).await?;
    let processes = processes.into_iter().collect();
    propose_change(context, &caller, Lifecycle::ResetScale { project, environment, processes }).await
}

async fn remove(
    context: &ApiContext,
    caller: &Caller,
    project: String,
    environment: Option<String>,
) -> ApiResult<LifecycleChanged> {
    // List the volumes first, because the removal may immediately delete the environments from the cluster
    // state.
    let volumes = remaining_volumes::list(context, &project, environment.as_deref()).await;
    let state = context.ledger.state();
    let (revoked, references) = match environment {
        None => (describe_revoked(&state, caller, &project), describe_references(&state, caller, &project)),
        Some(_) => Default::default(),
    };
    let response = propose_change(context, caller, Lifecycle::Remove { project, environment }).await?;
    Ok(LifecycleChanged { volumes, references, revoked, ..response })
}

/// Describes the tokens, users and channels that lose the project when it is removed.
pub(in crate::handlers) fn describe_revoked(
    state: &ClusterState,
    caller: &Caller,
    project: &str,
) -> Vec<String> {
    if !state.format().revokes_removed_projects() {
        return Vec::new();
    }
    let is_admin = caller.grant.global_role() == Some(Role::Admin);
    visible_to_caller(holders(state, project).map(|text| (text, is_admin)))
}

/// Describes what keeps the project's name after its removal: the `[network]` sections of other projects, which
/// only a deployment can change, and before log format 23 also the tokens, users and channels.
fn describe_references(state: &ClusterState, caller: &Caller, project: &str) -> Vec<String> {
    let is_admin = caller.grant.global_role() == Some(Role::Admin);
    let holders = holders(state, project).filter(|_| !state.format().revokes_removed_projects());
    let networks = state.environments.values().filter_map(|environment| {
        let other_project =
            state.project_of_environment(environment.id).filter(|other_project| *other_project != project)?;
        let network = &state.release(environment.current)?.spec.network;
        let refers_to_project =
            network.allow.contains(project) || network.links.values().any(|target| target == project);
        refers_to_project.then(|| {
            (format!("[network] of {other_project} ({})", environment.name), caller.can_view(other_project))
        })
    });
    visible_to_caller(holders.map(|text| (text, is_admin)).chain(networks))
}

/// Names the tokens, users and channels that list the project.
fn holders(state: &ClusterState, project: &str) -> impl Iterator<Item = String> {
    let lists_project =
        |grant: &Grant| grant.global_role().is_none() && grant.project_role(project).is_some();
    let tokens = state.tokens.values().filter(move |token| lists_project(&token.grant));
    let users = state.people.by_id.values().filter(move |user| lists_project(&user.grant));
    let channels = (state.notifications.channels.values())
        .filter(|c| c.projects.contains(project) && !matches!(c.receiver, Receiver::Forge { .. }));
    (tokens.map(|token| format!("token {}", token.name)))
        .chain(users.map(|user| format!("person {}", user.name)))
        .chain(channels.map(|channel| format!("notification channel {}", channel.name)))
}

/// Replaces the entries that the caller may not list with their number.
fn visible_to_caller(entries: impl Iterator<Item = (String, bool)>) -> Vec<String> {
    let (visible, hidden): (Vec<_>, Vec<_>) = entries.partition(|(_, is_visible)| *is_visible);
    let summary = (!hidden.is_empty())
        .then(|| format!("{} reference(s) visible only to a cluster admin", hidden.len()));
    visible.into_iter().map(|(text, _)| text).chain(summary).collect()
}

async fn propose_change(
    context: &ApiContext,
    caller: &Caller,
    command: Lifecycle,
) -> ApiResult<LifecycleChanged> {
    let no_change = context.propose_change(caller, Command::Lifecycle(command)).await?;
    Ok(LifecycleChanged { no_change, ..LifecycleChanged::default() })
}

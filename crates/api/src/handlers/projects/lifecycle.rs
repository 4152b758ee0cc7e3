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
    let receipt = context.propose(&caller, Command::Lifecycle(command)).await?;
    let state = context.ledger.state();
    // The receipt's entry has ended the cancelled deployments, and so has written their last events.
    let events = state.events.range(EventId { index: receipt.index, position: 0 }..).map(|(_, event)| event);
    let ends = events
        .take_while(|e| e.id.index == receipt.index)
        .filter(|e| matches!(e.kind, EventKind::Ended { .. }));
    Ok(LifecycleChanged {
        no_change: matches!(receipt.outcome, Outcome::NoChange(_)),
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
    let references = match environment {
        None => describe_references(&context.ledger.state(), caller, &project),
        Some(_) => Vec::new(),
    };
    let response = propose_change(context, caller, Lifecycle::Remove { project, environment }).await?;
    Ok(LifecycleChanged { volumes, references, ..response })
}

/// Describes the tokens, users, channels and networks that refer to the project by name. If the caller may
/// not list them, gives only their number.
fn describe_references(state: &ClusterState, caller: &Caller, project: &str) -> Vec<String> {
    let is_admin = caller.grant.global_role() == Some(Role::Admin);
    let mentions_project =
        |grant: &Grant| grant.global_role().is_none() && grant.project_role(project).is_some();
    let token_refs = state
        .tokens
        .values()
        .filter(|token| mentions_project(&token.grant))
        .map(|t| format!("token {}", t.name));
    let user_refs = state
        .people
        .by_id
        .values()
        .filter(|p| mentions_project(&p.grant))
        .map(|p| format!("person {}", p.name));
    let channels = state.notifications.channels.values();
    let channels =
        channels.filter(|c| c.projects.contains(project) && !matches!(c.receiver, Receiver::Forge { .. }));
    let channel_refs = channels.map(|channel| format!("notification channel {}", channel.name));
    let network_refs = state.environments.values().filter_map(|environment| {
        let other_project =
            state.project_of_environment(environment.id).filter(|other_project| *other_project != project)?;
        let network = &state.release(environment.current)?.spec.network;
        let refers_to_project =
            network.allow.contains(project) || network.links.values().any(|target| target == project);
        refers_to_project.then(|| {
            (format!("[network] of {other_project} ({})", environment.name), caller.can_view(other_project))
        })
    });
    let references =
        token_refs.chain(user_refs).chain(channel_refs).map(|text| (text, is_admin)).chain(network_refs);
    let (visible_refs, hidden_refs): (Vec<_>, Vec<_>) = references.partition(|(_, is_visible)| *is_visible);
    let hidden_summary = (!hidden_refs.is_empty())
        .then(|| format!("{} reference(s) visible only to a cluster admin", hidden_refs.len()));
    visible_refs.into_iter().map(|(text, _)| text).chain(hidden_summary).collect()
}

async fn propose_change(
    context: &ApiContext,
    caller: &Caller,
    command: Lifecycle,
) -> ApiResult<LifecycleChanged> {
    let no_change = context.propose_change(caller, Command::Lifecycle(command)).await?;
    Ok(LifecycleChanged { no_change, ..LifecycleChanged::default() })
}

//! Environments that are stopped, started again, or removed.

use temps_core::command::{Command, Lifecycle};
use temps_wire::proto::{
    LifecycleChanged, RemoveEnvironmentRequest, RemoveProjectRequest, ResetScaleRequest,
    StartEnvironmentRequest, StopEnvironmentRequest,
};

use crate::caller::Caller;
use crate::context::{Answer, ApiContext};
use crate::{limits, volumes};

pub(crate) async fn stop(
    context: &ApiContext,
    caller: Caller,
    request: StopEnvironmentRequest,
) -> Answer<LifecycleChanged> {
    let StopEnvironmentRequest { project, environment } = request;
    limits::environment(&project, &environment)?;
    change(context, &caller, Lifecycle::Stop { project, environment }).await
}

pub(crate) async fn start(
    context: &ApiContext,
    caller: Caller,
    request: StartEnvironmentRequest,
) -> Answer<LifecycleChanged> {
    let StartEnvironmentRequest { project, environment } = request;
    limits::environment(&project, &environment)?;
    change(context, &caller, Lifecycle::Start { project, environment }).await
}

pub(crate) async fn remove_environment(
    context: &ApiContext,
    caller: Caller,
    request: RemoveEnvironmentRequest,
) -> Answer<LifecycleChanged> {
    let RemoveEnvironmentRequest { project, environment } = request;
    limits::environment(&project, &environment)?;
    remove(context, &caller, project, Some(environment)).await
}

pub(crate) async fn remove_project(
    context: &ApiContext,
    caller: Caller,
    request: RemoveProjectRequest,
) -> Answer<LifecycleChanged> {
    limits::text("the project name", &request.project)?;
    remove(context, &caller, request.project, None).await
}

pub(crate) async fn reset_scale(
    context: &ApiContext,
    caller: Caller,
    request: ResetScaleRequest,
) -> Answer<LifecycleChanged> {
    let ResetScaleRequest { project, environment, processes } = request;
    limits::environment(&project, &environment)?;
    limits::names("process name", processes.iter())?;
    let processes = processes.into_iter().collect();
    change(context, &caller, Lifecycle::Unscale { project, environment, processes }).await
}

async fn remove(
    context: &ApiContext,
    caller: &Caller,
    project: String,
    environment: Option<String>,
) -> Answer<LifecycleChanged> {
    // First, as the state may forget the environments at once.
    let volumes = volumes::remaining(context, &project, environment.as_deref()).await;
    let changed = change(context, caller, Lifecycle::Remove { project, environment }).await?;
    Ok(LifecycleChanged { volumes, ..changed })
}

async fn change(context: &ApiContext, caller: &Caller, asked: Lifecycle) -> Answer<LifecycleChanged> {
    let no_change = context.change(caller, Command::Lifecycle(asked)).await?;
    Ok(LifecycleChanged { no_change, volumes: Vec::new() })
}

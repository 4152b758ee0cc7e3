//! Creates environments before their first deployment. [`temps_core::names`] decides which names are refused.

use temps_core::command::Command;
use temps_core::model::Variables;
use temps_core::names::{self, Declared};
use temps_wire::proto::{CreateEnvironmentRequest, CreateEnvironmentResponse, DeclaredNames};

use crate::auth::caller::Caller;
use crate::context::ApiContext;
use crate::limits;
use crate::refusal::{is_unchanged, rejection_status};
use crate::result::ApiResult;

pub(crate) async fn create_environment(
    context: &ApiContext,
    caller: Caller,
    request: CreateEnvironmentRequest,
) -> ApiResult<CreateEnvironmentResponse> {
    let CreateEnvironmentRequest { project, environment, declared } = request;
    limits::check_environment(&project, &environment)?;
    if let Some(declared) = declared {
        check_new(context, &caller, (&project, &environment), declared).await?;
    }
    let state = context.read_fresh().await?;
    let mut is_created_silently = false;
    let command = if environment.is_empty() {
        Command::CreateProject { name: project }
    } else if state.format().requires_existing_names() {
        Command::CreateEnvironment { project, environment }
    } else {
        // Older log formats have no such command. There, any change of variables creates the environment.
        is_created_silently = state.environment(&project, &environment).is_none();
        Command::SetVariables { project, environment, set: Variables::new(), remove: Vec::new() }
    };
    let reply = context.write_unchecked(&caller, command).await?;
    Ok(CreateEnvironmentResponse { no_change: is_unchanged(&reply)? && !is_created_silently })
}

/// Refuses a request that would create a near miss of another name. The environment may be empty.
pub(crate) async fn check_new(
    context: &ApiContext,
    caller: &Caller,
    (project, environment): (&str, &str),
    declared: DeclaredNames,
) -> ApiResult<()> {
    limits::check_text_length("the project name", &declared.project)?;
    limits::check_names("environment name", declared.environments.iter())?;
    let declared = Declared {
        project: Some(declared.project).filter(|name| !name.is_empty()),
        environments: declared.environments.into_iter().collect(),
    };
    let target = (project, Some(environment).filter(|name| !name.is_empty()));
    let state = context.read_fresh().await?;
    names::check_new(&state, &caller.name, target, &declared).map_err(|e| rejection_status(&e))
}

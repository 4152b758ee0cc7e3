//! An environment's overview page, and its tabs for variables and settings.

mod assets;
mod command;
mod lifecycle;
mod overview;
mod pending;
mod scaling;
mod secrets;
mod settings;
mod variables;

use axum::Router;
use axum::extract::Path;
use axum::response::{IntoResponse, Redirect};
use temps_core::model::Role;
use temps_core::names::BUILT_IN_ENVIRONMENTS;
use temps_wire::proto::{EnvironmentStatus, ListProjectsRequest, StatusRequest};
use tonic::{Code, Status};

pub(super) use overview::overview_page;
pub(super) use settings::settings_page;
pub(super) use variables::variables_page;

use super::PageResult;
use super::choices::Target;
use super::forms::FormRoutes;
use super::session::Session;
use super::tabs::Tabs;
use crate::auth::scope::Scope;
use crate::context::ApiContext;
use crate::operations::Operations;

/// Ends the notice about a changed variable, secret or setting.
const TAKES_EFFECT: &str = "The change takes effect with the next deployment.";

pub(super) fn actions() -> Router<ApiContext> {
    Router::new()
        .form::<assets::PurgeArchive>()
        .form::<assets::PurgeAllArchives>()
        .form::<command::RunCommand>()
        .form::<lifecycle::StopEnvironment>()
        .form::<lifecycle::StartEnvironment>()
        .form::<lifecycle::StartWithEmptyVolumes>()
        .form::<lifecycle::RemoveEnvironment>()
        .form::<lifecycle::StartMaintenance>()
        .form::<lifecycle::EndMaintenance>()
        .form::<scaling::Scale>()
        .form::<scaling::ResetScale>()
        .form::<secrets::SetSecret>()
        .form::<secrets::RemoveSecret>()
        .form::<secrets::ErasePreviousValues>()
        .form::<secrets::WithdrawSecret>()
        .form::<secrets::WithdrawRemoval>()
        .form::<settings::SaveSettings>()
        .form::<variables::SetVariable>()
        .form::<variables::RemoveVariable>()
        .form::<variables::ShowValues>()
}

/// Returns the environment's status and whether the environment exists. Every project has the built-in
/// environments, but they are not created until something is first set in them.
pub(super) async fn load_environment(
    session: &Session,
    tabs: &Tabs,
) -> Result<(EnvironmentStatus, bool), Status> {
    let (project, environment) = (tabs.project.clone(), tabs.environment.clone());
    let request = StatusRequest { project: project.clone(), environment: environment.clone() };
    let status = session.call(Operations::status, request).await;
    match status.map(|status| status.environments.into_iter().next()) {
        Ok(Some(env)) => return Ok((env, true)),
        Err(status) if status.code() != Code::NotFound => return Err(status),
        Ok(None) | Err(_) => {}
    }
    let project_names = session.call(Operations::list_projects, ListProjectsRequest {}).await?.names;
    if !project_names.contains(&project) {
        return Err(Status::not_found(format!("there is no project {project:?}")));
    }
    if !BUILT_IN_ENVIRONMENTS.contains(&environment.as_str()) {
        return Err(Status::not_found(format!(
            "there is no environment {environment:?} in project {project:?}"
        )));
    }
    Ok((EnvironmentStatus { project, environment, ..EnvironmentStatus::default() }, false))
}

/// Like [`load_environment`], for the question of a form. Nobody is asked about what they may not do.
async fn load_to_change(session: &Session, target: &Target) -> Result<(EnvironmentStatus, bool), Status> {
    let scope = Scope::Project(&target.project);
    session.context.authorize(&session.caller, Role::Deployer, scope, "changing an environment")?;
    load_environment(session, &target.tabs("")).await
}

/// Redirects from a project's URL to its production environment, or to its first environment if there is no
/// production.
pub(super) async fn redirect_to_default_environment(
    Path(project): Path<String>,
    session: Session,
) -> PageResult {
    let request = StatusRequest { project: project.clone(), environment: String::new() };
    let environments = session.call(Operations::status, request).await?.environments;
    let names = || environments.iter().map(|e| e.environment.as_str());
    let name = names().find(|name| *name == "production").or_else(|| names().next()).unwrap_or("production");
    Ok(Redirect::to(&format!("/projects/{project}/{name}")).into_response())
}

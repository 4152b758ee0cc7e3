//! The things that exist, as options of a form. Each list has only what the user may change.

use serde::Deserialize;
use temps_core::model::Role;
use temps_wire::proto::{ListDatabasesRequest, ListProjectsRequest, StatusRequest};

use super::forms::Text;
use super::session::Session;
use super::tabs::Tabs;
use crate::operations::Operations;
use crate::result::ApiResult;

/// An environment of a project, as the value of a field or the parameters of a path.
#[derive(Clone, Deserialize)]
pub(super) struct Target {
    pub(super) project: String,
    pub(super) environment: String,
}

impl Target {
    pub(super) fn new(project: &str, environment: &str) -> Self {
        Self { project: project.to_owned(), environment: environment.to_owned() }
    }

    pub(super) fn tabs(&self, selected: &'static str) -> Tabs {
        Tabs::new(&self.project, &self.environment, selected)
    }

    /// Returns the path of the environment's overview page.
    pub(super) fn path(&self) -> String {
        format!("/projects/{}/{}", self.project, self.environment)
    }
}

impl std::fmt::Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} / {}", self.project, self.environment)
    }
}

impl Text for Target {
    fn parse(text: &str) -> Result<Self, String> {
        let names = text.split_once('/').filter(|(project, name)| !project.is_empty() && !name.is_empty());
        names
            .map(|(project, name)| Self::new(project, name))
            .ok_or_else(|| "Choose an application.".to_owned())
    }

    fn format(&self) -> String {
        format!("{}/{}", self.project, self.environment)
    }
}

/// Options of a choice: the value and the label of each.
pub(super) type Options = Vec<(String, String)>;

/// Returns the projects to which the user may deploy.
pub(super) async fn projects(session: &Session) -> ApiResult<Options> {
    let names = session.call(Operations::list_projects, ListProjectsRequest {}).await?.names.into_iter();
    let may_deploy = |name: &String| session.caller.grant.project_role(name) >= Some(Role::Deployer);
    Ok(names.filter(may_deploy).map(|name| (name.clone(), name)).collect())
}

/// Returns those of [`projects`] that are not managed databases.
pub(super) async fn applications(session: &Session) -> ApiResult<Options> {
    let databases = session.call(Operations::list_databases, ListDatabasesRequest {}).await?.databases;
    let mut projects = projects(session).await?;
    projects.retain(|(name, _)| databases.iter().all(|database| database.name != *name));
    Ok(projects)
}

/// Returns the environments of the applications. A project that has none yet offers its production environment.
pub(super) async fn environments(session: &Session) -> ApiResult<Options> {
    let status = session.call(Operations::status, StatusRequest::default()).await?;
    let mut targets = Vec::new();
    for (project, _) in applications(session).await? {
        let own = status.environments.iter().filter(|env| env.project == project);
        let names: Vec<_> = own.map(|env| env.environment.as_str()).collect();
        let names = if names.is_empty() { vec!["production"] } else { names };
        targets.extend(names.into_iter().map(|name| Target::new(&project, name)));
    }
    Ok(targets.iter().map(|target| (target.format(), target.to_string())).collect())
}

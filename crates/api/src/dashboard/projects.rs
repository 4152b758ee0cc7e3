//! The form that creates a project or an environment before its first deployment.

use axum::Router;
use temps_wire::proto::CreateEnvironmentRequest;

use super::choices::Target;
use super::forms::{Action, Answer, Button, Done, Field, FormRoutes, Refusal, form};
use super::session::Session;
use crate::context::ApiContext;
use crate::operations::Operations;

pub(super) fn actions() -> Router<ApiContext> {
    Router::new().form::<CreateProject>()
}

form! {
    pub(super) struct CreateProject() {
        project: String = Field::text("Project").example("my-app").about(&["project name"]),
        environment: Option<String> = Field::text("Environment (optional)")
            .example("staging")
            .about(&["environment name"]),
    } => Button::new("Create")
}

impl Action for CreateProject {
    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let target = Target::new(&self.project, self.environment.as_deref().unwrap_or("production"));
        let subject = match self.environment {
            Some(_) => format!("environment {target}"),
            None => format!("project {}", self.project),
        };
        let environment = self.environment.unwrap_or_default();
        let request = CreateEnvironmentRequest { project: self.project, environment, declared: None };
        let response = session.call(Operations::create_environment, request).await?;
        let text = match response.no_change {
            true => format!("Nothing was changed: the {subject} already exists."),
            false => format!("The {subject} was created."),
        };
        Ok(Done::new(text).at(target.path()))
    }
}

//! Deploys a container image by reference from the dashboard, without the CLI.

use askama::Template;
use temps_core::model::Role;
use temps_project::file::ProjectFile;
use temps_wire::codec;
use temps_wire::proto::{DeployRequest, ResolveImageRequest, ResolveImageResponse};

use super::choices::{self, Options, Target};
use super::deployments::started;
use super::forms::{Action, Answer, Button, Done, Field, Question, Refusal, Text, form};
use super::layout::Layout;
use super::session::Session;
use super::{PageResult, render};
use crate::auth::scope::Scope;
use crate::handlers::deployments::images;
use crate::operations::Operations;

const NEW_APPLICATION: &str = "A new application";

#[derive(Template)]
#[template(path = "deploy.html")]
struct DeployPage {
    layout: Layout,
    environments: Options,
}

pub(super) async fn deploy_form(session: Session) -> PageResult {
    let environments = choices::environments(&session).await?;
    render(&DeployPage { layout: Layout::new(&session, "/").await, environments })
}

form! {
    pub(super) struct DeployImage(environments: &[(String, String)]) {
        target: Option<Target> = Field::choice(
            "Application",
            [(String::new(), NEW_APPLICATION.to_owned())].into_iter().chain(environments.to_vec()),
        )
        .only_if(!environments.is_empty()),
        project: Option<String> = Field::text("Project of a new application")
            .example("my-app")
            .about(&["no project", "project name"]),
        environment: Option<String> = Field::text("Environment of a new application")
            .example("production")
            .about(&["no environment", "environment name"]),
        image: String = Field::text("Image").example("registry.example.com/app:1.2").about(&["image"]),
        port: Option<u16> = Field::text("Port")
            .hint("By default, the application keeps its port, or gets the one that the image exposes.")
            .about(&[" port"]),
    } => Button::main("Deploy")
}

impl DeployImage {
    fn target(&self) -> Result<Target, Refusal> {
        let is_chosen = format!("Leave this empty, or choose “{NEW_APPLICATION}”.");
        match (&self.target, &self.project, &self.environment) {
            (Some(target), None, None) => Ok(target.clone()),
            (Some(_), Some(_), _) => Err(Refusal::of_field("project", is_chosen)),
            (Some(_), None, Some(_)) => Err(Refusal::of_field("environment", is_chosen)),
            (None, Some(project), name) => Ok(Target::new(project, name.as_deref().unwrap_or("production"))),
            (None, None, _) => Err(Refusal::of_field("project", "Enter a name, or choose an application.")),
        }
    }

    /// Pulls the image. The request keeps the environment's settings, or has the defaults if the environment is new.
    async fn request(&self, session: &Session) -> Result<(DeployRequest, ResolveImageResponse), Refusal> {
        let (context, Target { project, environment }) = (&session.context, self.target()?);
        // Nothing is pulled for a user who could not deploy it.
        context.authorize(&session.caller, Role::Deployer, Scope::Project(&project), "deploying")?;
        let request = ResolveImageRequest { reference: self.image.clone() };
        let image = session.call(Operations::resolve_image, request).await?;
        // As with `temps deploy --image` in a directory without temps.toml, only a new environment gets these settings.
        let mut defaults = ProjectFile::default();
        defaults.apply_overload_defaults();
        defaults.spec.origin = Some(Box::default());
        let request = DeployRequest {
            source: codec::encode(&images::image_source(self.image.clone(), image.clone())).into(),
            spec: codec::encode(&defaults.spec).into(),
            project,
            environment,
            port: self.port.map(u32::from),
            ..DeployRequest::default()
        };
        Ok((request, image))
    }
}

impl Action for DeployImage {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let target = self.target()?;
        let is_offered = |options: Options| options.iter().any(|(value, _)| *value == target.format());
        if self.target.is_none() && is_offered(choices::environments(session).await?) {
            let message =
                format!("{target} exists already. Choose it under “Application”, or enter another name.");
            return Err(Refusal::of_field("project", message));
        }
        let (request, image) = self.request(session).await?;
        let comparison = session.call(Operations::compare_deploy, request).await?;
        let mut question = Question::new(format!("Deploy {} to {target}", self.image))
            .detail(format!("The ID of the image starts with {:.19}.", image.id));
        if !image.warning.is_empty() {
            let node = image.node_name;
            question = question.detail(format!(
                "It could not be pulled, so the copy on {node} is used, which may be outdated."
            ));
        }
        Ok(Some(question.comparing(comparison)))
    }

    async fn run(self, session: &Session, answer: Answer) -> Result<Done, Refusal> {
        let request =
            DeployRequest { accept: answer.accept, seen: answer.seen, ..self.request(session).await?.0 };
        let accepted = session.call(Operations::deploy, request).await?;
        Ok(started(&accepted, &format!("run {} in {}", self.image, self.target()?)))
    }
}

//! Deploys a container image by reference from the dashboard, without the CLI.

use askama::Template;
use axum::extract::State;
use temps_core::model::Role;
use temps_project::file::ProjectFile;
use temps_wire::codec;
use temps_wire::proto::{DeployRequest, ResolveImageRequest};
use tonic::Status;

use super::layout::Layout;
use super::release::ReleaseForm;
use super::session::{PostedForm, Session};
use super::{PageResult, render};
use crate::auth::scope::Scope;
use crate::context::ApiContext;
use crate::handlers::deployments::images;
use crate::operations::Operations;

#[derive(Template)]
#[template(path = "deploy.html")]
struct DeployPage {
    layout: Layout,
}

pub(super) async fn deploy_form(session: Session) -> PageResult {
    render(&DeployPage { layout: Layout::new(&session, "/").await })
}

/// Deploys the image with the environment's current settings, or with the defaults if the environment is new.
pub(super) async fn deploy(State(context): State<ApiContext>, form: PostedForm) -> PageResult {
    let (caller, fields) = (form.session.caller, form.fields);
    let [project, environment, reference] =
        ["project", "environment", "image"].map(|name| fields.get(name).to_owned());
    let port = match fields.get("port") {
        "" => None,
        port => Some(
            port.parse().map_err(|_| Status::invalid_argument(format!("{port:?} is not a valid port")))?,
        ),
    };
    // Authorize before reading any of the project's state.
    context.authorize(&caller, Role::Deployer, Scope::Project(&project), "deploying")?;
    let request = ResolveImageRequest { reference: reference.clone() };
    let source =
        images::image_source(reference, Operations::resolve_image(&context, caller.clone(), request).await?);
    // As with `temps deploy --image` in a directory without temps.toml, only a new environment gets these settings.
    let mut defaults = ProjectFile::default();
    defaults.apply_overload_defaults();
    defaults.spec.origin = Some(Box::default());
    let request = DeployRequest {
        source: codec::encode(&source).into(),
        spec: codec::encode(&defaults.spec).into(),
        project,
        environment,
        port,
        supersede: fields.is_set("supersede"),
        ..DeployRequest::default()
    };
    ReleaseForm::Deploy(Box::new(request)).handle(&context, caller, "/deployments", &fields).await
}

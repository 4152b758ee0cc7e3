//! Deploys a container image by reference from the dashboard, without the CLI.

use askama::Template;
use axum::extract::State;
use temps_core::model::{ProcessSpec, Role, Spec};
use temps_wire::codec;
use temps_wire::proto::{DeployRequest, ResolveImageRequest};
use tonic::Status;

use super::deployments::redirect_to_deployment;
use super::layout::Layout;
use super::session::{PostedForm, Session};
use super::{PageResult, render};
use crate::auth::scope::Scope;
use crate::context::ApiContext;
use crate::handlers::deployments::images;
use crate::http::deploy::current_release;
use crate::operations::Operations;
use crate::result::ApiResult;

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
    let request = DeployRequest {
        source: codec::encode(&source).into(),
        spec: codec::encode(&build_spec(&context, &project, &environment, port)?).into(),
        project,
        environment,
        supersede: fields.is_set("supersede"),
        upload_ms: None,
        no_rollback: false,
    };
    let response = Operations::deploy(&context, caller, request).await?;
    redirect_to_deployment(&response)
}

fn build_spec(context: &ApiContext, project: &str, environment: &str, port: Option<u16>) -> ApiResult<Spec> {
    let mut spec = match current_release(context, project, environment) {
        Some(release) => release.file_spec(),
        None => {
            let web_process = ProcessSpec { http: true, instances: 1, ..ProcessSpec::default() };
            Spec { processes: [("web".to_owned(), web_process)].into(), ..Spec::default() }
        }
    };
    if let Some(port) = port {
        let web_process = spec.processes.values_mut().find(|process| process.http);
        web_process
            .ok_or_else(|| {
                Status::invalid_argument("cannot set a port: the environment has no HTTP process")
            })?
            .port = Some(port);
    }
    Ok(spec)
}

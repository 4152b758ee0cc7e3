//! HTTP endpoints that deploy an image or a stored bundle, or redeploy the current release.
//!
//! If the request has no settings, the current release's settings are reused. A CI job therefore only needs
//! to send the image name.

use axum::Router;
use axum::extract::{RawPathParams, Request, State};
use axum::response::Response;
use axum::routing::post;
use http::request::Parts;
use serde::{Deserialize, Serialize};
use temps_core::model::{Artifact, Release, Role, Source, Spec};
use temps_wire::codec;
use temps_wire::proto::temps_server::Temps;
use temps_wire::proto::{Accepted, DeployRequest, DeploymentPreview, ResolveImageRequest, StatusRequest};
use tonic::{Code, Status};

use super::openapi::{ApiDoc, ParamSource};
use super::problem::HttpError;
use super::{extract, json_response, read_request};
use crate::auth::authenticate::Credentials;
use crate::auth::scope::Scope;
use crate::context::ApiContext;
use crate::handlers::deployments::images;
use crate::operations::Operations;
use crate::result::ApiResult;

const DEPLOY_PATH: &str = "/projects/{project}/environments/{environment}/deployments";
const PREVIEW_PATH: &str = "/projects/{project}/environments/{environment}/preview";

/// The JSON body of a deploy or preview request.
#[derive(Debug, Default, Deserialize, Serialize, utoipa::ToSchema)]
#[serde(default, deny_unknown_fields)]
struct DeployBody {
    project: String,
    environment: String,
    /// An image name. It is resolved once, when the request arrives.
    image: Option<String>,
    /// A previously uploaded bundle.
    bundle: Option<Bundle>,
    /// The release settings. Defaults to those of the current release.
    #[schema(value_type = Option<Object>)]
    settings: Option<serde_json::Value>,
    /// Cancel the deployment in progress instead of waiting for it.
    supersede: bool,
    /// Keep the release once it is live, even if it fails.
    no_rollback: bool,
}

/// A reference to an uploaded bundle.
#[derive(Debug, Deserialize, Serialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
struct Bundle {
    /// SHA-256 of the file, in hex.
    digest: String,
    /// Size of the file in bytes.
    bytes: u64,
}

pub(super) fn routes() -> Router<ApiContext> {
    Router::new()
        .route(&format!("/api/v1{DEPLOY_PATH}"), post(deploy))
        .route(&format!("/api/v1{PREVIEW_PATH}"), post(preview_deployment))
}

pub(super) fn describe(api: &mut ApiDoc) {
    let tag = "deployments";
    let summary = "Deploy an image or a stored bundle, or redeploy the current release";
    api.operation::<DeployBody, Accepted>("post", DEPLOY_PATH, "deploy", ParamSource::body, tag, summary);
    let summary = "Preview a deployment without changing anything";
    api.operation::<DeployBody, DeploymentPreview>(
        "post",
        PREVIEW_PATH,
        "preview_deployment",
        ParamSource::body,
        tag,
        summary,
    );
}

async fn deploy(
    State(context): State<ApiContext>,
    path: RawPathParams,
    request: Request,
) -> Result<Response, HttpError> {
    let request = to_grpc_request(&context, &path, request).await?;
    Ok(json_response(Temps::deploy(&context, request).await?.get_ref()))
}

async fn preview_deployment(
    State(context): State<ApiContext>,
    path: RawPathParams,
    request: Request,
) -> Result<Response, HttpError> {
    let request = to_grpc_request(&context, &path, request).await?;
    Ok(json_response(Temps::preview_deployment(&context, request).await?.get_ref()))
}

async fn to_grpc_request(
    context: &ApiContext,
    path: &RawPathParams,
    request: Request,
) -> ApiResult<tonic::Request<DeployRequest>> {
    let (head, body) = read_request(request).await?;
    let message = deploy_request(context, &head, extract::from_body(path, &head, &body)?).await?;
    extract::grpc_request(&head, message)
}

/// Builds the gRPC deploy request. The current release provides the defaults.
async fn deploy_request(context: &ApiContext, head: &Parts, body: DeployBody) -> ApiResult<DeployRequest> {
    let credentials = Credentials::from_request(&extract::grpc_request(head, ())?)?;
    let caller = context.authenticate(credentials, Role::Deployer).await?;
    context.authorize(&caller, Role::Deployer, Scope::Project(&body.project), "deploying")?;
    let status_request =
        StatusRequest { project: body.project.clone(), environment: body.environment.clone() };
    let running_release = match Operations::status(context, caller, status_request).await {
        Ok(_) => current_release(context, &body.project, &body.environment),
        Err(status) if status.code() == Code::NotFound => None,
        Err(status) => return Err(status),
    };
    let source = match (body.image, body.bundle) {
        (Some(_), Some(_)) => {
            return Err(Status::invalid_argument("specify an image or a bundle, not both"));
        }
        (Some(reference), None) => {
            let resolve_request =
                extract::grpc_request(head, ResolveImageRequest { reference: reference.clone() })?;
            images::image_source(
                reference,
                Temps::resolve_image(context, resolve_request).await?.into_inner(),
            )
        }
        (None, Some(bundle)) => Source::Bundle { bundle: Artifact::bundle(bundle.digest, bundle.bytes) },
        (None, None) => {
            running_release.as_ref().map(|release| release.source.clone()).ok_or_else(no_release_error)?
        }
    };
    let spec = match body.settings {
        Some(settings) => serde_json::from_value::<Spec>(settings)
            .map_err(|e| Status::invalid_argument(format!("the settings cannot be parsed: {e}")))?,
        // Use the spec without the cluster's setting overrides, which are applied again on deploy.
        None => running_release.map(|release| release.file_spec()).ok_or_else(no_release_error)?,
    };
    Ok(DeployRequest {
        project: body.project,
        environment: body.environment,
        source: codec::encode(&source).into(),
        spec: codec::encode(&spec).into(),
        supersede: body.supersede,
        upload_ms: None,
        no_rollback: body.no_rollback,
    })
}

pub(crate) fn current_release(context: &ApiContext, project: &str, environment: &str) -> Option<Release> {
    let state = context.ledger.state();
    state.live_release(state.environment(project, environment)?).cloned()
}

fn no_release_error() -> Status {
    Status::invalid_argument(
        "the environment has no release to take defaults from; send `settings` and either `image` or `bundle`",
    )
}

//! HTTP endpoints that deploy an image, a stored bundle or another build, or redeploy the current release.
//!
//! What the request leaves out stays as it is. A CI job therefore only needs to send the image name.

use axum::Router;
use axum::extract::{RawPathParams, Request, State};
use axum::response::Response;
use axum::routing::post;
use http::request::Parts;
use serde::{Deserialize, Serialize};
use temps_core::model::{Artifact, Role, Source, Spec};
use temps_wire::codec;
use temps_wire::proto::temps_server::Temps;
use temps_wire::proto::{Accepted, Commit, DeployRequest, DeploymentPreview, ResolveImageRequest, Turn};
use tonic::Status;

use super::openapi::{ApiDoc, ParamSource};
use super::problem::HttpError;
use super::{extract, json_response, read_request};
use crate::auth::scope::Scope;
use crate::context::ApiContext;
use crate::handlers::deployments::images;
use crate::refusal::truncate_message;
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
    /// Takes the image, commit and temps.toml of another deployment of the project: the name of its environment, its
    /// number, its release or its commit.
    from: Option<String>,
    /// Set if several services are deployed together.
    turn: Option<Turn>,
    /// The release settings. Defaults to those of the current release.
    #[schema(value_type = Option<Object>)]
    settings: Option<serde_json::Value>,
    /// Cancel the deployment in progress instead of waiting for it.
    supersede: bool,
    /// Keep the release once it is live, even if it fails.
    no_rollback: bool,
    /// The commit that the image or bundle was made from. With its `time`, an older commit is refused.
    commit: Option<Commit>,
    /// The names of the harms to accept, such as `no-password`.
    accept: Vec<String>,
    /// `newest_deployment` of the comparison that was confirmed. The request is refused if that has changed.
    seen: Option<u64>,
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
    let summary = "Deploy an image, a stored bundle or the build of another environment, or redeploy the current release";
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
    let message =
        deploy_request(context, &head, extract::from_body(context, path, &head, &body).await?).await?;
    extract::grpc_request(&head, message)
}

/// Builds the gRPC request. What the body leaves out stays empty in it.
async fn deploy_request(context: &ApiContext, head: &Parts, body: DeployBody) -> ApiResult<DeployRequest> {
    // Authorize before an image is pulled.
    let caller = extract::authenticate(context, head, Role::Deployer).await?;
    context.authorize(&caller, Role::Deployer, Scope::Project(&body.project), "deploying")?;
    // An empty value is usually a variable that CI has not set.
    if body.from.as_deref() == Some("") {
        return Err(Status::invalid_argument(
            "`from` is empty; name an environment, a deployment or a commit",
        ));
    }
    let source = match (body.image, body.bundle) {
        (Some(_), Some(_)) => {
            return Err(Status::invalid_argument("specify an image or a bundle, not both"));
        }
        (Some(reference), None) => {
            let request = extract::grpc_request(head, ResolveImageRequest { reference: reference.clone() })?;
            Some(images::image_source(reference, Temps::resolve_image(context, request).await?.into_inner()))
        }
        (None, Some(bundle)) => {
            Some(Source::Bundle { bundle: Artifact::bundle(bundle.digest, bundle.bytes) })
        }
        (None, None) => None,
    };
    let mut spec = body.settings.map(extract::from_json::<Spec>).transpose().map_err(|e| {
        Status::invalid_argument(truncate_message(format!("the settings cannot be parsed: {}", e.message())))
    })?;
    if let Some(spec) = &mut spec {
        spec.origin.get_or_insert_default().has_file = true;
    }
    Ok(DeployRequest {
        project: body.project,
        environment: body.environment,
        source: source.as_ref().map(codec::encode).unwrap_or_default().into(),
        spec: spec.as_ref().map(codec::encode).unwrap_or_default().into(),
        commit: body.commit,
        supersede: body.supersede,
        no_rollback: body.no_rollback,
        accept: body.accept,
        seen: body.seen,
        from: body.from.unwrap_or_default(),
        turn: body.turn,
        ..DeployRequest::default()
    })
}

//! HTTP endpoint that uploads a bundle as the request body.

use std::io;

use axum::Router;
use axum::extract::{Path, Request, State};
use axum::response::Response;
use axum::routing::put;
use futures_util::{StreamExt, TryStreamExt};
use http::header::CONTENT_LENGTH;
use temps_core::model::Role;
use temps_wire::proto::PutBundleResponse;
use tonic::Status;

use super::openapi::ApiDoc;
use super::problem::HttpError;
use super::{extract, json_response};
use crate::auth::scope::Scope;
use crate::context::ApiContext;
use crate::handlers::deployments::bundles;
use crate::{limits, transfer};

const BUNDLE_PATH: &str = "/bundles/{digest}";

pub(super) fn routes() -> Router<ApiContext> {
    Router::new().route(&format!("/api/v1{BUNDLE_PATH}"), put(upload))
}

pub(super) fn describe(api: &mut ApiDoc) {
    let summary = "Upload a bundle (a zstd-compressed tar of a directory) identified by its SHA-256 digest; requires Content-Length";
    api.add_upload::<PutBundleResponse>(BUNDLE_PATH, "put_bundle", "deployments", summary);
}

async fn upload(
    State(context): State<ApiContext>,
    Path(digest): Path<String>,
    request: Request,
) -> Result<Response, HttpError> {
    let (head, body) = request.into_parts();
    let caller = extract::authenticate(&context, &head, Role::Deployer).await?;
    context.authorize(&caller, Role::Deployer, Scope::Anywhere, "deploying")?;
    let length = head.headers.get(CONTENT_LENGTH).and_then(|n| n.to_str().ok()?.parse().ok());
    let bytes =
        length.ok_or_else(|| Status::invalid_argument("a bundle upload needs a Content-Length header"))?;
    limits::check_bundle(&digest, bytes)?;
    let content = body.into_data_stream().map_err(io::Error::other).boxed();
    let verified_upload = transfer::verify_incoming_artifact(&digest, bytes, content);
    Ok(json_response(&bundles::store(&context, &caller, verified_upload).await?))
}

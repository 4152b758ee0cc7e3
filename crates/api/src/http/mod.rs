//! The HTTP API: exposes every gRPC operation as JSON under `/api/v1`, described by `/api/openapi.json`.
//!
//! This module only translates. It converts each request to its gRPC message, passes the message through the
//! gRPC authentication and handler, and serializes the result as JSON.

pub(crate) mod backup;
mod bundle;
pub(crate) mod deploy;
mod document;
pub(crate) mod edge_socket;
pub(crate) mod extract;
pub(crate) mod git;
pub(crate) mod hooks;
mod openapi;
pub(crate) mod problem;
mod references;
mod stream;
mod table;

use axum::Router;
use axum::body::to_bytes;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use http::request::Parts;
use http::{HeaderValue, StatusCode};
use serde::Serialize;
use temps_wire::client::STALE_AGE_HEADER;
use tonic::Status;

use self::problem::{HttpError, problem_response};
use crate::context::ApiContext;
use crate::result::ApiResult;

/// Maximum request body size. A log entry may contain 1 MiB of environment variables, and JSON escaping adds
/// to that size.
const MAX_BODY_BYTES: usize = 4 << 20;

/// Returns the routes under `/api`, plus the git and webhook endpoints.
pub(crate) fn routes() -> Router<ApiContext> {
    let document = Bytes::from(document::document_json());
    let serve_document = move || async move { ([(CONTENT_TYPE, "application/json")], document) };
    let api = table::routes()
        .merge(deploy::routes())
        .merge(bundle::routes())
        .merge(backup::routes())
        .merge(stream::routes())
        .merge(git::routes())
        .merge(hooks::routes());
    api.route("/api/openapi.json", get(serve_document))
        .route("/api/{*rest}", axum::routing::any(not_found))
        .method_not_allowed_fallback(method_not_allowed)
}

async fn not_found(request: Request) -> HttpError {
    let path = request.uri().path();
    HttpError(Status::not_found(format!(
        "there is no endpoint {path}; see /api/openapi.json for the available endpoints"
    )))
}

async fn method_not_allowed(request: Request) -> Response {
    let (method, path) = (request.method(), request.uri().path());
    let detail = format!("{path} does not support {method}; see /api/openapi.json for the allowed methods");
    problem_response(StatusCode::METHOD_NOT_ALLOWED, "Not taken", &detail)
}

/// Splits a request into its head and its buffered body.
async fn read_request(request: Request) -> ApiResult<(Parts, Bytes)> {
    let (head, body) = request.into_parts();
    let body = to_bytes(body, MAX_BODY_BYTES).await.map_err(|_| {
        Status::invalid_argument(format!(
            "the request body is incomplete or exceeds the limit of {MAX_BODY_BYTES} bytes"
        ))
    })?;
    Ok((head, body))
}

/// Converts a gRPC response to JSON. Forwards the staleness header, which is set if the node has no quorum.
fn to_json_response<T: Serialize>(grpc_response: &tonic::Response<T>) -> Response {
    let mut response = json_response(grpc_response.get_ref());
    if let Some(staleness) = grpc_response.metadata().get(STALE_AGE_HEADER)
        && let Ok(staleness) = HeaderValue::from_bytes(staleness.as_bytes())
    {
        response.headers_mut().insert(STALE_AGE_HEADER, staleness);
    }
    response
}

/// Builds a non-cacheable JSON response.
fn json_response(value: &impl Serialize) -> Response {
    match serde_json::to_string(value) {
        Ok(text) => ([(CONTENT_TYPE, "application/json"), (CACHE_CONTROL, "no-store")], text).into_response(),
        Err(e) => HttpError(Status::internal(e.to_string())).into_response(),
    }
}

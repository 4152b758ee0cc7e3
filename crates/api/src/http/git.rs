//! `git push` over HTTPS, for machines without the CLI. Uses git's "smart" protocol with a token as the
//! password.

use axum::Router;
use axum::body::Body;
use axum::extract::{Path, Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use http::header::{ACCEPT, AUTHORIZATION, CACHE_CONTROL, CONTENT_TYPE, WWW_AUTHENTICATE};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, StatusCode};
use temps_core::model::Role;
use temps_wire::proto::CommandOutput;
use tonic::{Code, Status};

use super::extract;
use super::problem::{HttpError, http_status};
use crate::backends::PushStage;
use crate::context::ApiContext;
use crate::handlers::projects::pushes;
use crate::result::{ApiResult, ApiStream};

/// The git service that receives pushes.
const RECEIVE_PACK: &str = "git-receive-pack";
/// Start of the ref advertisement: a pkt-line that names the service, followed by a flush packet.
const SERVICE_HEADER: &[u8] = b"001f# service=git-receive-pack\n0000";

pub(super) fn routes() -> Router<ApiContext> {
    Router::new().route("/git/{*place}", get(advertise_refs).post(receive_pack))
}

async fn advertise_refs(
    State(context): State<ApiContext>,
    Path(path): Path<String>,
    request: Request,
) -> Response {
    let (head, _) = request.into_parts();
    let query = head.uri.query().unwrap_or_default();
    let Some(path) = path.strip_suffix("/info/refs").filter(|_| query == format!("service={RECEIVE_PACK}"))
    else {
        let message = "Temps accepts pushes only; clone from the upstream repository instead";
        return (StatusCode::FORBIDDEN, format!("{message}\n")).into_response();
    };
    let wants_json = accepts_json(&head);
    // Read the whole advertisement first, so that an error can still become the response.
    let advertisement = async {
        let lines =
            receive_push(&context, head, path, PushStage::Advertisement, stream::empty().boxed()).await?;
        lines.try_collect::<Vec<Bytes>>().await
    };
    match advertisement.await {
        Ok(lines) => git_response("advertisement", Body::from([SERVICE_HEADER, &lines.concat()].concat())),
        Err(status) => error_response(status, wants_json),
    }
}

async fn receive_pack(
    State(context): State<ApiContext>,
    Path(path): Path<String>,
    request: Request,
) -> Response {
    let (head, body) = request.into_parts();
    let Some(path) = path.strip_suffix(&format!("/{RECEIVE_PACK}")) else {
        return StatusCode::NOT_FOUND.into_response();
    };
    // If the connection breaks, end the input stream.
    let chunks = body.into_data_stream().take_while(|chunk| std::future::ready(chunk.is_ok()));
    let input = chunks.filter_map(|chunk| std::future::ready(chunk.ok())).boxed();
    let wants_json = accepts_json(&head);
    match receive_push(&context, head, path, PushStage::Request, input).await {
        Ok(lines) => git_response("result", Body::from_stream(lines.map_err(std::io::Error::other))),
        Err(status) => error_response(status, wants_json),
    }
}

/// Authenticates the caller, runs the push and returns git's standard output.
async fn receive_push(
    context: &ApiContext,
    mut head: Parts,
    path: &str,
    part: PushStage,
    input: BoxStream<'static, Bytes>,
) -> ApiResult<ApiStream<Bytes>> {
    let token = password_as_bearer(&head.headers)?;
    head.headers.insert(AUTHORIZATION, token);
    let caller = extract::authenticate(context, &head, Role::Deployer).await?;
    let (project, directory) = path.split_once('/').unwrap_or((path, ""));
    let project = project.strip_suffix(".git").unwrap_or(project);
    let lines = pushes::receive(context, &caller, (project, directory), part, input).await?;
    let to_git_output = |output: CommandOutput| {
        let is_protocol_data = output.exit_code.is_none() && output.stream == "out";
        std::future::ready(Ok(is_protocol_data.then_some(output.text)))
    };
    Ok(lines.try_filter_map(to_git_output).boxed())
}

pub(crate) fn password_as_bearer(headers: &HeaderMap) -> ApiResult<HeaderValue> {
    let token = headers.get(AUTHORIZATION).and_then(basic_to_bearer);
    token.ok_or_else(|| Status::unauthenticated("use an API token as the password, with any user name"))
}

/// Converts an `Authorization` header from `Basic NAME:TOKEN` to `Bearer TOKEN`.
fn basic_to_bearer(value: &HeaderValue) -> Option<HeaderValue> {
    let encoded_credentials = value.to_str().ok()?.strip_prefix("Basic ")?;
    let credentials = String::from_utf8(BASE64_STANDARD.decode(encoded_credentials).ok()?).ok()?;
    HeaderValue::from_str(&format!("Bearer {}", credentials.split_once(':')?.1)).ok()
}

pub(crate) fn accepts_json(head: &Parts) -> bool {
    head.headers.get(ACCEPT).and_then(|value| value.to_str().ok()).is_some_and(|value| value.contains("json"))
}

fn git_response(kind: &str, content: Body) -> Response {
    let content_type = format!("application/x-{RECEIVE_PACK}-{kind}");
    ([(CONTENT_TYPE, content_type.as_str()), (CACHE_CONTROL, "no-cache")], content).into_response()
}

/// Builds a refusal. Git shows the reason only if it is plain text.
pub(crate) fn error_response(status: Status, wants_json: bool) -> Response {
    let code = status.code();
    let mut response = if wants_json {
        HttpError(status).into_response()
    } else {
        (http_status(code).0, format!("{}\n", status.message())).into_response()
    };
    if code == Code::Unauthenticated {
        // This header makes git prompt for a user name and password.
        response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"temps\""));
    }
    response
}

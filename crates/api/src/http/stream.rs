//! Streaming endpoints, served as server-sent events.
//!
//! Timeline events carry an ID, so a client whose node fails can resume on another node with `Last-Event-ID`
//! without missing events. A stream that fails sends a `problem` event with the reason and then closes.

use std::convert::Infallible;
use std::time::Duration;

use axum::Router;
use axum::extract::{RawPathParams, Request, State};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use futures_util::StreamExt;
use serde::Serialize;
use temps_core::model::Role;
use temps_wire::proto::temps_server::Temps;
use temps_wire::proto::{
    self, BuildLogRequest, CommandOutput, EventId, LogLine, LogsRequest, StartCommand, WatchDeploymentRequest,
};
use tonic::Status;

use super::openapi::ApiDoc;
use super::problem::HttpError;
use super::{extract, read_request};
use crate::context::ApiContext;
use crate::handlers::deployments::commands;
use crate::result::{ApiResult, ApiStream};

/// Interval between keep-alive messages on an idle stream.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);

const EVENTS_PATH: &str = "/deployments/{number}/events";
const BUILD_LOG_PATH: &str = "/deployments/{deployment}/build-log";
const COMMANDS_PATH: &str = "/projects/{project}/environments/{environment}/commands";
const LOGS_PATH: &str = "/projects/{project}/environments/{environment}/logs";

pub(super) fn routes() -> Router<ApiContext> {
    let full_path = |path| format!("/api/v1{path}");
    Router::new()
        .route(&full_path(EVENTS_PATH), get(stream_events))
        .route(&full_path(BUILD_LOG_PATH), get(stream_build_log))
        .route(&full_path(LOGS_PATH), get(stream_logs))
        .route(&full_path(COMMANDS_PATH), post(run_command))
}

pub(super) fn describe(api: &mut ApiDoc) {
    api.add_get_stream::<WatchDeploymentRequest, proto::Event>(
        EVENTS_PATH,
        "watch_deployment",
        "deployments",
        "Stream a deployment's timeline until the deployment finishes; resume with Last-Event-ID",
    );
    api.add_get_stream::<BuildLogRequest, LogLine>(
        BUILD_LOG_PATH,
        "build_log",
        "deployments",
        "Stream a deployment's build log",
    );
    api.add_get_stream::<LogsRequest, LogLine>(LOGS_PATH, "logs", "projects", "Stream an application's logs");
    api.add_post_stream::<StartCommand, CommandOutput>(
        COMMANDS_PATH,
        "run_command",
        "projects",
        "Run a command in an environment, without standard input; the command is stopped when the client disconnects",
    );
}

async fn stream_events(
    State(context): State<ApiContext>,
    path: RawPathParams,
    request: Request,
) -> Result<Response, HttpError> {
    let (head, _) = read_request(request).await?;
    let last_event_id = head.headers.get("last-event-id").map(|id| id.to_str().unwrap_or_default());
    let mut message: WatchDeploymentRequest = extract::from_query(&context, &path, &head).await?;
    message.after = last_event_id.map(parse_event_id).transpose()?;
    let lines = Temps::watch_deployment(&context, extract::grpc_request(&head, message)?).await?.into_inner();
    Ok(sse_response(lines, |event: &proto::Event| {
        let id = event.id.unwrap_or_default();
        Some(format!("{}.{}", id.index, id.place))
    }))
}

async fn stream_build_log(
    State(context): State<ApiContext>,
    path: RawPathParams,
    request: Request,
) -> Result<Response, HttpError> {
    let (head, _) = read_request(request).await?;
    let message: BuildLogRequest = extract::from_query(&context, &path, &head).await?;
    let lines = Temps::build_log(&context, extract::grpc_request(&head, message)?).await?.into_inner();
    Ok(sse_response(lines, |_: &LogLine| None))
}

async fn stream_logs(
    State(context): State<ApiContext>,
    path: RawPathParams,
    request: Request,
) -> Result<Response, HttpError> {
    let (head, _) = read_request(request).await?;
    let message: LogsRequest = extract::from_query(&context, &path, &head).await?;
    let lines = Temps::logs(&context, extract::grpc_request(&head, message)?).await?.into_inner();
    Ok(sse_response(lines, |_: &LogLine| None))
}

async fn run_command(
    State(context): State<ApiContext>,
    path: RawPathParams,
    request: Request,
) -> Result<Response, HttpError> {
    let (head, body) = read_request(request).await?;
    let start: StartCommand = extract::from_body(&context, &path, &head, &body).await?;
    let caller = extract::authenticate(&context, &head, Role::Deployer).await?;
    let lines = commands::run(&context, &caller, start, futures_util::stream::empty().boxed()).await?;
    Ok(sse_response(lines, |_: &CommandOutput| None))
}

/// Parses a `Last-Event-ID` value of the form `INDEX.POSITION`.
fn parse_event_id(text: &str) -> ApiResult<EventId> {
    let event_id = text.split_once('.').and_then(|(index, position)| {
        Some(EventId { index: index.parse().ok()?, place: position.parse().ok()? })
    });
    event_id.ok_or_else(|| {
        Status::invalid_argument(format!(
            "Last-Event-ID {text:?} is not a valid event ID; expected a value such as 120.0"
        ))
    })
}

fn sse_response<T: Serialize + 'static>(
    lines: ApiStream<T>,
    event_id_of: fn(&T) -> Option<String>,
) -> Response {
    let events = lines.map(move |line| {
        Ok::<_, Infallible>(match line {
            Ok(line) => {
                let event = Event::default().data(serde_json::to_string(&line).unwrap_or_default());
                match event_id_of(&line) {
                    Some(id) => event.id(id),
                    None => event,
                }
            }
            Err(status) => {
                Event::default().event("problem").data(status.message().replace(['\r', '\n'], " "))
            }
        })
    });
    let events = Sse::new(events).keep_alive(KeepAlive::new().interval(KEEP_ALIVE_INTERVAL));
    // Tell reverse proxies not to buffer the stream.
    ([("x-accel-buffering", "no")], events).into_response()
}

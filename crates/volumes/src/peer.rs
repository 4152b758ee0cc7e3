//! Carries restic's requests to the node that has the repository.

use std::path::PathBuf;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use http::{Request, StatusCode, header};
use temps_bucket::root_cause;
use temps_core::model::{BackupPlace, ClusterState, EnvironmentId, Index, NodeId};
use temps_core::volumes;
use temps_wire::serve::require_member;
use tonic::transport::Channel;
use tower::ServiceExt;

use crate::{VolumeNode, location, repository};

/// Followed by the environment's number, the task's ID and the path in the repository.
pub(crate) const PEER_PREFIX: &str = "/peer/restic/";

pub(crate) async fn forward(channel: Channel, path: &str, request: Request<Body>) -> Response {
    let (head, body) = request.into_parts();
    let mut request = Request::builder().method(head.method).uri(path);
    for name in [header::RANGE, header::CONTENT_LENGTH, repository::CHECKSUM] {
        if let Some(value) = head.headers.get(&name) {
            request = request.header(name, value);
        }
    }
    let Ok(request) = request.body(tonic::body::Body::new(body)) else {
        return StatusCode::BAD_REQUEST.into_response();
    };
    match channel.oneshot(request).await {
        Ok(response) => response.map(Body::new),
        Err(error) => (StatusCode::BAD_GATEWAY, root_cause(&error)).into_response(),
    }
}

/// Returns the routes by which other nodes reach the repositories on this node.
pub fn peer_routes(node: Arc<VolumeNode>) -> Router {
    Router::new().route(&format!("{PEER_PREFIX}{{*path}}"), any(serve_peer)).with_state(node)
}

async fn serve_peer(State(node): State<Arc<VolumeNode>>, request: Request<Body>) -> Response {
    let (head, body) = request.into_parts();
    let caller = tonic::Request::from_http(Request::from_parts(head.clone(), ()));
    let Ok(caller) = require_member(&caller, &node.ledger.state()) else {
        return StatusCode::FORBIDDEN.into_response();
    };
    let mut parts = head.uri.path().strip_prefix(PEER_PREFIX).unwrap_or_default().splitn(3, '/');
    let mut number = || parts.next()?.parse::<u64>().ok();
    let (Some(environment), Some(task)) = (number().map(EnvironmentId), number()) else {
        return StatusCode::BAD_REQUEST.into_response();
    };
    let path = parts.next().unwrap_or_default().to_owned();
    let find_dir = || repository_for(&node, &node.ledger.state(), caller, (environment, task));
    // Catch up with the log before refusing, because the calling node may be ahead of this one.
    if find_dir().is_none() {
        let _ = node.ledger.barrier().await;
    }
    match find_dir() {
        Some(dir) => repository::respond(&dir, &path, Request::from_parts(head, body)).await,
        None => (StatusCode::SERVICE_UNAVAILABLE, "it does not know of the task").into_response(),
    }
}

/// Returns the directory of a volume task's repository on this node. Returns `None` unless `caller` is the
/// node that is running the task.
fn repository_for(
    node: &VolumeNode,
    state: &ClusterState,
    caller: NodeId,
    (id, task): (EnvironmentId, Index),
) -> Option<PathBuf> {
    let set = state.volumes.get(&id)?;
    let task =
        set.task.as_ref().filter(|t| t.id == task && t.place == BackupPlace::Node(node.ledger.node()))?;
    (volumes::worker(state, set, task) == Some(caller)).then(|| location::node_dir(&node.data_dir, set, task))
}

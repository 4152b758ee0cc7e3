//! Connects restic's container to its repository: a Unix socket that leads to one directory, on this node or another.
//!
//! The container needs no network and no credentials of the cluster.

use std::convert::Infallible;
use std::error::Error;
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use http::{Request, StatusCode, header};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use temps_core::model::{BackupPlace, ClusterState, EnvironmentId, Index, NodeId};
use temps_core::volumes;
use temps_wire::serve::require_member;
use tokio::net::UnixListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::task::AbortOnDropHandle;
use tonic::transport::Channel;
use tower::ServiceExt;

use crate::{VolumeNode, location, repository};

pub(crate) const SOCKET_NAME: &str = "s";
/// Followed by the environment's number, the task's ID and the path in the repository.
const PEER_PREFIX: &str = "/peer/restic/";
/// A task fails if its repository has responded only with errors for this long. restic would try for 15 minutes.
const MAX_OUTAGE: Duration = Duration::from_secs(20);
const MAX_ERROR_BYTES: usize = 4_096;

pub(crate) enum Upstream {
    Directory(PathBuf),
    Peer { channel: Channel, environment: EnvironmentId, task: Index },
}

/// Serves the socket until it is dropped.
pub(crate) struct Relay {
    failure: watch::Receiver<Option<String>>,
    _task: AbortOnDropHandle<()>,
}

struct Shared {
    upstream: Upstream,
    /// Names the repository in messages.
    place: String,
    failing_since: Mutex<Option<Instant>>,
    failure: watch::Sender<Option<String>>,
}

impl Relay {
    pub(crate) fn start(dir: &Path, upstream: Upstream, place: String) -> io::Result<Self> {
        let _ = std::fs::remove_file(dir.join(SOCKET_NAME));
        // The path of a socket is limited to 107 bytes, and that of the data directory is not.
        let dir = std::fs::File::open(dir)?;
        let listener = UnixListener::bind(format!("/proc/self/fd/{}/{SOCKET_NAME}", dir.as_raw_fd()))?;
        let (sender, failure) = watch::channel(None);
        let shared = Arc::new(Shared { upstream, place, failing_since: Mutex::default(), failure: sender });
        Ok(Self { failure, _task: AbortOnDropHandle::new(tokio::spawn(serve(listener, shared))) })
    }

    /// Completes with the reason when the repository is full or unavailable.
    pub(crate) async fn failure(&self) -> String {
        let mut failure = self.failure.clone();
        let reason = failure.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone());
        reason.unwrap_or_else(|| "the socket for restic has failed".to_owned())
    }
}

async fn serve(listener: UnixListener, shared: Arc<Shared>) {
    let mut connections = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        while connections.try_join_next().is_some() {}
        let shared = Arc::clone(&shared);
        let service = service_fn(move |request: Request<_>| {
            let shared = Arc::clone(&shared);
            async move { Ok::<_, Infallible>(shared.respond(request.map(Body::new)).await) }
        });
        connections.spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
    }
}

impl Shared {
    async fn respond(&self, request: Request<Body>) -> Response {
        let path = request.uri().path().trim_start_matches('/').to_owned();
        let response = match &self.upstream {
            Upstream::Directory(dir) => repository::respond(dir, &path, request).await,
            Upstream::Peer { channel, environment, task } => {
                forward(channel.clone(), &format!("{PEER_PREFIX}{}/{task}/{path}", environment.0), request)
                    .await
            }
        };
        let status = response.status();
        let failing_since = {
            let mut since = self.failing_since.lock().unwrap_or_else(PoisonError::into_inner);
            *since = status.is_server_error().then(|| since.unwrap_or_else(Instant::now));
            *since
        };
        let Some(failing_since) = failing_since else { return response };
        let body = to_bytes(response.into_body(), MAX_ERROR_BYTES).await.unwrap_or_default();
        let (details, place) = (String::from_utf8_lossy(&body), &self.place);
        if status == StatusCode::INSUFFICIENT_STORAGE {
            self.failure.send_replace(Some(format!("the disk of {place} is full: {details}")));
        } else if failing_since.elapsed() > MAX_OUTAGE {
            self.failure.send_replace(Some(format!("{place} is not available: {details}")));
        }
        status.into_response()
    }
}

async fn forward(channel: Channel, path: &str, request: Request<Body>) -> Response {
    let (head, body) = request.into_parts();
    let mut request = Request::builder().method(head.method).uri(path);
    for name in [header::RANGE, header::CONTENT_LENGTH] {
        if let Some(value) = head.headers.get(&name) {
            request = request.header(name, value);
        }
    }
    let Ok(request) = request.body(tonic::body::Body::new(body)) else {
        return StatusCode::BAD_REQUEST.into_response();
    };
    match channel.oneshot(request).await {
        Ok(response) => response.map(Body::new),
        Err(error) => {
            let cause = std::iter::successors(Some(&error as &dyn Error), |error| (*error).source()).last();
            (StatusCode::BAD_GATEWAY, cause.map(ToString::to_string).unwrap_or_default()).into_response()
        }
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
    // The caller may be ahead of this node.
    if find_dir().is_none() {
        let _ = node.ledger.barrier().await;
    }
    match find_dir() {
        Some(dir) => repository::respond(&dir, &path, Request::from_parts(head, body)).await,
        None => (StatusCode::SERVICE_UNAVAILABLE, "it does not know of the task").into_response(),
    }
}

/// Only the node that works on a task may use its repository.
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

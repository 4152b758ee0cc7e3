//! Connects restic's container to its repository: a Unix socket that leads to that repository and to nothing else.
//!
//! The container needs no network, and no credentials of the cluster or of a bucket.

use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use axum::body::{Body, to_bytes};
use axum::response::{IntoResponse, Response};
use http::{Request, StatusCode};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use temps_control::failure_reason;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::task::AbortOnDropHandle;

use crate::keys::TemporaryKey;
use crate::location::Location;

pub(crate) const SOCKET_NAME: &str = "s";
/// A task fails if its repository has responded only with errors for this long. restic would try for 15 minutes.
const MAX_OUTAGE: Duration = Duration::from_secs(20);
const MAX_BUCKET_OUTAGE: Duration = Duration::from_secs(10 * 60);
const MAX_ERROR_BYTES: usize = 4_096;

/// Serves the socket until it is dropped.
pub(crate) struct Relay {
    failure: watch::Receiver<Option<String>>,
    last_error: watch::Receiver<Option<String>>,
    _task: AbortOnDropHandle<()>,
}

struct Shared {
    location: Location,
    key: TemporaryKey,
    /// Names the repository in messages.
    place: String,
    failing_since: Mutex<Option<Instant>>,
    failure: watch::Sender<Option<String>>,
    last_error: watch::Sender<Option<String>>,
}

impl Relay {
    pub(crate) fn start(
        dir: &Path,
        location: Location,
        key: TemporaryKey,
        place: String,
    ) -> io::Result<Self> {
        let _ = std::fs::remove_file(dir.join(SOCKET_NAME));
        // The path of a socket is limited to 107 bytes, and that of the data directory is not.
        let dir = std::fs::File::open(dir)?;
        let listener = UnixListener::bind(format!("/proc/self/fd/{}/{SOCKET_NAME}", dir.as_raw_fd()))?;
        let (failing_since, failure, last_error) = Default::default();
        let shared = Arc::new(Shared { location, key, place, failing_since, failure, last_error });
        Ok(Self {
            failure: shared.failure.subscribe(),
            last_error: shared.last_error.subscribe(),
            _task: AbortOnDropHandle::new(tokio::spawn(serve(listener, shared))),
        })
    }

    /// Returns why the repository last failed a request. restic prints only the status.
    pub(crate) fn last_error(&self) -> Option<String> {
        self.last_error.borrow().clone()
    }

    /// Completes with the reason when the repository is full or unavailable, or denies access.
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
        connections.spawn(serve_connection(stream, move |request| {
            let shared = Arc::clone(&shared);
            async move { shared.respond(request).await }
        }));
    }
}

async fn serve_connection<F>(stream: UnixStream, respond: impl Fn(Request<Body>) -> F + Clone)
where
    F: Future<Output = Response>,
{
    let service = service_fn(move |request: Request<Incoming>| {
        let (respond, mut request) = (respond.clone(), request.map(Body::new));
        async move {
            // No repository reads the empty body of the request that creates it. A response before the end of that body
            // would close the connection while restic writes, and restic does not repeat this request.
            if request.uri().path() == "/" {
                to_bytes(std::mem::take(request.body_mut()), 0).await?;
            }
            Ok::<_, axum::Error>(respond(request).await)
        }
    });
    // restic reports a broken connection.
    let _ = http1::Builder::new().serve_connection(TokioIo::new(stream), service).await;
}

impl Shared {
    async fn respond(&self, request: Request<Body>) -> Response {
        let path = request.uri().path().trim_start_matches('/').to_owned();
        let response = match path.strip_prefix("keys/") {
            Some(name) => self.key.respond(name, request).await.into_response(),
            None => self.location.respond(&path, request).await,
        };
        let status = response.status();
        let has_failed = status.is_server_error() || status == StatusCode::FORBIDDEN;
        let failing_since = {
            let mut since = self.failing_since.lock().unwrap_or_else(PoisonError::into_inner);
            *since = has_failed.then(|| since.unwrap_or_else(Instant::now));
            *since
        };
        let Some(failing_since) = failing_since else { return response };
        let body = to_bytes(response.into_body(), MAX_ERROR_BYTES).await.unwrap_or_default();
        let details = failure_reason(&String::from_utf8_lossy(&body));
        let place = &self.place;
        let max_outage =
            if matches!(self.location, Location::Bucket(_)) { MAX_BUCKET_OUTAGE } else { MAX_OUTAGE };
        if status == StatusCode::INSUFFICIENT_STORAGE && matches!(self.location, Location::Bucket(_)) {
            self.failure.send_replace(Some(format!("there is no space for an upload to {place}: {details}")));
        } else if status == StatusCode::INSUFFICIENT_STORAGE {
            self.failure.send_replace(Some(format!("the disk of {place} is full: {details}")));
        } else if status == StatusCode::FORBIDDEN {
            self.failure
                .send_replace(Some(format!("access to the repository in {place} is denied: {details}")));
        } else if failing_since.elapsed() > max_outage {
            self.failure.send_replace(Some(format!("{place} is not available: {details}")));
        }
        self.last_error.send_replace(Some(details));
        status.into_response()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::UnixStream;

    use super::serve_connection;
    use crate::repository;

    #[tokio::test]
    async fn repository_is_created_only_after_the_end_of_the_request() {
        let dir = tempfile::tempdir().unwrap();
        let (mut client, server) = UnixStream::pair().unwrap();
        let create = async move {
            let (reader, mut writer) = client.split();
            let mut lines = BufReader::new(reader).lines();
            // With `Expect`, the server says when it waits for the body.
            let head =
                "POST /?create=true HTTP/1.1\r\nTransfer-Encoding: chunked\r\nExpect: 100-continue\r\n\r\n";
            writer.write_all(head.as_bytes()).await.unwrap();
            assert_eq!(lines.next_line().await.unwrap().unwrap(), "HTTP/1.1 100 Continue");
            writer.write_all(b"0\r\n\r\n").await.unwrap();
            assert_eq!(lines.next_line().await.unwrap().unwrap(), "");
            assert_eq!(lines.next_line().await.unwrap().unwrap(), "HTTP/1.1 200 OK");
        };
        tokio::join!(
            create,
            serve_connection(server, |request| repository::respond(dir.path(), "", request))
        );
        assert!(dir.path().join("snapshots").is_dir());
    }
}

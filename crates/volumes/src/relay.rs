//! Connects restic's container to its repository through a Unix socket, which gives access to nothing else.
//!
//! So the container needs no network, and no credentials for the cluster or a bucket.

use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::{Body, to_bytes};
use axum::response::{IntoResponse, Response};
use futures_util::TryStreamExt;
use http::{Method, Request, StatusCode};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use temps_control::failure_reason;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::task::AbortOnDropHandle;

use crate::keys::TemporaryKey;
use crate::location::Location;
use crate::verification;

pub(crate) const SOCKET_NAME: &str = "s";
/// A task fails if its repository has responded only with errors for this long. restic would try for 15 minutes.
const MAX_OUTAGE: Duration = Duration::from_secs(20);
const MAX_BUCKET_OUTAGE: Duration = Duration::from_secs(10 * 60);
const MAX_ERROR_BYTES: usize = 4_096;

/// Serves the socket until it is dropped.
pub(crate) struct Relay {
    shared: Arc<Shared>,
    _task: AbortOnDropHandle<()>,
}

/// How the relay treats restic's writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Mode {
    #[default]
    Forward,
    /// Confirms an upload only after reading it back, so that restic never relies on a corrupted file.
    ReadBack,
    /// Confirms an upload at once, and leaves its verification for later, so that the application is paused
    /// only briefly. See [`Relay::take_unread_files`].
    ReadLater,
    /// Discards changes to locks and to the index, so that deleting works on full storage. Without this mode,
    /// restic must write a lock and a new index before it deletes anything. The stored index keeps listing
    /// the deleted pack files until `prune` runs in another mode.
    DeleteOnly,
}

struct Shared {
    location: Location,
    key: TemporaryKey,
    /// Names the repository in messages.
    place: String,
    mode: watch::Sender<Mode>,
    unread_files: watch::Sender<Vec<String>>,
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
        let (mode, unread_files, failing_since, failure, last_error) = Default::default();
        let shared =
            Arc::new(Shared { location, key, place, mode, unread_files, failing_since, failure, last_error });
        let task = AbortOnDropHandle::new(tokio::spawn(serve(listener, Arc::clone(&shared))));
        Ok(Self { shared, _task: task })
    }

    pub(crate) fn location(&self) -> &Location {
        &self.shared.location
    }

    pub(crate) fn set_mode(&self, mode: Mode) {
        self.shared.mode.send_replace(mode);
    }

    /// Returns the paths of the files that were uploaded in [`Mode::ReadLater`].
    pub(crate) fn take_unread_files(&self) -> Vec<String> {
        self.shared.unread_files.send_replace(Vec::new())
    }

    /// Returns the reason for the repository's most recent failed request. The relay records it, because
    /// restic prints only the HTTP status.
    pub(crate) fn last_error(&self) -> Option<String> {
        self.shared.last_error.borrow().clone()
    }

    /// Waits until the repository is full, is unavailable or denies access, and returns the reason.
    pub(crate) async fn failure(&self) -> String {
        let mut failure = self.shared.failure.subscribe();
        let reason = failure.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone());
        reason.unwrap_or_default()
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
    shared.failure.send_replace(Some("the socket for restic has failed".to_owned()));
}

async fn serve_connection<F>(stream: UnixStream, respond: impl Fn(Request<Body>) -> F + Clone)
where
    F: Future<Output = Response>,
{
    let service = service_fn(move |request: Request<Incoming>| {
        let (respond, mut request) = (respond.clone(), request.map(Body::new));
        async move {
            // Read the empty body of the request that creates a repository, because no handler reads it.
            // Responding with the body unread would close the connection while restic is still writing.
            // restic does not retry this request, so it would fail.
            if request.uri().path() == "/" {
                to_bytes(std::mem::take(request.body_mut()), 0).await?;
            }
            Ok::<_, axum::Error>(respond(request).await)
        }
    });
    // Ignore errors, because restic reports a broken connection itself.
    let _ = http1::Builder::new().serve_connection(TokioIo::new(stream), service).await;
}

impl Shared {
    async fn respond(&self, request: Request<Body>) -> Response {
        let path = request.uri().path().trim_start_matches('/').to_owned();
        let response = match path.strip_prefix("keys/") {
            Some(name) => self.key.respond(name, request).await.into_response(),
            None => self.forward(&path, request).await,
        };
        let status = response.status();
        let has_failed = status.is_server_error() || status == StatusCode::FORBIDDEN;
        let failing_since = {
            let mut since = self.failing_since.lock();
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

    async fn forward(&self, path: &str, request: Request<Body>) -> Response {
        let mode = *self.mode.borrow();
        let method = request.method().clone();
        let file_type = path.split('/').next().unwrap_or_default();
        if mode == Mode::DeleteOnly && !method.is_safe() && matches!(file_type, "locks" | "index") {
            let mut chunks = request.into_body().into_data_stream();
            while let Ok(Some(_)) = chunks.try_next().await {}
            return ().into_response();
        }
        let response = self.location.respond(path, request).await;
        let is_upload = method == Method::POST && matches!(file_type, "data" | "index" | "snapshots");
        if is_upload && response.status().is_success() {
            match mode {
                Mode::ReadBack => return self.read_back(path).await,
                Mode::ReadLater => self.unread_files.send_modify(|files| files.push(path.to_owned())),
                Mode::Forward | Mode::DeleteOnly => {}
            }
        }
        response
    }

    async fn read_back(&self, path: &str) -> Response {
        match verification::is_intact(&self.location, path).await {
            Ok(true) => ().into_response(),
            Ok(false) => {
                // Delete the file, because a damaged index or snapshot would make later commands fail.
                let mut deletion = Request::new(Body::empty());
                *deletion.method_mut() = Method::DELETE;
                let _ = self.location.respond(path, deletion).await;
                self.failure.send_replace(Some(format!(
                    "the backup cannot be read back: {} returned other data than it was sent. Check its disk",
                    self.place
                )));
                StatusCode::BAD_GATEWAY.into_response()
            }
            // This status makes restic retry the upload.
            Err(reason) => (StatusCode::BAD_GATEWAY, reason).into_response(),
        }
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

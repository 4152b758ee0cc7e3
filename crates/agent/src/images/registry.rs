//! A registry on the loopback interface that receives one image from the engine.
//!
//! It implements the upload half of the OCI distribution protocol, for one repository with an unguessable name. It
//! claims to have every blob that is not [wanted](Registry::want), so the engine skips those.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use http_body_util::{BodyExt, Empty, Limited};
use hyper::body::{Body, Incoming};
use hyper::http::response::Builder;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode, header};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use serde::Deserialize;
use sha2::{Digest, Sha256};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use super::blobs::Blobs;
use crate::stream;

const MAX_MANIFEST_BYTES: usize = 4 << 20;
const MAX_READ_BUFFER_BYTES: usize = 128 << 10;
const DIGEST_HEADER: &str = "docker-content-digest";

/// An image manifest that the engine pushed. Its digests are those of compressed blobs.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct PushedManifest {
    pub(super) config: Descriptor,
    pub(super) layers: Vec<Descriptor>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Descriptor {
    pub(super) media_type: String,
    pub(super) digest: String,
}

/// Runs until it is dropped.
pub(super) struct Registry {
    /// The name to push to, with host and port.
    pub(super) repository: String,
    shared: Arc<Shared>,
    errors: mpsc::Receiver<io::Error>,
    _task: AbortOnDropHandle<()>,
}

struct Shared {
    /// The prefix of the repository's paths.
    path: String,
    blobs: Option<Arc<Blobs>>,
    wanted: Mutex<BTreeSet<String>>,
    manifests: Mutex<Vec<PushedManifest>>,
    errors: mpsc::Sender<io::Error>,
}

impl Registry {
    /// Starts a registry that adds uploads for the repository `name` to `blobs`, or else discards them.
    pub(super) async fn start(name: &str, blobs: Option<Arc<Blobs>>) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let repository = format!("{}/{name}", listener.local_addr()?);
        let (error_tx, errors) = mpsc::channel(1);
        let wanted = Mutex::default();
        let manifests = Mutex::default();
        let shared =
            Arc::new(Shared { path: format!("/v2/{name}/"), blobs, wanted, manifests, errors: error_tx });
        let task = tokio::spawn(serve(listener, Arc::clone(&shared)));
        Ok(Self { repository, shared, errors, _task: AbortOnDropHandle::new(task) })
    }

    /// Asks the engine for the blobs with these digests, when it pushes next.
    pub(super) fn want(&self, digests: impl IntoIterator<Item = String>) {
        self.shared.wanted.lock().extend(digests);
    }

    pub(super) fn take_manifests(&self) -> Vec<PushedManifest> {
        std::mem::take(&mut self.shared.manifests.lock())
    }

    /// Waits until an upload fails. The engine would retry it for a minute.
    pub(super) async fn failure(&mut self) -> io::Error {
        self.errors.recv().await.unwrap_or_else(|| io::Error::other("the registry stopped"))
    }
}

async fn serve(listener: TcpListener, shared: Arc<Shared>) {
    let mut connections = tokio::task::JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        while connections.try_join_next().is_some() {}
        let _ = stream.set_nodelay(true);
        let shared = Arc::clone(&shared);
        let service = service_fn(move |request| {
            let shared = Arc::clone(&shared);
            async move {
                let response = shared.handle(request).await.unwrap_or_else(|error| {
                    let _ = shared.errors.try_send(error);
                    with_status(StatusCode::INTERNAL_SERVER_ERROR)
                });
                Ok::<_, Infallible>(response.body(Empty::<Bytes>::new()).unwrap_or_default())
            }
        });
        let mut server = http1::Builder::new();
        connections.spawn(
            server.max_buf_size(MAX_READ_BUFFER_BYTES).serve_connection(TokioIo::new(stream), service),
        );
    }
}

impl Shared {
    async fn handle(&self, request: Request<Incoming>) -> io::Result<Builder> {
        let (head, body) = request.into_parts();
        if head.uri.path() == "/v2/" {
            return Ok(with_status(StatusCode::OK).header("docker-distribution-api-version", "registry/2.0"));
        }
        let resource = head.uri.path().strip_prefix(&self.path).and_then(|path| path.split_once('/'));
        let upload_accepted = |bytes: usize| {
            with_status(StatusCode::ACCEPTED)
                .header(header::LOCATION, format!("{}blobs/uploads/1", self.path))
                .header("docker-upload-uuid", "1")
                .header(header::RANGE, format!("0-{}", bytes.saturating_sub(1)))
        };
        Ok(match (head.method, resource) {
            (Method::HEAD, Some(("blobs", digest))) if !self.wanted.lock().contains(digest) => {
                // The engine copies the size into its manifest, where it is ignored.
                with_status(StatusCode::OK).header(DIGEST_HEADER, digest).header(header::CONTENT_LENGTH, 1)
            }
            (Method::POST, Some(("blobs", "uploads/"))) => upload_accepted(0),
            // Engines send a blob in one request, either this one or the one that completes the upload.
            (Method::PATCH, Some(("blobs", "uploads/1"))) => upload_accepted(self.receive_blob(body).await?),
            (Method::PUT, Some(("blobs", "uploads/1"))) => {
                if !body.is_end_stream() {
                    self.receive_blob(body).await?;
                }
                let mut query = url::form_urlencoded::parse(head.uri.query().unwrap_or_default().as_bytes());
                let (_, digest) = query.find(|(name, _)| name == "digest").unwrap_or_default();
                self.wanted.lock().remove(&*digest);
                with_status(StatusCode::CREATED).header(DIGEST_HEADER, &*digest)
            }
            (Method::PUT, Some(("manifests", _))) => {
                let body = Limited::new(body, MAX_MANIFEST_BYTES)
                    .collect()
                    .await
                    .map_err(io::Error::other)?
                    .to_bytes();
                // Anything else is an index of manifests.
                self.manifests.lock().extend(serde_json::from_slice::<PushedManifest>(&body));
                with_status(StatusCode::CREATED)
                    .header(DIGEST_HEADER, format!("sha256:{}", hex::encode(Sha256::digest(&body))))
            }
            _ => with_status(StatusCode::NOT_FOUND),
        })
    }

    /// Stores a blob, and returns the number of bytes received.
    async fn receive_blob(&self, body: Incoming) -> io::Result<usize> {
        let blobs = self.blobs.clone();
        let mut bytes = 0;
        let parts = body.into_data_stream().inspect(|part| bytes += part.as_ref().map_or(0, Bytes::len));
        match blobs {
            Some(blobs) => {
                stream::consume(parts, move |reader| blobs.add(reader)).await.map_err(io::Error::other)??;
            }
            None => parts.try_for_each(|_| async { Ok(()) }).await.map_err(io::Error::other)?,
        }
        Ok(bytes)
    }
}

fn with_status(status: StatusCode) -> Builder {
    Response::builder().status(status)
}

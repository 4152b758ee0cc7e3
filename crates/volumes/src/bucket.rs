//! Serves one repository from a bucket over restic's REST protocol. The objects have the layout of restic's
//! S3 backend, so restic can also open them directly.

use std::io;
use std::path::PathBuf;

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use futures_util::TryStreamExt;
use http::header::{CONTENT_LENGTH, RANGE};
use http::{Method, Request, StatusCode};
use temps_bucket::{Bucket, Error, ErrorKind};
use tokio::io::AsyncWriteExt;

use crate::repository::{ListedFile, Resource, list_response, parse_path};

#[derive(Clone)]
pub(crate) struct BucketRepository {
    pub(crate) client: Bucket,
    /// The repository's directory, relative to the destination.
    pub(crate) dir: String,
    /// The local directory in which files are buffered during their upload.
    pub(crate) spool_dir: PathBuf,
}

impl BucketRepository {
    pub(crate) async fn respond(&self, path: &str, request: Request<Body>) -> Response {
        self.handle(path, request).await.unwrap_or_else(|error| match error.status {
            Some(StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) => {
                let advice = "The bucket's key must be allowed to read, list, write and delete";
                (StatusCode::FORBIDDEN, format!("{}. {advice}", error.reason)).into_response()
            }
            Some(
                status @ (StatusCode::NOT_FOUND
                | StatusCode::RANGE_NOT_SATISFIABLE
                | StatusCode::INSUFFICIENT_STORAGE),
            ) if error.kind != ErrorKind::NoBucket => (status, error.reason).into_response(),
            _ => (StatusCode::BAD_GATEWAY, error.reason).into_response(),
        })
    }

    async fn handle(&self, path: &str, request: Request<Body>) -> Result<Response, Error> {
        let (Self { client, dir, .. }, (head, body)) = (self, request.into_parts());
        let key = |file: PathBuf| format!("{dir}/{}", file.display());
        Ok(match (head.method, parse_path(path)) {
            (Method::POST, Some(Resource::Repository)) => ().into_response(),
            (Method::GET, Some(Resource::List(file_type))) => {
                let files = client.list_tree(&key(file_type.into())).await?;
                list_response(&Vec::from_iter(
                    files.into_iter().map(|file| ListedFile { name: file.name, size: file.bytes }),
                ))
            }
            // Send GET even for HEAD, because a bucket describes its errors only in a body. The relay's
            // server drops the body for HEAD.
            (Method::GET | Method::HEAD, Some(Resource::File(file))) => {
                let (head, body) = client.open(&key(file), head.headers.get(RANGE)).await?.into_parts();
                let length =
                    head.headers.get(CONTENT_LENGTH).map(|length| [(CONTENT_LENGTH, length.clone())]);
                (head.status, length, Body::new(body)).into_response()
            }
            (Method::POST, Some(Resource::File(file))) => {
                match self.spool(body).await {
                    Ok(content) => client.put(&key(file), content).await?.into_response(),
                    Err(error) => {
                        // Return 507 for a full disk, so that the relay fails the volume task. Return 502 for
                        // other errors, so that restic retries.
                        let is_full = error.kind() == io::ErrorKind::StorageFull;
                        let status =
                            if is_full { StatusCode::INSUFFICIENT_STORAGE } else { StatusCode::BAD_GATEWAY };
                        let dir = self.spool_dir.display();
                        (status, format!("the node cannot buffer the upload in {dir}: {error}"))
                            .into_response()
                    }
                }
            }
            (Method::DELETE, Some(Resource::File(file))) => client.delete(&key(file)).await?.into_response(),
            _ => StatusCode::BAD_REQUEST.into_response(),
        })
    }

    /// Buffers an upload in a temporary file. The content is read more than once: first for the checksum
    /// header, and then for each attempt.
    async fn spool(&self, body: Body) -> io::Result<std::fs::File> {
        let dir = self.spool_dir.clone();
        let mut file =
            tokio::fs::File::from(tokio::task::spawn_blocking(|| tempfile::tempfile_in(dir)).await??);
        let mut chunks = body.into_data_stream();
        while let Some(chunk) = chunks.try_next().await.map_err(io::Error::other)? {
            file.write_all(&chunk).await?;
        }
        file.flush().await?;
        Ok(file.into_std().await)
    }
}

//! Serves one repository in a bucket by restic's REST protocol. The objects have the layout of restic's S3 backend, so
//! restic can also open them directly.

use std::io;
use std::path::PathBuf;

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use futures_util::TryStreamExt;
use http::header::{CONTENT_LENGTH, RANGE};
use http::{Method, Request, StatusCode};
use temps_control::{BucketClient, BucketError};

use crate::repository::{ListedFile, Resource, list_response, parse_path};

#[derive(Clone)]
pub(crate) struct BucketRepository {
    pub(crate) client: BucketClient,
    /// Relative to the destination.
    pub(crate) dir: String,
    /// Holds files while they are uploaded.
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
            ) if !error.is_bucket_missing() => (status, error.reason).into_response(),
            _ => (StatusCode::BAD_GATEWAY, error.reason).into_response(),
        })
    }

    async fn handle(&self, path: &str, request: Request<Body>) -> Result<Response, BucketError> {
        let (Self { client, dir, spool_dir }, (head, body)) = (self, request.into_parts());
        let key = |file: PathBuf| format!("{dir}/{}", file.display());
        Ok(match (head.method, parse_path(path)) {
            (Method::POST, Some(Resource::Repository)) => ().into_response(),
            (Method::GET, Some(Resource::List(file_type))) => {
                let files = client.list_files(&key(file_type.into())).await?;
                list_response(&Vec::from_iter(
                    files.into_iter().map(|(name, size)| ListedFile { name, size }),
                ))
            }
            // A bucket explains its errors only in response to GET. The relay's server drops the body for HEAD.
            (Method::GET | Method::HEAD, Some(Resource::File(file))) => {
                let (head, body) =
                    client.get(&key(file), head.headers.get(RANGE).cloned()).await?.into_parts();
                let length =
                    head.headers.get(CONTENT_LENGTH).map(|length| [(CONTENT_LENGTH, length.clone())]);
                (head.status, length, Body::new(body)).into_response()
            }
            (Method::POST, Some(Resource::File(file))) => {
                let content = body.into_data_stream().map_err(io::Error::other);
                client.put(&key(file), content, spool_dir).await?.into_response()
            }
            (Method::DELETE, Some(Resource::File(file))) => client.delete(&key(file)).await?.into_response(),
            _ => StatusCode::BAD_REQUEST.into_response(),
        })
    }
}

//! A client for many or large objects of a bucket. It reuses connections, and never holds an object in memory.
//!
//! The caller limits how long a transfer may take.

use std::error::Error;
use std::io::{self, Seek, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use futures_util::{Stream, TryStreamExt};
use http::header::{CONTENT_LENGTH, RANGE, USER_AGENT};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Limited, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use rusty_s3::actions::{ListObjectsV2Response, S3Action};
use temps_core::model::BackupTarget;
use tokio::runtime::Handle;
use tokio_util::io::ReaderStream;

use super::bucket::{self, MAX_ERROR_BYTES, S3Code, SIGNATURE_TTL, last_segment};
use crate::request;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
const KEEPALIVE: Duration = Duration::from_secs(15);
const READ_BUFFER_BYTES: usize = 256 << 10;

type Body = UnsyncBoxBody<Bytes, io::Error>;

/// Keys are relative to the destination. Every method fails if the bucket is unavailable or refuses.
#[derive(Clone, Debug)]
pub struct BucketClient {
    target: Arc<BackupTarget>,
    http: Client<HttpsConnector<HttpConnector>, Body>,
}

#[derive(Debug)]
pub struct BucketError {
    /// The status of the bucket's response, if it is known.
    pub status: Option<StatusCode>,
    /// A message for users.
    pub reason: String,
    pub(super) code: Option<S3Code>,
}

impl BucketError {
    /// Distinguishes a missing bucket from a missing object. Both have the status 404.
    #[must_use]
    pub fn is_bucket_missing(&self) -> bool {
        self.code == Some(S3Code::NoSuchBucket)
    }
}

impl From<String> for BucketError {
    fn from(reason: String) -> Self {
        Self { status: None, reason, code: None }
    }
}

impl BucketClient {
    pub fn new(target: &BackupTarget) -> Result<Self, String> {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_keepalive(Some(KEEPALIVE));
        tcp.set_keepalive_interval(Some(KEEPALIVE));
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        let connector = HttpsConnector::from((tcp, request::tls_config(None)?));
        Ok(Self {
            target: Arc::new(target.clone()),
            http: Client::builder(TokioExecutor::new()).build(connector),
        })
    }

    /// `range` is the value of a `Range` header.
    pub async fn get(
        &self,
        key: &str,
        range: Option<HeaderValue>,
    ) -> Result<Response<Incoming>, BucketError> {
        let (bucket, credentials, key) = bucket::locate(&self.target, key)?;
        let url = bucket.get_object(Some(&credentials), &key).sign(SIGNATURE_TTL);
        let headers = range.map(|range| (RANGE, range)).into_iter().collect();
        self.send(Method::GET, url.as_str(), headers, Body::default()).await
    }

    /// The checksum is sent before the content, so the content waits in an unnamed file in `spool_dir`.
    pub async fn put(
        &self,
        key: &str,
        mut content: impl Stream<Item = io::Result<Bytes>> + Unpin + Send + 'static,
        spool_dir: &Path,
    ) -> Result<(), BucketError> {
        let dir = spool_dir.to_owned();
        let spool = tokio::task::spawn_blocking(move || {
            let mut file = tempfile::tempfile_in(dir)?;
            let mut checksum = md5::Context::new();
            while let Some(chunk) = Handle::current().block_on(content.try_next())? {
                checksum.consume(&chunk);
                file.write_all(&chunk)?;
            }
            let length = file.stream_position()?;
            file.rewind().map(|()| (file, length, BASE64_STANDARD.encode(checksum.finalize().0)))
        });
        let (file, length, checksum) =
            (spool.await.map_err(io::Error::other).flatten()).map_err(|error| BucketError {
                // This status is not retried.
                status: (error.kind() == io::ErrorKind::StorageFull)
                    .then_some(StatusCode::INSUFFICIENT_STORAGE),
                reason: format!("the node cannot buffer the upload in {}: {error}", spool_dir.display()),
                code: None,
            })?;
        let (url, mut headers) = bucket::presign(&self.target, key, &checksum)?;
        headers.insert(CONTENT_LENGTH, length.into());
        let chunks = ReaderStream::with_capacity(tokio::fs::File::from(file), READ_BUFFER_BYTES);
        let body = Body::new(StreamBody::new(chunks.map_ok(Frame::data)));
        self.send(Method::PUT, &url, headers, body).await.map(drop)
    }

    pub async fn delete(&self, key: &str) -> Result<(), BucketError> {
        let (bucket, credentials, key) = bucket::locate(&self.target, key)?;
        let url = bucket.delete_object(Some(&credentials), &key).sign(SIGNATURE_TTL);
        self.send(Method::DELETE, url.as_str(), HeaderMap::new(), Body::default()).await.map(drop)
    }

    /// Returns the name and size of each object below `dir`, at any depth.
    pub async fn list_files(&self, dir: &str) -> Result<Vec<(String, u64)>, BucketError> {
        let mut files = Vec::new();
        let on_page = |page: ListObjectsV2Response| {
            files.extend(page.contents.iter().map(|file| Some((last_segment(&file.key), file.size?))));
        };
        bucket::list_pages(&self.target, &format!("{dir}/"), None, on_page).await?;
        let files: Option<Vec<_>> = files.into_iter().collect();
        Ok(files.ok_or_else(|| "the list of objects lacks their sizes".to_owned())?)
    }

    /// Returns the names of the directories in `dir`.
    pub async fn list_dirs(&self, dir: &str) -> Result<Vec<String>, BucketError> {
        let mut names = Vec::new();
        let on_page = |page: ListObjectsV2Response| {
            names.extend(
                page.common_prefixes.iter().map(|dir| last_segment(dir.prefix.trim_end_matches('/'))),
            );
        };
        bucket::list_pages(&self.target, &format!("{dir}/"), Some("/"), on_page).await?;
        Ok(names)
    }

    async fn send(
        &self,
        method: Method,
        url: &str,
        headers: HeaderMap,
        body: Body,
    ) -> Result<Response<Incoming>, BucketError> {
        let request = Request::builder().method(method).uri(url).header(USER_AGENT, request::PRODUCT);
        let mut request = request.body(body).map_err(|error| error.to_string())?;
        request.headers_mut().extend(headers);
        let response = self.http.request(request).await.map_err(|error| root_cause(&error))?;
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        let body = Limited::new(response.into_body(), MAX_ERROR_BYTES).collect().await.unwrap_or_default();
        Err(BucketError { status: Some(status), ..bucket::parse_refusal(status.as_u16(), &body.to_bytes()) })
    }
}

/// Returns the message of the innermost error, because those of HTTP clients only name the step that failed.
#[must_use]
pub fn root_cause(error: &(dyn Error + 'static)) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}

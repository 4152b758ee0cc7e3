//! The operations of an S3-compatible bucket.

mod responses;
mod transport;
mod upload;

use std::io::{Read, Seek};
use std::sync::Arc;

use http::header::{CONTENT_LENGTH, RANGE};
use http::{HeaderValue, Request, Response, StatusCode, request};
use hyper::body::Incoming;
use jiff::Timestamp;
use rusty_s3::{Method, UrlStyle};
use temps_core::model::{BackupTarget, Redacted};
use url::Url;

use self::responses::Listing;
pub use self::transport::system_roots;
use self::transport::{HttpClient, read_body, with_retries};
use self::upload::Upload;
use crate::{Error, ErrorKind, StoredObject, without_bucket_in_endpoint};

/// Lifetime of a signed URL. A request must start within this time, but its transfer may take longer.
const SIGNATURE_SECONDS: u64 = 15 * 60;
/// Header with an upload's checksum, which the store verifies. AWS requires it in buckets with Object Lock
/// retention.
const CONTENT_MD5: &str = "content-md5";
/// Size limit for one page of a listing. A page has up to 1,000 keys of up to 1,024 bytes each.
const MAX_PAGE_BYTES: usize = 8 << 20;
/// Maximum number of pages in one listing. This is enough to list about 5 TB of container images.
const MAX_PAGES: usize = 10_000;

/// A client for one bucket. Object keys are relative to the destination's prefix. Every method fails if the
/// bucket is unavailable or rejects the request. Clones share their connections.
#[derive(Clone, Debug)]
pub struct Bucket(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    address: rusty_s3::Bucket,
    /// The prefix of every object key. It is either empty or ends with a slash.
    prefix: String,
    access_key: String,
    secret_key: Redacted,
    http: HttpClient,
}

impl Bucket {
    /// # Errors
    /// Fails if the target is a directory or has an invalid endpoint.
    pub fn new(target: &BackupTarget) -> Result<Self, String> {
        let target = without_bucket_in_endpoint(target).unwrap_or_else(|| target.clone());
        let BackupTarget::Bucket { endpoint, bucket, prefix, region, access_key, secret_key } = target else {
            return Err("the destination is not a bucket".to_owned());
        };
        let endpoint = Url::parse(&endpoint).map_err(|e| format!("the endpoint is not a valid URL: {e}"))?;
        let is_aws = endpoint.host_str().is_some_and(|host| host.ends_with(".amazonaws.com"));
        // Bucket names with dots do not match the wildcard TLS certificate, so they need path-style URLs.
        let style = if is_aws && !bucket.contains('.') { UrlStyle::VirtualHost } else { UrlStyle::Path };
        let address = rusty_s3::Bucket::new(endpoint, style, bucket, region).map_err(|e| e.to_string())?;
        let prefix = if prefix.is_empty() { prefix } else { format!("{prefix}/") };
        Ok(Self(Arc::new(Shared { address, prefix, access_key, secret_key, http: HttpClient::new()? })))
    }

    /// Creates or replaces an object. Streams `content` from its start, instead of loading it into memory.
    pub async fn put(&self, key: &str, content: impl Read + Seek + Send + 'static) -> Result<(), Error> {
        let upload =
            Upload::new(content).await.map_err(|e| Error::other(format!("cannot read the upload: {e}")))?;
        let send = || {
            let request = self.sign(Method::Put, self.url(key), &[], &[(CONTENT_MD5, &upload.md5)]);
            self.0.http.send(request.header(CONTENT_LENGTH, upload.bytes), Some(&upload))
        };
        with_retries(send).await.map(drop)
    }

    /// Starts a download. `range` is the value of a `Range` header. Errors that occur while the body is read
    /// are not retried, so the caller must handle them.
    pub async fn open(&self, key: &str, range: Option<&HeaderValue>) -> Result<Response<Incoming>, Error> {
        let send = || {
            let request = self.sign(Method::Get, self.url(key), &[], &[]);
            self.0.http.send(range.iter().fold(request, |request, range| request.header(RANGE, *range)), None)
        };
        with_retries(send).await
    }

    pub(crate) async fn get(&self, key: &str, max_bytes: usize) -> Result<Option<Vec<u8>>, Error> {
        unless_missing(self.download(&self.url(key), &[], max_bytes).await)
    }

    /// Deletes an object. A missing object counts as success, although Google Cloud Storage returns an error
    /// for it.
    pub async fn delete(&self, key: &str) -> Result<(), Error> {
        let send = || self.0.http.send(self.sign(Method::Delete, self.url(key), &[], &[]), None);
        unless_missing(with_retries(send).await).map(drop)
    }

    pub(crate) async fn list(&self, prefix: &str) -> Result<Vec<StoredObject>, Error> {
        Ok(self.list_pages(prefix, Some("/")).await?.objects)
    }

    /// Lists the objects below `dir`, at any depth.
    pub async fn list_tree(&self, dir: &str) -> Result<Vec<StoredObject>, Error> {
        Ok(self.list_pages(&format!("{dir}/"), None).await?.objects)
    }

    /// Returns the names of the directories in `dir`.
    pub async fn list_dirs(&self, dir: &str) -> Result<Vec<String>, Error> {
        Ok(self.list_pages(&format!("{dir}/"), Some("/")).await?.dirs)
    }

    async fn list_pages(&self, prefix: &str, delimiter: Option<&str>) -> Result<Listing, Error> {
        let prefix = format!("{}{prefix}", self.0.prefix);
        let (mut listing, mut token) = (Listing::default(), None::<String>);
        for _ in 0..MAX_PAGES {
            let mut query = vec![("list-type", "2"), ("prefix", prefix.as_str())];
            query.extend(delimiter.map(|delimiter| ("delimiter", delimiter)));
            query.extend(token.as_deref().map(|token| ("continuation-token", token)));
            // Sort the parameters, because the signature requires that order.
            query.sort_unstable();
            let page = self.download(self.0.address.base_url(), &query, MAX_PAGE_BYTES).await;
            token = listing.add_page(&page.map_err(|error| self.explain_list_error(error))?)?;
            if token.is_none() {
                return Ok(listing);
            }
        }
        Err(Error::other(format!("the list of objects has more than {MAX_PAGES} pages")))
    }

    /// Rewrites the error of a list request that failed with status 404, so that callers do not treat it as
    /// "not found" and assume that there are no objects.
    fn explain_list_error(&self, error: Error) -> Error {
        match error.kind {
            // The endpoint already includes a bucket, so the store has read our bucket name as an object key.
            ErrorKind::NotFound => Error::other(format!(
                "the endpoint already names a bucket; remove that name from it. Files saved so far are in that bucket under {}/{} ({error})",
                self.0.address.name(),
                self.0.prefix
            )),
            _ => Error { status: error.status.filter(|status| *status != StatusCode::NOT_FOUND), ..error },
        }
    }

    async fn download(&self, url: &Url, query: &[(&str, &str)], max_bytes: usize) -> Result<Vec<u8>, Error> {
        with_retries(|| async move {
            let response = self.0.http.send(self.sign(Method::Get, url.clone(), query, &[]), None).await?;
            read_body(response.into_body(), max_bytes).await
        })
        .await
    }

    fn url(&self, key: &str) -> Url {
        self.0.address.object_url(&format!("{}{key}", self.0.prefix))
    }

    fn sign(
        &self,
        method: Method,
        url: Url,
        query: &[(&str, &str)],
        headers: &[(&str, &str)],
    ) -> request::Builder {
        let Shared { address, access_key, secret_key, .. } = &*self.0;
        let url = rusty_s3::signing::sign(
            &Timestamp::now(),
            method,
            url,
            access_key,
            &secret_key.0,
            None,
            address.region(),
            SIGNATURE_SECONDS,
            query.iter().copied(),
            headers.iter().copied(),
        );
        let request = Request::builder().method(method.to_str()).uri(url.as_str());
        headers.iter().fold(request, |request, (name, value)| request.header(*name, *value))
    }
}

fn unless_missing<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(error) if error.kind == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::Bucket;
    use crate::Location;

    #[test]
    fn addresses_the_bucket_as_each_provider_expects() {
        for (to, endpoint, expected) in [
            ("s3://shop/temps", "", "https://shop.s3.eu-central-1.amazonaws.com/temps/a"),
            ("s3://shop.example", "", "https://s3.eu-central-1.amazonaws.com/shop.example/a"),
            (
                "s3://shop/temps/",
                "https://storage.googleapis.com/",
                "https://storage.googleapis.com/shop/temps/a",
            ),
            ("s3://shop", "https://store.test/gateway/shop", "https://store.test/gateway/shop/shop/a"),
            ("s3://shop", "https://store.test:9000/shop", "https://store.test:9000/shop/shop/a"),
        ] {
            let location =
                Location { to, endpoint, region: "eu-central-1", access_key: "id", secret_key: "s" };
            assert_eq!(Bucket::new(&location.parse().unwrap()).unwrap().url("a").as_str(), expected);
        }
    }
}

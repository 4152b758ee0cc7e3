//! The objects of a destination that is an S3-compatible bucket.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use jiff::Timestamp;
use rusty_s3::actions::{ListObjectsV2, ListObjectsV2Response, PutObject, S3Action};
use rusty_s3::{Bucket, Credentials, UrlStyle};
use temps_core::model::BackupTarget;

use super::StoredObject;
use super::bucket_client::BucketError;
use crate::download::{Download, DownloadRequest};
use crate::duty::run_blocking;
use crate::request::{self, OutboundRequest};
use crate::resolve::SystemResolver;

/// Lifetime of a presigned URL. An upload that has started may run longer.
pub(super) const SIGNATURE_TTL: Duration = Duration::from_secs(15 * 60);
/// The store verifies the upload against this header. AWS requires it in buckets with Object Lock retention.
const CONTENT_MD5: &str = "content-md5";
/// A page lists 1,000 objects, whose keys have at most 1,024 bytes.
const MAX_PAGE_BYTES: usize = 8 << 20;
/// Enough for about 5 TB of images.
const MAX_PAGES: usize = 10_000;
pub(super) const MAX_ERROR_BYTES: usize = 64 << 10;

/// The codes of S3's errors that callers distinguish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum S3Code {
    NoSuchKey,
    NoSuchBucket,
    AccessDenied,
}

pub(super) async fn put(target: &BackupTarget, file: &str, content: Bytes) -> Result<(), String> {
    let checksum = run_blocking({
        let content = content.clone();
        move || checksum(&content)
    });
    let (url, headers) = presign(target, file, &checksum.await)?;
    send(Method::PUT, &url, headers, content).await
}

pub(super) async fn get(
    target: &BackupTarget,
    file: &str,
    max_bytes: usize,
) -> Result<Option<Vec<u8>>, String> {
    let (bucket, credentials, key) = locate(target, file)?;
    match download(&bucket.get_object(Some(&credentials), &key).sign(SIGNATURE_TTL), max_bytes).await {
        Err(error) if error.code == Some(S3Code::NoSuchKey) => Ok(None),
        result => result.map(Some).map_err(|error| error.reason),
    }
}

pub(super) async fn list(target: &BackupTarget, prefix: &str) -> Result<Vec<StoredObject>, String> {
    let mut objects = Vec::new();
    let on_page = |page: ListObjectsV2Response| {
        objects.extend(page.contents.into_iter().map(|object| {
            let time = object.last_modified.and_then(|time| time.parse::<Timestamp>().ok());
            StoredObject {
                name: last_segment(&object.key),
                modified_at: time.and_then(|time| time.as_millisecond().try_into().ok()),
            }
        }));
    };
    list_pages(target, prefix, Some("/"), on_page).await.map_err(|error| error.reason)?;
    Ok(objects)
}

pub(super) fn last_segment(key: &str) -> String {
    key.rsplit('/').next().unwrap_or_default().to_owned()
}

/// Without a `delimiter`, the pages include the objects in further directories.
pub(super) async fn list_pages(
    target: &BackupTarget,
    prefix: &str,
    delimiter: Option<&str>,
    mut on_page: impl FnMut(ListObjectsV2Response),
) -> Result<(), BucketError> {
    let (bucket, credentials, prefix) = locate(target, prefix)?;
    let mut token = None::<String>;
    for _ in 0..MAX_PAGES {
        let mut listing = ListObjectsV2::new(&bucket, Some(&credentials));
        listing.with_prefix(&prefix);
        if let Some(delimiter) = delimiter {
            listing.with_delimiter(delimiter);
        }
        if let Some(token) = token {
            listing.with_continuation_token(token);
        }
        let page = download(&listing.sign(SIGNATURE_TTL), MAX_PAGE_BYTES).await?;
        let mut page = ListObjectsV2::parse_response(&String::from_utf8_lossy(&page)).map_err(|error| {
            format!("the response is not a list of objects ({error}); check the endpoint")
        })?;
        token = page.next_continuation_token.take();
        on_page(page);
        if token.is_none() {
            return Ok(());
        }
    }
    Err(format!("the list of objects has more than {MAX_PAGES} pages").into())
}

pub(super) async fn delete(target: &BackupTarget, file: &str) -> Result<(), String> {
    let (bucket, credentials, key) = locate(target, file)?;
    let url = bucket.delete_object(Some(&credentials), &key).sign(SIGNATURE_TTL);
    send(Method::DELETE, url.as_str(), HeaderMap::new(), Bytes::new()).await
}

async fn download(url: &url::Url, max_bytes: usize) -> Result<Vec<u8>, BucketError> {
    let request = DownloadRequest { url, headers: &[], body: None, root_cert: None, allow_private: true };
    let mut response = Download::start(request).await?;
    let mut body = Vec::new();
    let max_bytes = if response.status == 200 { max_bytes } else { MAX_ERROR_BYTES };
    while body.len() <= max_bytes
        && let Some(chunk) = response.next_chunk().await?
    {
        body.extend_from_slice(&chunk);
    }
    match response.status {
        200 if body.len() > max_bytes => Err(format!("the response is larger than {max_bytes} bytes").into()),
        200 => Ok(body),
        status => Err(parse_refusal(status, &body)),
    }
}

/// Only `AccessDenied` gets a status. For a listing, callers would take any other 403 for a write-only key, and a 404 for
/// an empty directory.
pub(super) fn parse_refusal(status: u16, body: &[u8]) -> BucketError {
    let text: String = String::from_utf8_lossy(body).chars().filter(|c| !c.is_control()).collect();
    let code = match element_text(&text, "Code") {
        Some("NoSuchKey") => Some(S3Code::NoSuchKey),
        Some("NoSuchBucket") => Some(S3Code::NoSuchBucket),
        Some(code) if code.starts_with("AccessDenied") => Some(S3Code::AccessDenied),
        _ => None,
    };
    BucketError {
        status: (code == Some(S3Code::AccessDenied)).then_some(StatusCode::FORBIDDEN),
        reason: summarize_error(&format!("the server returned {status}: {text}")),
        code,
    }
}

async fn send(method: Method, url: &str, headers: HeaderMap, body: Bytes) -> Result<(), String> {
    let outbound = OutboundRequest {
        method,
        content_type: "application/octet-stream",
        url,
        root_cert: None,
        // An admin configured this endpoint, and it is often on the local network.
        allow_private: true,
        resolver: &SystemResolver,
        headers,
        body,
    };
    request::send(outbound).await.map_err(|e| summarize_error(&e.reason))
}

fn checksum(content: &[u8]) -> String {
    STANDARD.encode(md5::compute(content).0)
}

/// Returns the bucket, its credentials, and the whole key of `file`.
pub(super) fn locate(target: &BackupTarget, file: &str) -> Result<(Bucket, Credentials, String), String> {
    let BackupTarget::Bucket { endpoint, bucket, prefix, region, access_key, secret_key } = target else {
        return Err("the destination is not a bucket".to_owned());
    };
    let endpoint = endpoint.parse().map_err(|e| format!("the endpoint is not a valid URL: {e}"))?;
    let is_aws = |url: &url::Url| url.host_str().is_some_and(|host| host.ends_with(".amazonaws.com"));
    // Bucket names with dots do not match the wildcard TLS certificate, so they need path-style URLs.
    let url_style = match is_aws(&endpoint) && !bucket.contains('.') {
        true => UrlStyle::VirtualHost,
        false => UrlStyle::Path,
    };
    let bucket =
        Bucket::new(endpoint, url_style, bucket.clone(), region.clone()).map_err(|e| e.to_string())?;
    let credentials = Credentials::new(access_key.as_str(), secret_key.0.as_str());
    let object_key = if prefix.is_empty() { file.to_owned() } else { format!("{prefix}/{file}") };
    Ok((bucket, credentials, object_key))
}

/// Returns the URL for an upload, and the headers that its signature covers.
pub(super) fn presign(
    target: &BackupTarget,
    file: &str,
    checksum: &str,
) -> Result<(String, HeaderMap), String> {
    let (bucket, credentials, object_key) = locate(target, file)?;
    let mut upload = PutObject::new(&bucket, Some(&credentials), &object_key);
    upload.headers_mut().insert(CONTENT_MD5, checksum);
    let checksum = HeaderValue::from_str(checksum).map_err(|e| e.to_string())?;
    Ok((
        upload.sign(SIGNATURE_TTL).into(),
        HeaderMap::from_iter([(HeaderName::from_static(CONTENT_MD5), checksum)]),
    ))
}

/// Reduces an S3 XML error to its code and message, dropping the internal details.
fn summarize_error(error: &str) -> String {
    match (element_text(error, "Code"), element_text(error, "Message")) {
        (Some(code), Some(message)) => format!("{code}: {message}"),
        (Some(code), None) => code.to_owned(),
        _ => error.split(": <").next().unwrap_or(error).to_owned(),
    }
}

fn element_text<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = xml.split_once(&format!("<{name}>"))?;
    rest.split_once(&format!("</{name}>")).map(|(text, _)| text)
}

#[cfg(test)]
mod tests {
    use temps_core::model::{BackupTarget, Redacted};

    use super::{S3Code, checksum, parse_refusal, presign, summarize_error};

    #[test]
    fn signs_checksum_of_upload() {
        let target = BackupTarget::Bucket {
            endpoint: "https://s3.eu-central-1.amazonaws.com".to_owned(),
            bucket: "shop".to_owned(),
            prefix: "temps".to_owned(),
            region: "eu-central-1".to_owned(),
            access_key: "AK".to_owned(),
            secret_key: Redacted("CANARY".to_owned()),
        };
        let (url, headers) = presign(&target, "a.age", &checksum(b"abc")).unwrap();
        assert_eq!(headers["content-md5"], "kAFQmDzST7DWlj99KOF/cg==");
        assert!(url.starts_with("https://shop.s3.eu-central-1.amazonaws.com/temps/a.age?"), "{url}");
        assert!(url.contains("X-Amz-SignedHeaders=content-md5%3Bhost") && !url.contains("CANARY"), "{url}");
    }

    #[test]
    fn distinguishes_missing_from_denied_and_failed() {
        let refusal = |status, code: &str| {
            parse_refusal(status, format!("<Error><Code>{code}</Code></Error>").as_bytes())
        };
        assert_eq!(refusal(404, "NoSuchKey").code, Some(S3Code::NoSuchKey));
        assert!(refusal(404, "NoSuchBucket").is_bucket_missing());
        assert_eq!(refusal(403, "AccessDenied").status, Some(http::StatusCode::FORBIDDEN));
        for error in [refusal(403, "InvalidAccessKeyId"), parse_refusal(404, b"<html>NoSuchKey</html>")] {
            assert_eq!((error.status, error.code), (None, None), "{}", error.reason);
        }
    }

    #[test]
    fn strips_xml_from_s3_errors() {
        let response = "the server returned 403 Forbidden: <?xml version=\"1.0\"?><Error><Code>AccessDenied</Code><Message>Access Denied.</Message><Key>x</Key></Error>";
        assert_eq!(summarize_error(response), "AccessDenied: Access Denied.");
        assert_eq!(
            summarize_error("the server returned 502 Bad Gateway: <html></html>"),
            "the server returned 502 Bad Gateway"
        );
        assert_eq!(summarize_error("cannot connect to a"), "cannot connect to a");
    }
}

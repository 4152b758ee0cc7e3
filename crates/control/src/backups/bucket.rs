//! Uploads backups to an S3-compatible bucket. Never reads or deletes objects.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use rusty_s3::actions::{PutObject, S3Action};
use rusty_s3::{Bucket, Credentials, UrlStyle};
use temps_core::model::BackupTarget;

use crate::duty::run_blocking;
use crate::request::{self, OutboundRequest};
use crate::resolve::SystemResolver;

/// Lifetime of a presigned URL. An upload that has started may run longer.
const SIGNATURE_TTL: Duration = Duration::from_secs(15 * 60);
/// The store verifies the upload against this header. AWS requires it in buckets with Object Lock retention.
const CONTENT_MD5: &str = "content-md5";

pub(super) async fn save(target: &BackupTarget, file: &str, content: Bytes) -> Result<(), String> {
    let checksum = run_blocking({
        let content = content.clone();
        move || checksum(&content)
    });
    let (url, headers) = presign(target, file, &checksum.await)?;
    let upload_request = OutboundRequest {
        method: Method::PUT,
        content_type: "application/octet-stream",
        url: &url,
        root_cert: None,
        // An admin configured this endpoint, and it is often on the local network.
        allow_private: true,
        resolver: &SystemResolver,
        headers,
        body: content,
    };
    request::send(upload_request).await.map_err(|e| summarize_error(&e.reason))
}

fn checksum(content: &[u8]) -> String {
    STANDARD.encode(md5::compute(content).0)
}

/// Returns the URL for an upload, and the headers that its signature covers.
fn presign(target: &BackupTarget, file: &str, checksum: &str) -> Result<(String, HeaderMap), String> {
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
    let element_text = |name: &str| {
        let (_, rest) = error.split_once(&format!("<{name}>"))?;
        rest.split_once(&format!("</{name}>")).map(|(text, _)| text)
    };
    match (element_text("Code"), element_text("Message")) {
        (Some(code), Some(message)) => format!("{code}: {message}"),
        (Some(code), None) => code.to_owned(),
        _ => error.split(": <").next().unwrap_or(error).to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use temps_core::model::{BackupTarget, Redacted};

    use super::{checksum, presign, summarize_error};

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

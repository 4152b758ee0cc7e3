//! Uploads backups to an S3-compatible bucket. Never reads or deletes objects.

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Method};
use rusty_s3::actions::{PutObject, S3Action};
use rusty_s3::{Bucket, Credentials, UrlStyle};
use temps_core::model::BackupTarget;

use crate::request::{self, OutboundRequest};
use crate::resolve::SystemResolver;

/// Lifetime of a presigned URL. An upload that has started may run longer.
const SIGNATURE_TTL: Duration = Duration::from_secs(15 * 60);

pub(super) async fn save(target: &BackupTarget, file: &str, content: Bytes) -> Result<(), String> {
    let url = presigned_url(target, file)?;
    let upload_request = OutboundRequest {
        method: Method::PUT,
        content_type: "application/octet-stream",
        url: &url,
        root_cert: None,
        // An admin configured this endpoint, and it is often on the local network.
        allow_private: true,
        resolver: &SystemResolver,
        headers: HeaderMap::new(),
        body: content,
    };
    request::send(upload_request).await.map_err(|e| summarize_error(&e.reason))
}

fn presigned_url(target: &BackupTarget, file: &str) -> Result<String, String> {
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
    Ok(PutObject::new(&bucket, Some(&credentials), &object_key).sign(SIGNATURE_TTL).into())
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
    use super::summarize_error;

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

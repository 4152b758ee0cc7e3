//! Parses the object listings and error responses of S3-compatible stores. XML namespaces and unknown
//! elements are ignored, because they differ between providers.

use std::time::Duration;

use http::response::Parts;
use jiff::Timestamp;
use roxmltree::{Document, Node};
use temps_core::text;

use crate::{Error, ErrorKind, StoredObject};

const MAX_REASON_CHARS: usize = 500;

#[derive(Default)]
pub(super) struct Listing {
    pub(super) objects: Vec<StoredObject>,
    pub(super) dirs: Vec<String>,
}

impl Listing {
    /// Adds the entries of one page to the listing. Returns the token for the next page, if there is one.
    pub(super) fn add_page(&mut self, page: &[u8]) -> Result<Option<String>, Error> {
        let invalid = |reason: &str| {
            Error::other(format!("the response is not a list of objects ({reason}); check the endpoint"))
        };
        let page = String::from_utf8_lossy(page);
        let document = Document::parse(page.trim_start()).map_err(|_| invalid("it is not XML"))?;
        let root = document.root_element();
        if root.tag_name().name() != "ListBucketResult" {
            return Err(invalid("it has no ListBucketResult"));
        }
        let last_segment = |key: &str| key.rsplit('/').next().unwrap_or_default().to_owned();
        for node in children(root, "Contents") {
            let bytes = text_of(node, "Size").and_then(|size| size.parse().ok());
            let (key, bytes) =
                text_of(node, "Key").zip(bytes).ok_or_else(|| invalid("an object has no key or size"))?;
            let time = text_of(node, "LastModified").and_then(|time| time.parse::<Timestamp>().ok());
            let modified_at = time.and_then(|time| time.as_millisecond().try_into().ok());
            // Skip folders, which web consoles store as empty objects whose keys end with a slash.
            if !key.ends_with('/') {
                self.objects.push(StoredObject { name: last_segment(key), bytes, modified_at });
            }
        }
        let dirs = children(root, "CommonPrefixes").flat_map(|node| children(node, "Prefix"));
        self.dirs.extend(dirs.filter_map(|dir| Some(last_segment(dir.text()?.trim_end_matches('/')))));
        match (text_of(root, "IsTruncated"), text_of(root, "NextContinuationToken")) {
            (Some("false"), _) => Ok(None),
            (Some(_), None) => Err(invalid("it is incomplete, and has no NextContinuationToken")),
            (_, token) => Ok(token.map(str::to_owned)),
        }
    }
}

/// Parses an error response. Keeps only the error code and the message, because the other XML elements can
/// quote the signed request, which users must not see.
pub(super) fn parse_error(head: &Parts, body: &[u8]) -> Error {
    let body = String::from_utf8_lossy(body);
    let document = Document::parse(body.trim_start()).ok();
    let field = |name| text_of(document.as_ref()?.root_element(), name);
    let header = |name: &str| head.headers.get(name)?.to_str().ok();
    let (status, code) = (head.status, field("Code"));
    let kind = match (status.as_u16(), code) {
        (_, Some("NoSuchKey")) => ErrorKind::NotFound,
        (_, Some("NoSuchBucket")) => ErrorKind::NoBucket,
        (_, Some("AccessDenied" | "AccessDeniedException")) | (403, None) => ErrorKind::Denied,
        // Do not retry 501 (not implemented) or 507 (storage full), because neither is transient.
        (501 | 507, _) => ErrorKind::Other,
        (408 | 429 | 500.., _) | (_, Some("RequestTimeout" | "IncompleteBody")) => ErrorKind::Unavailable,
        _ => ErrorKind::Other,
    };
    let mut reason = code.map_or_else(|| format!("the server returned {status}"), str::to_owned);
    // Prefer `Details`, because Google Cloud Storage puts the cause there and sends a generic `Message`.
    reason.extend(field("Details").or(field("Message")).map(|text| format!(": {text}")));
    if status.is_redirection() {
        reason += &match header("x-amz-bucket-region") {
            Some(region) => format!(" (the bucket is in the region {region})"),
            None => " (redirects are not followed; check the endpoint and the region)".to_owned(),
        };
    }
    let retry_after = header("retry-after").and_then(|seconds| seconds.parse().ok());
    Error {
        kind,
        reason: text::sanitize(&reason, MAX_REASON_CHARS),
        status: Some(status),
        retry_after: Duration::from_secs(retry_after.unwrap_or_default()),
    }
}

fn children<'a>(parent: Node<'a, 'a>, name: &'a str) -> impl Iterator<Item = Node<'a, 'a>> {
    parent.children().filter(move |node| node.tag_name().name() == name)
}

fn text_of<'a>(parent: Node<'a, 'a>, name: &'a str) -> Option<&'a str> {
    children(parent, name).next()?.text()
}

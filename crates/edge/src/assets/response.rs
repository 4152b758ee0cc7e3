//! Builds the response for an asset served from an archive.

use std::ops::Range;

use bytes::Bytes;
use http::header::{ACCEPT_RANGES, CONTENT_LENGTH, CONTENT_RANGE, HeaderMap, HeaderValue, IF_RANGE, RANGE};
use http::{Method, Response, StatusCode};

use crate::assets::body::FileBody;
use crate::client::connections::ActiveRequest;
use crate::client::responses::body::ResponseBody;
use crate::upstream::call::Call;

pub(crate) fn build(
    call: &Call,
    mut headers: HeaderMap,
    mut body: FileBody,
    active_request: ActiveRequest,
) -> Response<ResponseBody> {
    let mut status = StatusCode::OK;
    let size = body.remaining;
    if let Some(range) = parse_range(&call.headers, size).filter(|_| call.method() == Method::GET)
        && let Ok(value) = HeaderValue::try_from(format!("bytes {}-{}/{size}", range.start, range.end - 1))
    {
        status = StatusCode::PARTIAL_CONTENT;
        headers.insert(CONTENT_RANGE, value);
        body.select_range(range);
    }
    headers.insert(ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    headers.insert(CONTENT_LENGTH, HeaderValue::from(body.remaining));
    let mut response = Response::new(match *call.method() {
        Method::HEAD => ResponseBody::text(Bytes::new(), Some(active_request)),
        _ => ResponseBody::file(body, active_request),
    });
    *response.status_mut() = status;
    *response.headers_mut() = headers;
    response
}

/// Parses a `Range` header with a single byte range, as media players send. `None` means that the whole file
/// is served (RFC 9110, section 14.2).
fn parse_range(headers: &HeaderMap, size: u64) -> Option<Range<u64>> {
    let value = headers.get(RANGE).filter(|_| !headers.contains_key(IF_RANGE))?;
    let range = match value.to_str().ok()?.strip_prefix("bytes=")?.split_once('-')? {
        ("", length) => size.saturating_sub(length.parse().ok()?)..size,
        (first, "") => first.parse().ok()?..size,
        (first, last) => first.parse().ok()?..last.parse::<u64>().ok()?.saturating_add(1).min(size),
    };
    (!range.is_empty()).then_some(range)
}

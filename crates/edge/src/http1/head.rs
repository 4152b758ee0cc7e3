//! Parses request and response heads.

use bytes::Bytes;
use http::header::{
    CONNECTION, CONTENT_LENGTH, EXPECT, HeaderMap, HeaderName, HeaderValue, TRANSFER_ENCODING, UPGRADE,
};
use http::{Method, Request, Response, StatusCode, Uri, Version};
use httparse::{EMPTY_HEADER, Header, Status};
use hyper::ext::ReasonPhrase;

use crate::client::headers::contains_token;
use crate::http1::framing::Decoder;

/// Nearly all messages have at most this many headers.
const TYPICAL_HEADER_COUNT: usize = 32;
const MAX_RESPONSE_HEADERS: usize = 100;

/// Extra capacity for the headers that the edge adds to a request and to a response.
const EXTRA_REQUEST_HEADERS: usize = 8;
const EXTRA_RESPONSE_HEADERS: usize = 2;

/// Result of parsing a message head.
#[derive(Debug)]
pub(super) enum ParseResult<T> {
    Complete(T),
    /// More input is needed.
    Incomplete,
    /// The head is invalid, or the fast path does not handle it.
    Unsupported,
}

#[derive(Debug)]
pub(super) struct RequestHead {
    pub(super) request: Request<()>,
    pub(super) body_length: u64,
    /// Whether the client closes the connection after this request.
    pub(super) is_last: bool,
}

#[derive(Debug)]
pub(super) struct ResponseHead {
    pub(super) response: Response<()>,
    pub(super) decoder: Decoder,
    /// Whether the connection must close after this response.
    pub(super) is_last: bool,
}

/// Consumes a request head from `buffer`. An unsupported request is left in the buffer.
pub(super) fn parse_request(buffer: &mut Bytes) -> ParseResult<RequestHead> {
    let mut raw_headers = [EMPTY_HEADER; TYPICAL_HEADER_COUNT];
    let mut raw_request = httparse::Request::new(&mut raw_headers);
    let head_length = match raw_request.parse(buffer) {
        Ok(Status::Complete(head_length)) => head_length,
        Ok(Status::Partial) => return ParseResult::Incomplete,
        Err(_) => return ParseResult::Unsupported,
    };
    let build_head = || {
        let method = Method::from_bytes(raw_request.method?.as_bytes()).ok()?;
        let uri = Uri::from_maybe_shared(buffer.slice_ref(raw_request.path?.as_bytes())).ok()?;
        (raw_request.version? == 1 && method != Method::CONNECT).then_some(())?;
        let headers = header_map(buffer, raw_request.headers, EXTRA_REQUEST_HEADERS)?;
        let is_unsupported =
            [UPGRADE, EXPECT, TRANSFER_ENCODING].iter().any(|name| headers.contains_key(name));
        (!is_unsupported).then_some(())?;
        let body_length = request_body_length(&headers)?;
        let closes_connection = connection_has_token(&headers, "close");
        let mut request = Request::new(());
        *request.method_mut() = method;
        *request.uri_mut() = uri;
        *request.headers_mut() = headers;
        Some(RequestHead { request, body_length, is_last: closes_connection })
    };
    let Some(head) = build_head() else { return ParseResult::Unsupported };
    consume(buffer, head_length);
    ParseResult::Complete(head)
}

/// Consumes a response head from `buffer`. `method` is the method of the request.
pub(super) fn parse_response(buffer: &mut Bytes, method: &Method) -> ParseResult<ResponseHead> {
    try_parse_response::<TYPICAL_HEADER_COUNT>(buffer, method)
        .or_else(|| try_parse_response::<MAX_RESPONSE_HEADERS>(buffer, method))
        .unwrap_or(ParseResult::Unsupported)
}

/// Returns `None` if the response has more than `MAX_HEADERS` headers.
fn try_parse_response<const MAX_HEADERS: usize>(
    buffer: &mut Bytes,
    method: &Method,
) -> Option<ParseResult<ResponseHead>> {
    let mut raw_headers = [EMPTY_HEADER; MAX_HEADERS];
    let mut raw_response = httparse::Response::new(&mut raw_headers);
    let head_length = match raw_response.parse(buffer) {
        Ok(Status::Complete(head_length)) => head_length,
        Ok(Status::Partial) => return Some(ParseResult::Incomplete),
        Err(httparse::Error::TooManyHeaders) => return None,
        Err(_) => return Some(ParseResult::Unsupported),
    };
    let build_head = || {
        let status = StatusCode::from_u16(raw_response.code?).ok()?;
        let version = if raw_response.version? == 1 { Version::HTTP_11 } else { Version::HTTP_10 };
        let headers = header_map(buffer, raw_response.headers, EXTRA_RESPONSE_HEADERS)?;
        let (decoder, must_close) = response_framing(&headers, version, method, status)?;
        let keep_alive = version == Version::HTTP_11 || connection_has_token(&headers, "keep-alive");
        let closes_connection = must_close || !keep_alive || connection_has_token(&headers, "close");
        let mut response = Response::new(());
        if let Some(reason) = raw_response.reason.filter(|reason| Some(*reason) != status.canonical_reason())
        {
            response.extensions_mut().insert(ReasonPhrase::try_from(reason.as_bytes()).ok()?);
        }
        *response.status_mut() = status;
        *response.version_mut() = version;
        *response.headers_mut() = headers;
        Some(ResponseHead { response, decoder, is_last: closes_connection })
    };
    let Some(head) = build_head() else { return Some(ParseResult::Unsupported) };
    consume(buffer, head_length);
    Some(ParseResult::Complete(head))
}

/// Parses trailers. Returns `None` if they are invalid.
pub(super) fn parse_trailers(lines: &Bytes) -> Option<HeaderMap> {
    let mut header_buffer = [EMPTY_HEADER; MAX_RESPONSE_HEADERS];
    match httparse::parse_headers(lines, &mut header_buffer) {
        Ok(Status::Complete((_, raw_headers))) => header_map(lines, raw_headers, 0),
        Ok(Status::Partial) | Err(_) => None,
    }
}

/// Builds a header map whose values are slices of `text`, with capacity for `extra` more headers.
fn header_map(text: &Bytes, raw_headers: &[Header<'_>], extra: usize) -> Option<HeaderMap> {
    let mut headers = HeaderMap::with_capacity(raw_headers.len() + extra);
    for header in raw_headers {
        let name = HeaderName::from_bytes(header.name.as_bytes()).ok()?;
        headers.append(name, HeaderValue::from_maybe_shared(text.slice_ref(header.value)).ok()?);
    }
    Some(headers)
}

/// Drops the first `length` bytes of `buffer`.
fn consume(buffer: &mut Bytes, length: usize) {
    let rest = buffer.split_off(length);
    *buffer = if rest.is_empty() { Bytes::new() } else { rest };
}

/// Returns the body length, or `None` if it is invalid or ambiguous.
fn request_body_length(headers: &HeaderMap) -> Option<u64> {
    let mut lengths = headers.get_all(CONTENT_LENGTH).iter();
    let Some(length) = lengths.next() else { return Some(0) };
    lengths.next().is_none().then(|| parse_decimal(length.as_bytes()))?
}

fn parse_decimal(text: &[u8]) -> Option<u64> {
    let is_number = (1..=18).contains(&text.len()) && text.iter().all(u8::is_ascii_digit);
    is_number.then(|| text.iter().fold(0, |number, digit| number * 10 + u64::from(digit - b'0')))
}

/// Returns the body decoder and whether the connection must close afterwards, or `None` if the framing is
/// invalid (RFC 9112, section 6.3).
fn response_framing(
    headers: &HeaderMap,
    version: Version,
    method: &Method,
    status: StatusCode,
) -> Option<(Decoder, bool)> {
    if status.is_informational() || matches!(status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED) {
        return Some((Decoder::Exact(0), status == StatusCode::SWITCHING_PROTOCOLS));
    }
    if method == Method::HEAD {
        return Some((Decoder::Exact(0), false));
    }
    let has_length = headers.contains_key(CONTENT_LENGTH);
    if let Some(coding) = headers.get_all(TRANSFER_ENCODING).iter().next_back() {
        let last_coding = coding.to_str().ok()?.rsplit(',').next().unwrap_or_default();
        let is_chunked = last_coding.trim().eq_ignore_ascii_case("chunked");
        let decoder = if is_chunked { Decoder::chunked() } else { Decoder::UntilClose };
        return (version == Version::HTTP_11).then_some((decoder, has_length || !is_chunked));
    }
    if !has_length {
        return Some((Decoder::UntilClose, true));
    }
    let lines = headers.get_all(CONTENT_LENGTH).iter();
    let mut lengths = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    let length = parse_decimal(lengths.next()?.trim_ascii())?;
    lengths
        .all(|other| parse_decimal(other.trim_ascii()) == Some(length))
        .then_some((Decoder::Exact(length), false))
}

fn connection_has_token(headers: &HeaderMap, token: &str) -> bool {
    headers.get_all(CONNECTION).iter().any(|line| contains_token(line, token))
}

#[cfg(test)]
mod tests;

//! Parses request and response heads.

use std::mem::MaybeUninit;

use bytes::Bytes;
use http::header::{
    CONNECTION, CONTENT_LENGTH, EXPECT, HeaderMap, HeaderName, HeaderValue, TE, TRANSFER_ENCODING, UPGRADE,
};
use http::{Method, Request, Response, StatusCode, Uri, Version};
use httparse::{EMPTY_HEADER, Header, ParserConfig, Status};
use hyper::ext::ReasonPhrase;
use thiserror::Error;

use crate::client::headers::contains_token;
use crate::http1::framing::Decoder;

/// Nearly all messages have at most this many headers.
const TYPICAL_HEADER_COUNT: usize = 32;
/// Limits of a response head. They keep it within what a `HeaderMap` holds and a peer edge accepts.
pub(crate) const MAX_RESPONSE_HEADERS: usize = 4096;
const MAX_RESPONSE_HEAD_BYTES: usize = 256 * 1024;

/// Extra capacity for the headers that the edge adds to a request and to a response.
const EXTRA_REQUEST_HEADERS: usize = 2;
const EXTRA_RESPONSE_HEADERS: usize = 2;

/// Result of parsing a request head.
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
    pub(super) accepts_trailers: bool,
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

/// Why an application's response cannot be forwarded.
#[derive(Debug, Error)]
pub(super) enum BadResponse {
    #[error("its response head exceeds {MAX_RESPONSE_HEADERS} lines or {} KiB", MAX_RESPONSE_HEAD_BYTES / 1024)]
    TooLarge,
    #[error("invalid HTTP response: {0}")]
    Syntax(httparse::Error),
    #[error("invalid HTTP response: malformed or contradictory Content-Length or Transfer-Encoding")]
    Framing,
}

/// Records which framing and connection headers a message has. One pass over the header names is cheaper than
/// a separate lookup for each header.
#[derive(Default)]
struct Present {
    connection: bool,
    content_length: bool,
    te: bool,
    transfer_encoding: bool,
    upgrade_or_expect: bool,
}

impl Present {
    fn of(headers: &HeaderMap) -> Self {
        let mut present = Self::default();
        for name in headers.keys() {
            match *name {
                CONNECTION => present.connection = true,
                CONTENT_LENGTH => present.content_length = true,
                TE => present.te = true,
                TRANSFER_ENCODING => present.transfer_encoding = true,
                UPGRADE | EXPECT => present.upgrade_or_expect = true,
                _ => {}
            }
        }
        present
    }
}

/// Consumes a request head from `buffer`. An unsupported request is left in the buffer.
pub(super) fn parse_request(buffer: &mut Bytes) -> ParseResult<RequestHead> {
    let mut raw_headers = [MaybeUninit::uninit(); TYPICAL_HEADER_COUNT];
    let mut raw_request = httparse::Request::new(&mut []);
    let head_length = match raw_request.parse_with_uninit_headers(buffer, &mut raw_headers) {
        Ok(Status::Complete(head_length)) => head_length,
        Ok(Status::Partial) => return ParseResult::Incomplete,
        Err(_) => return ParseResult::Unsupported,
    };
    let build_head = || {
        let method = Method::from_bytes(raw_request.method?.as_bytes()).ok()?;
        let uri = Uri::from_maybe_shared(buffer.slice_ref(raw_request.path?.as_bytes())).ok()?;
        (raw_request.version? == 1 && method != Method::CONNECT).then_some(())?;
        let headers = header_map(buffer, raw_request.headers, EXTRA_REQUEST_HEADERS, |_| false)?;
        let present = Present::of(&headers);
        (!present.upgrade_or_expect && !present.transfer_encoding).then_some(())?;
        let body_length = if present.content_length { request_body_length(&headers)? } else { 0 };
        let is_last = present.connection && connection_has_token(&headers, "close");
        let accepts_trailers =
            present.te && headers.get_all(TE).iter().any(|te| contains_token(te, "trailers"));
        let mut request = Request::new(());
        *request.method_mut() = method;
        *request.uri_mut() = uri;
        *request.headers_mut() = headers;
        Some(RequestHead { request, body_length, accepts_trailers, is_last })
    };
    let Some(head) = build_head() else { return ParseResult::Unsupported };
    consume(buffer, head_length);
    ParseResult::Complete(head)
}

/// Consumes a response head from `buffer`, or returns `None` if more input is needed. `method` is the method of
/// the request.
pub(super) fn parse_response(
    buffer: &mut Bytes,
    method: &Method,
) -> Result<Option<ResponseHead>, BadResponse> {
    let mut typical_headers = [MaybeUninit::uninit(); TYPICAL_HEADER_COUNT];
    let mut raw_response = httparse::Response::new(&mut []);
    let config = ParserConfig::default();
    let parsed =
        match config.parse_response_with_uninit_headers(&mut raw_response, buffer, &mut typical_headers) {
            Ok(Status::Complete(length)) => {
                // Skip `Connection: keep-alive`, which many servers send although it is the default in
                // HTTP/1.1. Skipping it here is cheaper than removing it from the header map later.
                let is_default = |header: &Header<'_>| {
                    raw_response.version == Some(1)
                        && header.value == b"keep-alive"
                        && header.name.eq_ignore_ascii_case("connection")
                };
                let headers = header_map(buffer, raw_response.headers, EXTRA_RESPONSE_HEADERS, is_default);
                let headers = headers.ok_or(BadResponse::Syntax(httparse::Error::HeaderName))?;
                Some((response_head(&raw_response, headers, method)?, length))
            }
            Ok(Status::Partial) => None,
            Err(_) => parse_unusual_response(buffer, method)?,
        };
    if parsed.as_ref().map_or(buffer.len(), |(_, length)| *length) > MAX_RESPONSE_HEAD_BYTES {
        return Err(BadResponse::TooLarge);
    }
    let Some((head, length)) = parsed else { return Ok(None) };
    consume(buffer, length);
    Ok(Some(head))
}

/// Parses a response head that has many lines, folded lines or whitespace before a colon, and returns it with
/// its length. A proxy must repair the latter two (RFC 9112, sections 5.1 and 5.2). Framing headers are not
/// repaired: a wrong guess would pass part of this response to the next client.
#[cold]
fn parse_unusual_response(
    text: &Bytes,
    method: &Method,
) -> Result<Option<(ResponseHead, usize)>, BadResponse> {
    let mut header_buffer = header_buffer(text);
    let mut raw_response = httparse::Response::new(&mut header_buffer);
    let result = ParserConfig::default()
        .allow_spaces_after_header_name_in_responses(true)
        .allow_obsolete_multiline_headers_in_responses(true)
        .parse_response(&mut raw_response, text);
    let length = match result {
        Ok(Status::Complete(length)) => length,
        Ok(Status::Partial) => return Ok(None),
        Err(httparse::Error::TooManyHeaders) => return Err(BadResponse::TooLarge),
        Err(error) => return Err(BadResponse::Syntax(error)),
    };
    let mut headers = HeaderMap::with_capacity(raw_response.headers.len() + EXTRA_RESPONSE_HEADERS);
    for header in raw_response.headers.iter() {
        let name = HeaderName::from_bytes(header.name.as_bytes())
            .map_err(|_| BadResponse::Syntax(httparse::Error::HeaderName))?;
        let name_end = header.name.as_ptr().addr() - text.as_ptr().addr() + header.name.len();
        let mut lines_after_name = text[name_end..].split(|byte| *byte == b'\n');
        let is_malformed = lines_after_name.next().and_then(<[u8]>::first) != Some(&b':')
            || matches!(lines_after_name.next(), Some([b' ' | b'\t', ..]));
        if is_malformed && (name == CONTENT_LENGTH || name == TRANSFER_ENCODING) {
            return Err(BadResponse::Framing);
        }
        let lines: Vec<_> = header.value.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii).collect();
        let value = HeaderValue::from_bytes(lines.join(&b' ').trim_ascii())
            .map_err(|_| BadResponse::Syntax(httparse::Error::HeaderValue))?;
        headers.append(name, value);
    }
    Ok(Some((response_head(&raw_response, headers, method)?, length)))
}

fn response_head(
    raw_response: &httparse::Response<'_, '_>,
    headers: HeaderMap,
    method: &Method,
) -> Result<ResponseHead, BadResponse> {
    let bad_status = || BadResponse::Syntax(httparse::Error::Status);
    let status = raw_response.code.and_then(|code| StatusCode::from_u16(code).ok()).ok_or_else(bad_status)?;
    let version = if raw_response.version == Some(1) { Version::HTTP_11 } else { Version::HTTP_10 };
    let present = Present::of(&headers);
    let (decoder, must_close) =
        response_framing((&headers, &present), version, method, status).ok_or(BadResponse::Framing)?;
    let keep_alive = version == Version::HTTP_11 || connection_has_token(&headers, "keep-alive");
    let closes_connection =
        must_close || !keep_alive || present.connection && connection_has_token(&headers, "close");
    let mut response = Response::new(());
    if let Some(reason) = raw_response.reason.filter(|reason| Some(*reason) != status.canonical_reason()) {
        let reason = ReasonPhrase::try_from(reason.as_bytes()).map_err(|_| bad_status())?;
        response.extensions_mut().insert(reason);
    }
    *response.status_mut() = status;
    *response.version_mut() = version;
    *response.headers_mut() = headers;
    Ok(ResponseHead { response, decoder, is_last: closes_connection })
}

/// Parses trailers. Returns `None` if they are invalid.
pub(super) fn parse_trailers(lines: &Bytes) -> Option<HeaderMap> {
    match httparse::parse_headers(lines, &mut header_buffer(lines)) {
        Ok(Status::Complete((_, raw_headers))) => header_map(lines, raw_headers, 0, |_| false),
        Ok(Status::Partial) | Err(_) => None,
    }
}

/// Returns space for as many headers as `text` has lines, up to the limit.
fn header_buffer(text: &[u8]) -> Vec<Header<'_>> {
    vec![EMPTY_HEADER; text.iter().filter(|byte| **byte == b'\n').take(MAX_RESPONSE_HEADERS).count()]
}

/// Builds a header map whose values are slices of `text`, with capacity for `extra` more headers.
fn header_map(
    text: &Bytes,
    raw_headers: &[Header<'_>],
    extra: usize,
    is_left_out: impl Fn(&Header<'_>) -> bool,
) -> Option<HeaderMap> {
    let mut headers = HeaderMap::with_capacity(raw_headers.len() + extra);
    for header in raw_headers.iter().filter(|header| !is_left_out(header)) {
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
    (headers, present): (&HeaderMap, &Present),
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
    let has_length = present.content_length;
    if present.transfer_encoding {
        let coding = headers.get_all(TRANSFER_ENCODING).iter().next_back()?;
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

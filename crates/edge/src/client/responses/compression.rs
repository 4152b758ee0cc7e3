//! Gzip compression of responses, for applications that enable it.
//!
//! Each chunk is flushed as it arrives, so server-sent events and streamed responses are not delayed.

use std::io::{self, Write};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::header::{
    ACCEPT_ENCODING, ACCEPT_RANGES, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE,
    CONTENT_TYPE, ETAG, HeaderMap, HeaderValue, IF_NONE_MATCH, VARY,
};
use http::{Method, Request, Response, StatusCode};
use http_body::{Body, Frame, SizeHint};

use super::body::ResponseBody;
use crate::client::headers::contains_token;
use crate::routing::lookup::RouteLookup;
use crate::upstream::upload::BodyError;
use crate::worker::Worker;

/// Responses smaller than this are not worth compressing.
const MIN_COMPRESS_BYTES: u64 = 1024;
const GZIP: &str = "gzip";

/// What a request says about the compression of its response.
#[derive(Debug)]
pub(crate) struct Negotiation {
    accepts_gzip: bool,
    if_none_match: Option<HeaderValue>,
}

/// Returns `None` if compression is disabled for the route.
pub(crate) fn negotiate<B>(
    worker: &Worker,
    lookup: &RouteLookup<'_>,
    request: &Request<B>,
) -> Option<Negotiation> {
    let is_enabled =
        |route: &crate::routing::table::Route| route.options.as_ref().is_some_and(|options| options.compress);
    worker.with_route(lookup, is_enabled).filter(|is_enabled| *is_enabled)?;
    Some(Negotiation {
        accepts_gzip: request.method() != Method::HEAD && accepts_gzip(request.headers()),
        if_none_match: request.headers().get(IF_NONE_MATCH).cloned(),
    })
}

/// Whether `Accept-Encoding` allows gzip (RFC 9110, section 12.5.3).
fn accepts_gzip(headers: &HeaderMap) -> bool {
    let allows_coding = |name: &str| {
        let lines = headers.get_all(ACCEPT_ENCODING).iter().filter_map(|line| line.to_str().ok());
        let mut items = lines.flat_map(|line| line.split(','));
        items.find_map(|item| {
            let mut parts = item.split(';').map(str::trim);
            parts.next().filter(|coding| coding.eq_ignore_ascii_case(name))?;
            let quality_value =
                parts.find_map(|part| part.strip_prefix("q=").or_else(|| part.strip_prefix("Q=")));
            Some(quality_value.is_none_or(|weight| weight.parse::<f32>().is_ok_and(|weight| weight > 0.0)))
        })
    };
    allows_coding(GZIP).or_else(|| allows_coding("*")).unwrap_or(false)
}

/// Compresses the response if the client accepts gzip and the content is compressible.
pub(crate) fn compress(
    negotiation: Option<Negotiation>,
    mut response: Response<ResponseBody>,
) -> Response<OutgoingBody> {
    let Some(negotiation) = negotiation else { return response.map(OutgoingBody::Plain) };
    if response.status() == StatusCode::NOT_MODIFIED {
        match_stored_response(&negotiation, response.headers_mut());
    }
    if !is_compressible(&response) {
        return response.map(OutgoingBody::Plain);
    }
    let headers = response.headers_mut();
    add_vary(headers);
    if !negotiation.accepts_gzip {
        return response.map(OutgoingBody::Plain);
    }
    headers.insert(CONTENT_ENCODING, HeaderValue::from_static(GZIP));
    headers.remove(CONTENT_LENGTH);
    headers.remove(ACCEPT_RANGES);
    weaken_etag(headers);
    response.map(|inner| {
        let encoder = GzEncoder::new(Vec::new(), Compression::fast());
        OutgoingBody::Gzip(Box::new(GzipBody { inner, encoder: Some(encoder), trailers: None }))
    })
}

/// Gives a 304 the `ETag` and `Vary` of the response that it confirms (RFC 9110, section 15.4.5). A 304 shows
/// neither type nor size, but a client that accepts gzip has the strong tag only if the edge compressed nothing.
fn match_stored_response(negotiation: &Negotiation, headers: &mut HeaderMap) {
    let strong_tag = headers.get(ETAG).and_then(|tag| tag.to_str().ok()).filter(|tag| tag.starts_with('"'));
    let stored_tags = negotiation.if_none_match.as_ref();
    let has_strong_tag = stored_tags.zip(strong_tag).is_some_and(|(tags, tag)| contains_token(tags, tag));
    if !negotiation.accepts_gzip {
        add_vary(headers);
    } else if !has_strong_tag {
        add_vary(headers);
        weaken_etag(headers);
    }
}

fn add_vary(headers: &mut HeaderMap) {
    if !headers.get_all(VARY).iter().any(|line| contains_token(line, ACCEPT_ENCODING.as_str())) {
        headers.append(VARY, ACCEPT_ENCODING.into());
    }
}

/// Marks the `ETag` as weak, because compression changes the bytes but not the content.
fn weaken_etag(headers: &mut HeaderMap) {
    let etag = headers.get(ETAG).filter(|tag| tag.as_bytes().starts_with(b"\""));
    if let Some(etag) = etag.and_then(|tag| HeaderValue::from_bytes(&[b"W/", tag.as_bytes()].concat()).ok()) {
        headers.insert(ETAG, etag);
    }
}

fn is_compressible(response: &Response<ResponseBody>) -> bool {
    let headers = response.headers();
    let header_text =
        |name| headers.get(name).and_then(|value: &HeaderValue| value.to_str().ok()).unwrap_or_default();
    let media_type =
        header_text(CONTENT_TYPE).split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    let is_text = media_type.starts_with("text/")
        || media_type.ends_with("json")
        || media_type.ends_with("xml")
        || media_type.ends_with("javascript")
        || matches!(media_type.as_str(), "application/wasm" | "font/ttf" | "font/otf");
    let status = response.status();
    is_text
        && (status.is_success() || status.is_client_error() || status.is_server_error())
        && !headers.contains_key(CONTENT_ENCODING)
        && !headers.contains_key(CONTENT_RANGE)
        && !header_text(CACHE_CONTROL).contains("no-transform")
        && !response.body().is_end_stream()
        && response.body().size_hint().exact().is_none_or(|bytes| bytes >= MIN_COMPRESS_BYTES)
}

/// The body sent to a client, compressed or not.
#[expect(
    clippy::large_enum_variant,
    reason = "nearly all responses are uncompressed, and boxing would add an allocation to each"
)]
#[derive(Debug)]
pub(crate) enum OutgoingBody {
    Plain(ResponseBody),
    Gzip(Box<GzipBody>),
}

/// A response body that is compressed chunk by chunk.
#[derive(Debug)]
pub(crate) struct GzipBody {
    inner: ResponseBody,
    /// `None` once the gzip stream is finished.
    encoder: Option<GzEncoder<Vec<u8>>>,
    trailers: Option<HeaderMap>,
}

impl GzipBody {
    /// Finishes the gzip stream and returns its remaining bytes.
    fn finish(&mut self) -> Result<Bytes, BodyError> {
        let final_bytes = self.encoder.take().map(GzEncoder::finish).transpose()?;
        Ok(final_bytes.unwrap_or_default().into())
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        loop {
            let Some(encoder) = &mut self.encoder else {
                return Poll::Ready(self.trailers.take().map(|trailers| Ok(Frame::trailers(trailers))));
            };
            let frame = match ready!(Pin::new(&mut self.inner).poll_frame(cx)) {
                Some(Ok(frame)) => frame,
                Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                None => return Poll::Ready(Some(self.finish().map(Frame::data))),
            };
            match frame.into_data() {
                Ok(data) => {
                    let compressed_bytes = compress_chunk(encoder, &data)?;
                    if !compressed_bytes.is_empty() {
                        return Poll::Ready(Some(Ok(Frame::data(compressed_bytes.into()))));
                    }
                }
                Err(frame) => {
                    self.trailers = frame.into_trailers().ok();
                    return Poll::Ready(Some(self.finish().map(Frame::data)));
                }
            }
        }
    }
}

/// Returns the bytes from which a client can decode all of `data`.
fn compress_chunk(encoder: &mut GzEncoder<Vec<u8>>, data: &[u8]) -> io::Result<Vec<u8>> {
    encoder.write_all(data)?;
    // If the encoder's output buffer is full, the first flush only empties that buffer.
    encoder.flush()?;
    encoder.flush()?;
    Ok(std::mem::take(encoder.get_mut()))
}

impl Body for OutgoingBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        match self.get_mut() {
            Self::Plain(body) => Pin::new(body).poll_frame(cx),
            Self::Gzip(body) => body.poll(cx),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Plain(body) => body.is_end_stream(),
            Self::Gzip(body) => body.encoder.is_none() && body.trailers.is_none(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Plain(body) => body.size_hint(),
            Self::Gzip(_) => SizeHint::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::Compression;
    use flate2::write::{GzDecoder, GzEncoder};
    use http::header::{ACCEPT_ENCODING, HeaderMap, HeaderValue};
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::{accepts_gzip, compress_chunk};

    #[test]
    fn each_chunk_can_be_decoded_before_the_next() {
        // Data that hardly compresses fills the encoder's output buffer.
        let data: Vec<u8> = StdRng::seed_from_u64(1).random_iter().take(256_000).collect();
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        let mut decoder = GzDecoder::new(Vec::new());
        for length in (1..data.len()).step_by(3_001) {
            decoder.write_all(&compress_chunk(&mut encoder, &data[..length]).unwrap()).unwrap();
            decoder.flush().unwrap();
            assert!(std::mem::take(decoder.get_mut()) == data[..length], "a chunk of {length} bytes");
        }
    }

    #[test]
    fn parses_accept_encoding() {
        for (line, expected) in [
            ("gzip, deflate, br", true),
            ("br;q=1.0, GZIP ; q=0.5", true),
            ("gzip;q=0", false),
            ("*", true),
            ("gzip;q=0.0, *", false),
            ("br", false),
            ("", false),
        ] {
            let headers = HeaderMap::from_iter([(ACCEPT_ENCODING, HeaderValue::from_static(line))]);
            assert_eq!(accepts_gzip(&headers), expected, "{line:?}");
        }
        assert!(!accepts_gzip(&HeaderMap::new()));
    }
}

//! Percent-encodes the characters of a request target that scripts send unescaped, but that a [`http::Uri`]
//! cannot hold.

use std::io::Write;

use bytes::Bytes;
use http::uri::PathAndQuery;

/// Repairs the target of the request at the start of `buffer`, and returns whether that changed it.
///
/// Whitespace and control characters are never touched, so the request line splits into the same parts, and
/// the usual parsers still reject whatever else is wrong with it.
#[cold]
pub(super) fn escape(buffer: &mut Bytes) -> bool {
    let mut words = buffer.trim_ascii_start().splitn(3, u8::is_ascii_whitespace);
    let (Some(_method), Some(target), Some(rest)) = (words.next(), words.next(), words.next()) else {
        return false;
    };
    if !target.starts_with(b"/") || PathAndQuery::try_from(target).is_ok() {
        return false;
    }
    let end = buffer.len() - rest.len() - 1;
    let mut escaped = buffer[..end - target.len()].to_vec();
    for &byte in target {
        if matches!(byte, b'"' | b'<' | b'>' | b'`' | 0x80..) {
            // Writing to memory cannot fail.
            let _ = write!(escaped, "%{byte:02X}");
        } else {
            escaped.push(byte);
        }
    }
    if escaped.len() == end {
        return false;
    }
    escaped.extend_from_slice(&buffer[end..]);
    *buffer = escaped.into();
    true
}

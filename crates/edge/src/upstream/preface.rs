//! Detects whether a server sends the HTTP/2 connection preface, and reads its concurrent stream limit.
//!
//! No request is sent before the preface arrives, because a server that speaks another protocol could
//! misinterpret it.

use tokio::sync::oneshot;

use super::observed::{IoObserver, ObservedIo};

const FRAME_HEADER_BYTES: usize = 9;
const SETTINGS_FRAME: u8 = 4;
const ACK_FLAG: u8 = 1;
/// The HTTP/2 setting ID of `SETTINGS_MAX_CONCURRENT_STREAMS`.
const MAX_CONCURRENT_STREAMS_ID: [u8; 2] = [0, 3];
/// A first frame longer than this is not treated as an HTTP/2 preface.
const MAX_SETTINGS_BYTES: usize = 4096;

/// The protocol indicated by a server's first bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Preface {
    /// HTTP/2, with this concurrent stream limit.
    Http2(usize),
    /// An unrecognized protocol.
    Other,
}

/// Inspects a connection's first bytes for the HTTP/2 server preface.
#[derive(Debug)]
pub(crate) struct PrefaceSniffer {
    buffer: Vec<u8>,
    tx: Option<oneshot::Sender<Preface>>,
}

impl PrefaceSniffer {
    /// Wraps `io`. The receiver yields the preface, or an error if the connection is dropped first.
    pub(crate) fn wrap<T>(io: T) -> (ObservedIo<T, Self>, oneshot::Receiver<Preface>) {
        let (tx, rx) = oneshot::channel();
        (ObservedIo { io, observer: Self { buffer: Vec::new(), tx: Some(tx) } }, rx)
    }
}

impl IoObserver for PrefaceSniffer {
    fn on_read(&mut self, bytes: &[u8]) {
        if self.tx.is_none() {
            return;
        }
        self.buffer.extend(bytes);
        if let Some(preface) = parse_preface(&self.buffer) {
            self.buffer = Vec::new();
            if let Some(tx) = self.tx.take() {
                let _ = tx.send(preface);
            }
        }
    }
}

/// Parses the server preface. Returns `None` if more bytes are needed.
fn parse_preface(bytes: &[u8]) -> Option<Preface> {
    let (head, rest) = bytes.split_at_checked(FRAME_HEADER_BYTES)?;
    let length = usize::from(head[0]) << 16 | usize::from(head[1]) << 8 | usize::from(head[2]);
    if head[3] != SETTINGS_FRAME
        || head[4] & ACK_FLAG != 0
        || head[5..] != [0; 4]
        || length > MAX_SETTINGS_BYTES
    {
        return Some(Preface::Other);
    }
    let settings = rest.get(..length)?;
    let limit_setting =
        settings.as_chunks::<6>().0.iter().rfind(|setting| setting[..2] == MAX_CONCURRENT_STREAMS_ID);
    let max_streams = limit_setting.map(|[_, _, value @ ..]| u32::from_be_bytes(*value));
    Some(Preface::Http2(max_streams.map_or(usize::MAX, |n| usize::try_from(n).unwrap_or(usize::MAX))))
}

#[cfg(test)]
mod tests {
    use super::{Preface, parse_preface};

    #[test]
    fn parses_server_preface() {
        assert_eq!(parse_preface(b"\0\0\0\x04\0\0\0\0\0"), Some(Preface::Http2(usize::MAX)));
        let frame = b"\0\0\x0c\x04\0\0\0\0\0\0\x04\0\0\xff\xff\0\x03\0\0\0\x07";
        assert_eq!(parse_preface(frame), Some(Preface::Http2(7)));
        for n in 0..frame.len() {
            assert_eq!(parse_preface(&frame[..n]), None, "{n} bytes");
        }
        for non_preface in
            [&b"HTTP/1.1 400 Bad Request\r\n"[..], b"\0\0\0\x04\x01\0\0\0\0", b"\0\0\0\x04\0\0\0\0\x01"]
        {
            assert_eq!(parse_preface(non_preface), Some(Preface::Other), "{non_preface:?}");
        }
    }
}

//! An incoming message body, read either by hyper or by the fast path.

use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};

use super::buffered::{BodyState, BufferedConn};
use crate::client::connections::half_close::WatchedBody;
use crate::client::requests::upload_buffer::BufferedBody;
use crate::client::responses::download_buffer::BufferedDownload;
use crate::http1::framing::{DecodeResult, Decoder};
use crate::upstream::upload::BodyError;

#[derive(Debug)]
pub(crate) enum Incoming {
    Hyper(hyper::body::Incoming),
    FastPath(BodyReader),
    Watched(Box<WatchedBody>),
    Buffered(Box<BufferedBody>),
    Download(Box<BufferedDownload>),
}

impl From<hyper::body::Incoming> for Incoming {
    fn from(incoming: hyper::body::Incoming) -> Self {
        Self::Hyper(incoming)
    }
}

impl Incoming {
    pub(crate) fn empty() -> Self {
        Self::FastPath(BodyReader::empty())
    }

    /// Whether the rest of the body is known to have been received already, so that reading it will not wait.
    pub(crate) fn has_arrived(&self) -> bool {
        match self {
            Self::FastPath(BodyReader { decoder: Decoder::Exact(remaining), conn: Some(conn) }) => {
                conn.with_buffer(|buffer| buffer.len() as u64 >= *remaining)
            }
            _ => self.is_end_stream(),
        }
    }
}

impl Body for Incoming {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        match self.get_mut() {
            Self::Hyper(incoming) => {
                Pin::new(incoming).poll_frame(cx).map(|frame| frame.map(|frame| frame.map_err(Into::into)))
            }
            Self::FastPath(reader) => reader.poll(cx).map(Result::transpose),
            Self::Watched(watched) => watched.poll(cx),
            Self::Buffered(body) => body.poll(cx),
            Self::Download(body) => body.poll(cx),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Hyper(incoming) => incoming.is_end_stream(),
            Self::FastPath(reader) => reader.decoder.is_done(),
            Self::Watched(watched) => watched.body.is_end_stream(),
            Self::Buffered(body) => body.is_end_stream(),
            Self::Download(body) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Hyper(incoming) => incoming.size_hint(),
            Self::FastPath(reader) => {
                reader.decoder.exact_length().map_or_else(SizeHint::default, SizeHint::with_exact)
            }
            Self::Watched(watched) => watched.body.size_hint(),
            Self::Buffered(body) => body.size_hint(),
            Self::Download(body) => body.size_hint(),
        }
    }
}

/// Reads a body from a connection. `conn` is `None` if the body is empty or fully read.
#[derive(Debug)]
pub(crate) struct BodyReader {
    decoder: Decoder,
    conn: Option<Rc<BufferedConn>>,
}

impl BodyReader {
    pub(super) fn new(decoder: Decoder, conn: Rc<BufferedConn>) -> Self {
        if decoder.is_done() {
            return Self { decoder, conn: None };
        }
        conn.set_body_state(BodyState::Reading);
        Self { decoder, conn: Some(conn) }
    }

    pub(super) fn empty() -> Self {
        Self { decoder: Decoder::Exact(0), conn: None }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Frame<Bytes>>, BodyError>> {
        let Some(conn) = &self.conn else { return Poll::Ready(Ok(None)) };
        let frame = loop {
            match conn.with_buffer(|buffer| self.decoder.decode(buffer))? {
                DecodeResult::Data(data) => break Some(Frame::data(data)),
                DecodeResult::Trailers(trailers) => break Some(Frame::trailers(trailers)),
                DecodeResult::Done => break None,
                DecodeResult::Incomplete => {}
            }
            if !ready!(conn.poll_fill(cx))? {
                if matches!(self.decoder, Decoder::UntilClose) {
                    self.decoder = Decoder::Exact(0);
                    break None;
                }
                let message = "connection closed before the end of the body";
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::UnexpectedEof, message).into()));
            }
        };
        if self.decoder.is_done() {
            conn.set_body_state(BodyState::Complete);
            self.conn = None;
        }
        Poll::Ready(Ok(frame))
    }
}

impl Drop for BodyReader {
    fn drop(&mut self) {
        let Some(conn) = &self.conn else { return };
        // Skip buffered body data, so that the connection can be reused.
        let is_complete = conn.with_buffer(|buffer| {
            loop {
                match self.decoder.decode(buffer) {
                    Ok(DecodeResult::Data(_) | DecodeResult::Trailers(_)) => {}
                    Ok(DecodeResult::Done) => return true,
                    Ok(DecodeResult::Incomplete) | Err(_) => return false,
                }
            }
        });
        conn.set_body_state(if is_complete { BodyState::Complete } else { BodyState::Abandoned });
    }
}

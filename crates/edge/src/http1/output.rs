//! Writes an outgoing message. Small body chunks are coalesced; large ones are written without copying.

use std::io::{self, Write};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::HeaderMap;
use http_body::Body;

use super::buffered::{BufferedConn, Stream};
use super::encode::{Framing, write_header};
use crate::process::buffers;
use crate::upstream::upload::BodyError;

/// Chunks up to this size are copied into the write buffer. The buffer is flushed when it reaches this size.
const MAX_COPY_BYTES: usize = 8 * 1024;
const FLUSH_THRESHOLD_BYTES: usize = 16 * 1024;

/// Why a message could not be written completely.
#[derive(Debug)]
pub(super) enum WriteError {
    Connection,
    /// The body returned an error or ended early.
    Body(BodyError),
}

/// Writes one HTTP/1.1 message.
#[derive(Debug)]
pub(super) struct MessageWriter {
    framing: Framing,
    buffer: Vec<u8>,
    /// Bytes of `buffer` already written.
    written_bytes: usize,
    /// A large chunk to write after `buffer`, and the framing bytes that follow it.
    large_chunk: Bytes,
    suffix: &'static [u8],
    /// Whether the last write is unfinished. TLS may hold its end, although nothing is left here.
    is_blocked: bool,
    is_complete: bool,
    /// Whether the other end has asked to close the connection after this message.
    close_after: bool,
}

impl MessageWriter {
    /// Starts a message with the head that `write_head` produces.
    pub(super) fn new(write_head: impl FnOnce(&mut Vec<u8>) -> Framing) -> Self {
        let mut buffer = buffers::take_write_buffer();
        let framing = write_head(&mut buffer);
        let is_complete = matches!(framing, Framing::Empty);
        Self {
            framing,
            buffer,
            written_bytes: 0,
            large_chunk: Bytes::new(),
            suffix: b"",
            is_blocked: false,
            is_complete,
            close_after: false,
        }
    }

    pub(super) fn with_close(mut self, close_after: bool) -> Self {
        self.close_after = close_after;
        self
    }

    /// Whether any bytes have been written.
    pub(super) fn has_written(&self) -> bool {
        self.written_bytes > 0
    }

    /// Writes all pending data.
    pub(super) fn poll_write<S: Stream + ?Sized>(
        &mut self,
        conn: &BufferedConn<S>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        if self.buffer.is_empty() && self.large_chunk.is_empty() && !self.is_blocked {
            return Poll::Ready(Ok(()));
        }
        let mut unwritten_bytes = &self.buffer[self.written_bytes..];
        let result = conn.poll_write(cx, &mut unwritten_bytes, &mut self.large_chunk, &mut self.suffix);
        self.written_bytes = self.buffer.len() - unwritten_bytes.len();
        self.is_blocked = result.is_pending();
        ready!(result)?;
        self.buffer.clear();
        self.written_bytes = 0;
        Poll::Ready(Ok(()))
    }

    /// Writes the rest of the message.
    pub(super) fn poll<S: Stream + ?Sized, B: Body<Data = Bytes, Error = BodyError> + Unpin>(
        &mut self,
        body: &mut B,
        conn: &BufferedConn<S>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), WriteError>> {
        loop {
            if self.is_complete && self.close_after && self.large_chunk.is_empty() {
                // Anything left unwritten takes the normal path below, which also reports errors.
                self.written_bytes += conn.try_write_last(&self.buffer[self.written_bytes..]);
                self.close_after = false;
            }
            let has_large_chunk = !self.large_chunk.is_empty() || !self.suffix.is_empty();
            if self.is_complete || has_large_chunk || self.buffer.len() > FLUSH_THRESHOLD_BYTES {
                ready!(self.poll_write(conn, cx)).map_err(|_| WriteError::Connection)?;
                if self.is_complete {
                    return Poll::Ready(Ok(()));
                }
            }
            match Pin::new(&mut *body).poll_frame(cx) {
                Poll::Ready(Some(Ok(frame))) => match frame.into_data() {
                    Ok(data) => self.push_data(data),
                    Err(frame) => self.finish(frame.into_trailers().ok())?,
                },
                Poll::Ready(Some(Err(error))) => return Poll::Ready(Err(WriteError::Body(error))),
                Poll::Ready(None) => self.finish(None)?,
                Poll::Pending => {
                    // Flush what has arrived so far instead of waiting for more.
                    ready!(self.poll_write(conn, cx)).map_err(|_| WriteError::Connection)?;
                    // Return the buffer to the pool while waiting.
                    buffers::recycle(std::mem::take(&mut self.buffer));
                    return Poll::Pending;
                }
            }
        }
    }

    fn push_data(&mut self, mut data: Bytes) {
        if data.is_empty() {
            return;
        }
        if self.buffer.capacity() == 0 {
            self.buffer = buffers::take_write_buffer();
        }
        match &mut self.framing {
            Framing::Empty => return,
            Framing::Exact(remaining) => {
                data.truncate(usize::try_from(*remaining).unwrap_or(usize::MAX));
                *remaining -= data.len() as u64;
                self.is_complete = *remaining == 0;
            }
            Framing::Chunked(_) => {
                // Writing to memory cannot fail.
                let _ = write!(self.buffer, "{:x}\r\n", data.len());
                self.suffix = b"\r\n";
            }
        }
        if data.len() > MAX_COPY_BYTES {
            self.large_chunk = data;
        } else {
            self.buffer.extend_from_slice(&data);
            self.buffer.extend_from_slice(std::mem::take(&mut self.suffix));
        }
    }

    fn finish(&mut self, trailers: Option<HeaderMap>) -> Result<(), WriteError> {
        match &self.framing {
            // An HTTP/2 client may end an empty body in a separate frame.
            Framing::Empty | Framing::Exact(0) => {}
            Framing::Exact(_) => {
                let message = "the body is shorter than its Content-Length";
                return Err(WriteError::Body(message.into()));
            }
            Framing::Chunked(declared_trailers) => {
                self.buffer.extend_from_slice(b"0\r\n");
                for (name, value) in trailers.iter().flatten() {
                    if declared_trailers.contains(name) {
                        write_header(&mut self.buffer, name.as_str(), value.as_bytes());
                    }
                }
                self.buffer.extend_from_slice(b"\r\n");
            }
        }
        self.is_complete = true;
        Ok(())
    }
}

impl Drop for MessageWriter {
    fn drop(&mut self) {
        buffers::recycle(std::mem::take(&mut self.buffer));
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::io;

    use bytes::Bytes;
    use futures_util::stream;
    use http_body::Frame;
    use http_body_util::StreamBody;
    use tokio::io::{AsyncReadExt, BufWriter, DuplexStream, duplex};

    use super::{BufferedConn, Framing, MAX_COPY_BYTES, MessageWriter, Stream};

    const CHUNK_BYTES: usize = MAX_COPY_BYTES + 1;

    impl Stream for BufWriter<DuplexStream> {
        fn try_write_last(&self, _: &[u8]) -> io::Result<usize> {
            Err(io::ErrorKind::Unsupported.into())
        }
    }

    /// Returns what arrives of a body of two chunks. The `BufWriter` holds bytes back until a flush, as TLS does.
    async fn transmit(framing: Framing, socket_bytes: usize, held_bytes: usize) -> String {
        let (near, mut far) = duplex(socket_bytes);
        let write = async move {
            let conn = BufferedConn::new(BufWriter::with_capacity(held_bytes, near), Bytes::new());
            let chunks = ["a", "b"].map(|letter| Ok(Frame::data(Bytes::from(letter.repeat(CHUNK_BYTES)))));
            let mut body = StreamBody::new(stream::iter(chunks));
            let mut writer = MessageWriter::new(|_| framing);
            poll_fn(|cx| writer.poll(&mut body, &conn, cx)).await.unwrap();
        };
        let mut received = String::new();
        tokio::join!(write, far.read_to_string(&mut received)).1.unwrap();
        received
    }

    #[tokio::test]
    async fn message_is_whole_wherever_the_socket_fills() {
        let [a, b] = ["a", "b"].map(|letter| letter.repeat(CHUNK_BYTES));
        let chunked = format!("{CHUNK_BYTES:x}\r\n{a}\r\n{CHUNK_BYTES:x}\r\n{b}\r\n0\r\n\r\n");
        for held_bytes in [0, 64 * 1024] {
            for socket_bytes in CHUNK_BYTES - 16..CHUNK_BYTES + 16 {
                let case = format!("a socket of {socket_bytes} bytes behind a buffer of {held_bytes}");
                let sized = transmit(Framing::Exact(2 * CHUNK_BYTES as u64), socket_bytes, held_bytes).await;
                assert!(sized == format!("{a}{b}"), "{case}");
                assert!(
                    transmit(Framing::Chunked(Vec::new()), socket_bytes, held_bytes).await == chunked,
                    "{case}"
                );
            }
        }
    }
}

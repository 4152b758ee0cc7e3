//! Read-ahead buffering for consumers that make many small reads, such as rustls.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use crate::client::connections::socket::AsTcpStream;
use crate::process::buffers;

/// Reads large blocks from a connection and serves small reads from them.
#[derive(Debug)]
pub(crate) struct ReadAhead<T> {
    io: T,
    /// Bytes read from `io` but not yet consumed.
    buffer: Bytes,
}

impl<T> ReadAhead<T> {
    /// `prefix` holds bytes that were already read from `io`.
    pub(crate) fn new(io: T, prefix: Bytes) -> Self {
        Self { io, buffer: prefix }
    }
}

impl<T: AsTcpStream> AsTcpStream for ReadAhead<T> {
    fn tcp(&self) -> &TcpStream {
        self.io.tcp()
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for ReadAhead<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.buffer.is_empty() {
            self.buffer = ready!(buffers::poll_read(&mut self.io, cx))?;
        }
        let n = self.buffer.len().min(buf.remaining());
        buf.put_slice(&self.buffer[..n]);
        if n == self.buffer.len() {
            self.buffer = Bytes::new();
        } else {
            self.buffer = self.buffer.split_off(n);
        }
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for ReadAhead<T> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

//! Wraps an accepted socket to track when a request head starts and whether written data has been flushed.
//!
//! A body error closes the connection or stream and discards unsent data, so the error is deferred until the
//! socket is flushed.

use std::fmt;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::{Buf, Bytes};
use parking_lot::Mutex;
use rustix::net::SendFlags;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::TcpStream;

use super::Connection;
use super::connection_limit::ConnectionPermit;
use super::half_close::HalfClose;
use super::linger::{self, Linger};
use crate::http1::buffered::Stream;

/// A stream that runs over a TCP socket.
pub(crate) trait AsTcpStream {
    fn tcp(&self) -> &TcpStream;

    /// Whether writes go to the TCP socket unmodified, without TLS.
    fn is_plaintext(&self) -> bool {
        false
    }
}

impl AsTcpStream for TcpStream {
    fn tcp(&self) -> &TcpStream {
        self
    }

    fn is_plaintext(&self) -> bool {
        true
    }
}

impl<T: AsTcpStream> AsTcpStream for tokio_rustls::server::TlsStream<T> {
    fn tcp(&self) -> &TcpStream {
        self.get_ref().0.tcp()
    }
}

impl<S: AsTcpStream> AsTcpStream for Socket<S> {
    fn tcp(&self) -> &TcpStream {
        self.io.tcp()
    }
}

/// Tracks whether a connection's writes are blocked, and whether its shutdown waits for them to arrive.
#[derive(Debug, Default)]
pub(crate) struct FlushState {
    is_blocked: AtomicBool,
    skips_linger: AtomicBool,
    wakers: Mutex<Vec<Waker>>,
}

impl FlushState {
    pub(crate) fn is_blocked(&self) -> bool {
        self.is_blocked.load(Ordering::Acquire)
    }

    pub(crate) fn skip_linger(&self) {
        self.skips_linger.store(true, Ordering::Relaxed);
    }

    /// Waits until all written data has been flushed.
    pub(crate) fn poll_flushed(&self, cx: &Context<'_>) -> Poll<()> {
        if !self.is_blocked() {
            return Poll::Ready(());
        }
        self.wakers.lock().push(cx.waker().clone());
        Poll::Pending
    }

    /// Sets whether writes are blocked, and returns whether that state changed.
    fn set_blocked(&self, is_blocked: bool) -> bool {
        if self.is_blocked.load(Ordering::Relaxed) == is_blocked {
            return false;
        }
        self.is_blocked.store(is_blocked, Ordering::Release);
        if !is_blocked {
            let wakers = std::mem::take(&mut *self.wakers.lock());
            wakers.into_iter().for_each(Waker::wake);
        }
        true
    }
}

/// An accepted connection from a client or a peer edge.
pub(crate) struct Socket<S> {
    io: S,
    /// Bytes that were already read from `io` and are replayed first.
    prefix: Bytes,
    connection: Arc<Connection>,
    /// How long writes may stay blocked. `None` uses the kernel's default.
    write_timeout: Option<Duration>,
    half_close: Option<HalfClose>,
    linger: Option<Linger>,
    /// The socket owns the permit so that upgraded connections also count against the connection limit.
    _permit: Option<ConnectionPermit>,
}

impl<S> Socket<S> {
    pub(crate) fn for_edge(stream: S, connection: Arc<Connection>) -> Self {
        Self {
            io: stream,
            prefix: Bytes::new(),
            connection,
            write_timeout: None,
            half_close: None,
            linger: None,
            _permit: None,
        }
    }

    pub(crate) fn for_client(
        stream: S,
        connection: Arc<Connection>,
        write_timeout: Duration,
        permit: Option<ConnectionPermit>,
    ) -> Self {
        Self { write_timeout: Some(write_timeout), _permit: permit, ..Self::for_edge(stream, connection) }
    }
}

impl<S> Socket<S> {
    /// Sets the bytes to replay before reading from the stream.
    pub(crate) fn with_prefix(self, prefix: Bytes) -> Self {
        Self { prefix, ..self }
    }

    /// Records the start of a write. Returns whether its first byte has already been sent.
    fn begin_write(&mut self, has_data: impl FnOnce() -> bool) -> bool {
        self.connection.on_write();
        self.half_close.as_mut().is_some_and(|half_close| has_data() && half_close.take_sent_byte())
    }
}

impl<S: AsTcpStream> Socket<S> {
    /// Updates the flush state and applies the write timeout only while writes are blocked.
    /// `TCP_USER_TIMEOUT` also limits keepalive, which must find a dead client sooner.
    fn track_write<T>(&self, result: &Poll<io::Result<T>>, is_flush: bool) {
        let has_changed = match result {
            Poll::Pending => self.connection.flush_state.set_blocked(true),
            Poll::Ready(Ok(_)) if is_flush => self.connection.flush_state.set_blocked(false),
            Poll::Ready(_) => false,
        };
        if has_changed && let Some(write_timeout) = self.write_timeout {
            let timeout = result.is_pending().then_some(write_timeout);
            // This fails only if the connection is effectively closed.
            let _ = SockRef::from(self.io.tcp()).set_tcp_user_timeout(timeout);
        }
    }
}

impl<S: AsyncRead + AsyncWrite + AsTcpStream + Unpin> Stream for Socket<S> {
    fn try_write_last(&self, bytes: &[u8]) -> io::Result<usize> {
        self.connection.on_write();
        // A client that has asked for the close sends nothing more that could cause a reset.
        self.connection.flush_state.skip_linger();
        if !self.io.is_plaintext() || self.half_close.is_some() {
            return Err(io::ErrorKind::Unsupported.into());
        }
        let tcp = self.io.tcp();
        let flags = SendFlags::MORE | SendFlags::NOSIGNAL;
        tcp.try_io(Interest::WRITABLE, || Ok(rustix::net::send(tcp, bytes, flags)?))
    }
}

impl<S> fmt::Debug for Socket<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Socket").field("connection", &self.connection).finish_non_exhaustive()
    }
}

impl<S: AsyncWrite + AsTcpStream + Unpin> Socket<S> {
    /// Completes when the reader may see the end of the stream, which cancels a request in progress.
    #[cold]
    fn poll_end_of_stream(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if !self.connection.is_responding() {
            return Poll::Ready(());
        }
        if self.connection.is_before_status_line() {
            self.connection.on_write();
            self.half_close = HalfClose::probe(Pin::new(&mut self.io), cx);
        }
        let Some(half_close) = &mut self.half_close else { return Poll::Ready(()) };
        self.connection.hidden_end.mark_reached();
        ready!(half_close.poll_reset(self.io.tcp(), cx));
        self.half_close = None;
        Poll::Ready(())
    }
}

impl<S: AsyncRead + AsyncWrite + AsTcpStream + Unpin> AsyncRead for Socket<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.prefix.has_remaining() {
            let n = self.prefix.len().min(buf.remaining());
            buf.put_slice(&self.prefix[..n]);
            self.prefix.advance(n);
            return Poll::Ready(Ok(()));
        }
        let space = buf.remaining();
        let result = ready!(Pin::new(&mut self.io).poll_read(cx, buf));
        if result.is_ok() && space > 0 && buf.remaining() == space {
            ready!(self.poll_end_of_stream(cx));
        }
        self.connection.on_read();
        Poll::Ready(result)
    }
}

impl<S: AsyncWrite + AsTcpStream + Unpin> AsyncWrite for Socket<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        if self.begin_write(|| !buf.is_empty()) {
            return Poll::Ready(Ok(1));
        }
        let result = Pin::new(&mut self.io).poll_write(cx, buf);
        self.track_write(&result, false);
        result
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.io).poll_flush(cx);
        self.track_write(&result, true);
        result
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let lingers = !self.connection.flush_state.skips_linger.load(Ordering::Relaxed);
        if self.linger.is_none() {
            if lingers {
                ready!(self.as_mut().poll_flush(cx))?;
                self.write_timeout.get_or_insert(linger::PEER_SEND_TIMEOUT);
                let result = linger::poll_sent(self.io.tcp(), cx);
                self.track_write(&result, true);
                ready!(result)?;
            }
            let result = Pin::new(&mut self.io).poll_shutdown(cx);
            self.track_write(&result, true);
            ready!(result)?;
        }
        if lingers {
            let Self { io, linger, .. } = &mut *self;
            ready!(linger.get_or_insert_with(Linger::start).poll(io.tcp(), cx));
        }
        Poll::Ready(Ok(()))
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.begin_write(|| bufs.iter().any(|buf| !buf.is_empty())) {
            return Poll::Ready(Ok(1));
        }
        let result = Pin::new(&mut self.io).poll_write_vectored(cx, bufs);
        self.track_write(&result, false);
        result
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use super::super::{CLOSE_NOW, Connection, Origin, TickClock};

    #[test]
    fn head_timeout_of_a_pipelined_request_waits_for_the_previous_response() {
        let connection = Connection::new(Origin::Client, TickClock::default());
        let signal_after_the_timeout = |is_blocked| {
            connection.flush_state.set_blocked(is_blocked);
            connection.close_if_timed_out(40, 40, 400, None);
            connection.close_signal.load(Ordering::Relaxed)
        };
        connection.on_read();
        assert_eq!(signal_after_the_timeout(true), 0);
        assert_eq!(signal_after_the_timeout(false), CLOSE_NOW);
    }
}

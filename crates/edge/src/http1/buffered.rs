//! A buffered HTTP/1.1 connection, shared between the body reader and the message writer.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use crate::process::buffers;

/// A bidirectional byte stream.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin {
    /// Tries to write the final bytes before a shutdown that the other end has asked for, so that they share a
    /// packet with the FIN. Not all streams support this.
    fn try_write_last(&self, bytes: &[u8]) -> io::Result<usize>;
}

impl Stream for TcpStream {
    fn try_write_last(&self, _: &[u8]) -> io::Result<usize> {
        // Upstream connections do not need this, because a request ends through its framing, not through a
        // shutdown.
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// State of the body being received on a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BodyState {
    /// There is no body, or it was read completely.
    Complete,
    /// The body is being read.
    Reading,
    /// The reader was dropped early, so the start of the next message is unknown.
    Abandoned,
}

/// An HTTP/1.1 connection with a read buffer.
pub(crate) struct BufferedConn<S: ?Sized = dyn Stream> {
    /// Bytes read but not yet consumed.
    buffer: RefCell<Bytes>,
    body_state: Cell<BodyState>,
    /// Wakes the task that waits for the body to end.
    waiter: RefCell<Option<Waker>>,
    io: RefCell<S>,
}

impl<S> BufferedConn<S> {
    /// `buffer` holds bytes that were already read from `io`.
    pub(crate) fn new(io: S, buffer: Bytes) -> Self {
        Self {
            buffer: RefCell::new(buffer),
            body_state: Cell::new(BodyState::Complete),
            waiter: RefCell::default(),
            io: RefCell::new(io),
        }
    }

    /// Returns the stream and the unconsumed bytes.
    pub(crate) fn into_parts(self) -> (S, Bytes) {
        (self.io.into_inner(), self.buffer.into_inner())
    }

    /// Calls `f` with the underlying stream. No read or write may be in progress.
    pub(crate) fn with_io<T>(&self, f: impl FnOnce(&S) -> T) -> T {
        f(&self.io.borrow())
    }
}

impl<S: Stream + ?Sized> BufferedConn<S> {
    /// Reads more data into the buffer. Returns `false` at EOF.
    pub(super) fn poll_fill(&self, cx: &mut Context<'_>) -> Poll<io::Result<bool>> {
        let data = ready!(buffers::poll_read(&mut *self.io.borrow_mut(), cx))?;
        if data.is_empty() {
            return Poll::Ready(Ok(false));
        }
        let mut buffer = self.buffer.borrow_mut();
        if buffer.is_empty() {
            *buffer = data;
        } else {
            let mut merged_buffer = BytesMut::with_capacity(buffer.len() + data.len());
            merged_buffer.extend_from_slice(&buffer);
            merged_buffer.extend_from_slice(&data);
            *buffer = merged_buffer.freeze();
        }
        Poll::Ready(Ok(true))
    }

    pub(super) fn with_buffer<T>(&self, f: impl FnOnce(&mut Bytes) -> T) -> T {
        f(&mut self.buffer.borrow_mut())
    }

    pub(super) fn has_buffered_data(&self) -> bool {
        !self.buffer.borrow().is_empty()
    }

    /// Writes the three buffers in order, advancing each past the bytes written.
    pub(super) fn poll_write(
        &self,
        cx: &mut Context<'_>,
        first: &mut &[u8],
        second: &mut Bytes,
        third: &mut &[u8],
    ) -> Poll<io::Result<()>> {
        let mut io = self.io.borrow_mut();
        while !(first.is_empty() && second.is_empty() && third.is_empty()) {
            let write_result = if second.is_empty() && third.is_empty() {
                Pin::new(&mut *io).poll_write(cx, first)
            } else {
                let parts = [IoSlice::new(first), IoSlice::new(second), IoSlice::new(third)];
                Pin::new(&mut *io).poll_write_vectored(cx, &parts)
            };
            let mut n = ready!(write_result)?;
            if n == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            for part in [&mut *first as &mut dyn Buf, second, third] {
                let consumed_bytes = part.remaining().min(n);
                part.advance(consumed_bytes);
                n -= consumed_bytes;
            }
        }
        Pin::new(&mut *io).poll_flush(cx)
    }

    /// See [`Stream::try_write_last`]. Returns the number of bytes written.
    pub(super) fn try_write_last(&self, bytes: &[u8]) -> usize {
        self.io.borrow().try_write_last(bytes).unwrap_or_default()
    }

    /// Shuts down the write half.
    pub(super) fn poll_shutdown(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.io.borrow_mut()).poll_shutdown(cx)
    }

    pub(super) fn body_state(&self) -> BodyState {
        self.body_state.get()
    }

    /// Sets the body state and wakes the waiting task if reading has ended.
    pub(super) fn set_body_state(&self, body_state: BodyState) {
        self.body_state.set(body_state);
        if body_state != BodyState::Reading
            && let Some(waiter) = self.waiter.take()
        {
            waiter.wake();
        }
    }

    /// Waits until the body is complete or abandoned. Supports only one waiter.
    pub(super) fn poll_body_end(&self, cx: &Context<'_>) -> Poll<BodyState> {
        let body_state = self.body_state.get();
        if body_state != BodyState::Reading {
            return Poll::Ready(body_state);
        }
        let mut waiter = self.waiter.borrow_mut();
        if !waiter.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
            *waiter = Some(cx.waker().clone());
        }
        Poll::Pending
    }
}

impl<S: ?Sized> fmt::Debug for BufferedConn<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BufferedConn").field("body_state", &self.body_state).finish_non_exhaustive()
    }
}

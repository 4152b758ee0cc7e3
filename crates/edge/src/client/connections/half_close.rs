//! Distinguishes an HTTP/1 client that has only finished sending, as `nc -N` does, from one that has left.
//!
//! Both look like the end of the stream, but only a client that has left resets the connection when it gets
//! data. So the edge sends the first byte of the response early: every status line starts with `H`. Without a
//! reset, the end of the stream is hidden until the response has been sent. Only a request body that is still
//! incomplete learns of it.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::task::AtomicWaker;
use http_body::{Body, Frame};
use tokio::io::AsyncWrite;
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep};

use super::{ActiveRequest, Connection};
use crate::http1::body::Incoming;
use crate::upstream::upload::BodyError;

/// Interval between checks for a reset. A socket at the end of its stream is always readable, so the reset
/// wakes no task.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A connection whose client closed its sending side before the response started.
#[derive(Debug)]
pub(in crate::client) struct HalfClose {
    /// Whether the response has yet to write the byte that was sent early.
    is_ahead: bool,
    timer: Pin<Box<Sleep>>,
}

impl HalfClose {
    /// Sends the first byte of the response. Returns `None` if that fails.
    pub(super) fn probe(mut io: Pin<&mut impl AsyncWrite>, cx: &mut Context<'_>) -> Option<Self> {
        let is_sent = matches!(io.as_mut().poll_write(cx, b"H"), Poll::Ready(Ok(1)))
            && matches!(io.poll_flush(cx), Poll::Ready(Ok(())));
        is_sent.then(|| Self { is_ahead: true, timer: Box::pin(sleep(CHECK_INTERVAL)) })
    }

    /// Returns `true` once, for the write that starts the response. That write must skip one byte.
    pub(super) fn take_sent_byte(&mut self) -> bool {
        std::mem::take(&mut self.is_ahead)
    }

    /// Completes when the client has reset the connection. Otherwise wakes the task for the next check.
    pub(super) fn poll_reset(&mut self, tcp: &TcpStream, cx: &mut Context<'_>) -> Poll<()> {
        if !matches!(tcp.take_error(), Ok(None)) {
            return Poll::Ready(());
        }
        while self.timer.as_mut().poll(cx).is_ready() {
            self.timer.as_mut().reset(Instant::now() + CHECK_INTERVAL);
        }
        Poll::Pending
    }
}

/// Signals that a connection's socket is hiding the end of its stream.
#[derive(Debug, Default)]
pub(in crate::client) struct HiddenEnd {
    is_reached: AtomicBool,
    waker: AtomicWaker,
}

impl HiddenEnd {
    pub(super) fn mark_reached(&self) {
        if !self.is_reached.swap(true, Ordering::AcqRel) {
            self.waker.wake();
        }
    }

    fn poll_reached(&self, cx: &Context<'_>) -> Poll<()> {
        self.waker.register(cx.waker());
        if self.is_reached.load(Ordering::Acquire) { Poll::Ready(()) } else { Poll::Pending }
    }
}

/// The body of a request. It fails if the client stops sending before the body is complete.
#[derive(Debug)]
pub(crate) struct WatchedBody {
    pub(crate) body: Incoming,
    connection: Arc<Connection>,
}

impl WatchedBody {
    pub(in crate::client) fn wrap(body: Incoming, request: &ActiveRequest) -> Incoming {
        if body.is_end_stream() {
            return body;
        }
        Incoming::Watched(Box::new(Self { body, connection: Arc::clone(&request.connection) }))
    }

    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let result = Pin::new(&mut self.body).poll_frame(cx);
        match (&result, self.connection.is_http2.load(Ordering::Relaxed)) {
            // hyper reports a stream that was reset with `NO_ERROR` as a complete body.
            (Poll::Ready(None), true) if !self.body.is_end_stream() => {}
            // Both HTTP/1 servers pass on all that they have received before they read the socket again, so a
            // body that waits at the end of the stream is truncated.
            (Poll::Pending, false) => ready!(self.connection.hidden_end.poll_reached(cx)),
            _ => return result,
        }
        Poll::Ready(Some(Err(io::Error::from(io::ErrorKind::UnexpectedEof).into())))
    }
}

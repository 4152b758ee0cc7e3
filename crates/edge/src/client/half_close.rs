//! Distinguishes an HTTP/1 client that has only finished sending, as `nc -N` does, from one that has left.
//!
//! Both look like the end of the stream, but only a client that has left resets the connection when it gets
//! data. So the edge sends the first byte of the response early: every status line starts with `H`. Without a
//! reset, the end of the stream is hidden until the response has been sent.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::AsyncWrite;
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep};

/// Interval between checks for a reset. A socket at the end of its stream is always readable, so the reset
/// wakes no task.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A connection whose client closed its sending side before the response started.
#[derive(Debug)]
pub(super) struct HalfClose {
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

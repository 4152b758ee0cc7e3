//! Closes a draining instance's WebSockets with close frames, staggered over the drain period.
//!
//! The edge injects the close frame between two messages to the client. The client's remaining data still
//! reaches the application, and the client's own close frame then closes the application's side.

use std::cell::Cell;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use temps_core::routing::table::CloseSchedule;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::SetOnce;
use tokio::time::Instant;

use super::observed::IoObserver;
use crate::counters::GOLDEN_RATIO_STEP;

/// A final frame with opcode 8 and the status 1012, "Service Restart" (RFC 6455, section 5.5.1).
const CLOSE_FRAME: [u8; 4] = [0x88, 2, 0x03, 0xf4];
const OPCODE_CLOSE: u8 = 8;

/// A WebSocket stays open at least this long, so that short-lived ones can finish on their own.
const MIN_SOCKET_LIFETIME: Duration = Duration::from_secs(5);
const YOUNG_STREAM_SPREAD: Duration = Duration::from_millis(1_500);

/// Decides when each WebSocket and event stream of one instance is closed.
#[derive(Debug, Default)]
pub(crate) struct CloseScheduler {
    drain_schedule: SetOnce<(Instant, CloseSchedule)>,
    socket_count: AtomicU64,
}

impl CloseScheduler {
    /// Starts the close schedule when the instance begins draining. Later calls have no effect.
    pub(crate) fn begin_drain(&self, schedule: CloseSchedule) {
        let _ = self.drain_schedule.set((Instant::now(), schedule));
    }

    /// Waits until the close time of a WebSocket that was just opened. Close times are spread evenly over the
    /// drain period, with the first WebSocket closing last.
    pub(crate) async fn wait_until_due(&self) {
        let opened_at = Instant::now();
        let (start, CloseSchedule { close_period, deadline }) = *self.drain_schedule.wait().await;
        let [spread, latest] = [close_period, deadline].map(Duration::from_millis);
        let offset = self.next_offset(spread);
        let min_delay = MIN_SOCKET_LIFETIME.saturating_sub(start.saturating_duration_since(opened_at));
        tokio::time::sleep((spread - offset).max(min_delay).min(latest).saturating_sub(start.elapsed()))
            .await;
    }

    /// Waits until an event stream of a draining instance is due to end. A recently opened stream may stay
    /// open until its age is close to the drain timeout, because it may be an ordinary response that ends by
    /// itself.
    pub(crate) async fn wait_until_stream_due(&self) {
        let opened_at = Instant::now();
        let (start, CloseSchedule { close_period, deadline }) = *self.drain_schedule.wait().await;
        let [period, latest] = [close_period, deadline].map(Duration::from_millis);
        let age = start.saturating_duration_since(opened_at);
        // Spread the closing of recently opened streams over a shorter period. They may be reconnections of
        // streams that an earlier round of the rollout closed, and the same clients should not delay every
        // round.
        let spread = if age < latest * 2 { period.min(YOUNG_STREAM_SPREAD) } else { period };
        tokio::time::sleep_until(start + latest.saturating_sub(age).max(spread) - self.next_offset(spread))
            .await;
    }

    /// Returns the next offset in a sequence that is evenly distributed between zero and `spread`.
    fn next_offset(&self, spread: Duration) -> Duration {
        let point = self.socket_count.fetch_add(1, Ordering::Relaxed).wrapping_mul(GOLDEN_RATIO_STEP);
        spread / 0x1_0000 * u32::try_from(point >> 48).unwrap_or_default()
    }
}

/// Wraps the connection to an application, so that a close frame can be injected into its frame stream.
#[derive(Debug)]
pub(crate) struct CloseInjector<'a, T> {
    io: T,
    frames: FrameTracker,
    progress: &'a CloseProgress,
    /// Bytes of the close frame returned to the reader so far.
    close_bytes_sent: usize,
}

/// Progress of closing one WebSocket.
#[derive(Debug, Default)]
pub(crate) struct CloseProgress {
    pub(crate) state: Cell<CloseState>,
    /// Bytes read from the application but not yet written to the client.
    unwritten_bytes: Cell<usize>,
}

impl CloseProgress {
    /// Returns whether the close frame has been written to the client.
    pub(crate) fn is_delivered(&self) -> bool {
        self.state.get() == CloseState::Closed && self.unwritten_bytes.get() == 0
    }
}

/// Observes writes to the client connection.
impl IoObserver for &CloseProgress {
    fn on_read(&mut self, _: &[u8]) {}

    fn on_write(&mut self, n: usize) {
        self.unwritten_bytes.update(|count| count.saturating_sub(n));
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum CloseState {
    #[default]
    Open,
    /// The close frame will be injected after the current message.
    Requested,
    /// The close frame was injected. Further data from the application is discarded.
    Closed,
}

impl<'a, T> CloseInjector<'a, T> {
    pub(crate) fn new(io: T, progress: &'a CloseProgress) -> Self {
        Self { io, frames: FrameTracker::default(), progress, close_bytes_sent: 0 }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for CloseInjector<'_, T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        let CloseProgress { state, unwritten_bytes } = this.progress;
        if state.get() == CloseState::Requested && this.frames.can_close() {
            state.set(CloseState::Closed);
        }
        if state.get() == CloseState::Closed && this.close_bytes_sent < CLOSE_FRAME.len() {
            let unsent_bytes = &CLOSE_FRAME[this.close_bytes_sent..];
            let chunk = &unsent_bytes[..unsent_bytes.len().min(buf.remaining())];
            buf.put_slice(chunk);
            this.close_bytes_sent += chunk.len();
            unwritten_bytes.update(|count| count + chunk.len());
            return Poll::Ready(Ok(()));
        }
        let start = buf.filled().len();
        loop {
            ready!(Pin::new(&mut this.io).poll_read(cx, buf))?;
            let mut unparsed_bytes = &buf.filled()[start..];
            if state.get() == CloseState::Closed && !unparsed_bytes.is_empty() {
                buf.set_filled(start);
                continue;
            }
            while !unparsed_bytes.is_empty() && (state.get() == CloseState::Open || !this.frames.can_close())
            {
                unparsed_bytes = this.frames.advance(unparsed_bytes);
            }
            buf.set_filled(buf.filled().len() - unparsed_bytes.len());
            unwritten_bytes.update(|count| count + buf.filled().len() - start);
            return Poll::Ready(Ok(()));
        }
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for CloseInjector<'_, T> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

/// Tracks the position in a WebSocket frame stream (RFC 6455, section 5.2).
#[derive(Debug, Default)]
struct FrameTracker {
    header: [u8; 14],
    /// Bytes of the current header read so far.
    header_len: usize,
    /// Bytes remaining in the current payload.
    payload_remaining: u64,
    in_message: bool,
    /// Whether the application has sent a close frame itself.
    is_closed: bool,
}

impl FrameTracker {
    fn can_close(&self) -> bool {
        self.header_len == 0 && self.payload_remaining == 0 && !self.in_message && !self.is_closed
    }

    /// Consumes one header byte or part of a payload from `bytes`, and returns the remaining bytes.
    fn advance<'b>(&mut self, bytes: &'b [u8]) -> &'b [u8] {
        if self.payload_remaining > 0 {
            let n = usize::try_from(self.payload_remaining).unwrap_or(usize::MAX).min(bytes.len());
            self.payload_remaining -= n as u64;
            return &bytes[n..];
        }
        let Some((byte, rest)) = bytes.split_first() else { return bytes };
        self.header[self.header_len] = *byte;
        self.header_len += 1;
        let [first, second, ..] = self.header;
        let length_bytes = match second & 0x7f {
            126 => 2,
            127 => 8,
            _ => 0,
        };
        let mask_bytes = if second & 0x80 == 0 { 0 } else { 4 };
        if self.header_len == 2 + length_bytes + mask_bytes {
            let extended_len =
                self.header[2..2 + length_bytes].iter().fold(0, |n, byte| n << 8 | u64::from(*byte));
            self.payload_remaining = if length_bytes == 0 { u64::from(second & 0x7f) } else { extended_len };
            self.header_len = 0;
            let opcode = first & 0x0f;
            self.is_closed |= opcode == OPCODE_CLOSE;
            // Control frames can come between the fragments of a message.
            if opcode < OPCODE_CLOSE {
                self.in_message = first & 0x80 == 0;
            }
        }
        rest
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::{CLOSE_FRAME, CloseInjector, CloseProgress, CloseState};

    #[tokio::test]
    async fn injects_close_frame_at_next_message_boundary() {
        let medium_frame = [&[0x82, 126, 0, 200][..], &[0x88; 200]].concat();
        let long_frame = [&[0x82, 127, 0, 0, 0, 0, 0, 0, 0, 3][..], b"abc"].concat();
        let fragments_with_ping = [&[0x01, 1, b'a'][..], &[0x89, 0], &[0x80, 1, b'b']].concat();
        let messages = [vec![0x81, 0], medium_frame, long_frame, fragments_with_ping];
        let stream = messages.concat();
        let boundaries: Vec<_> = (0..=messages.len()).map(|n| messages[..n].concat().len()).collect();
        for offset in 0..=stream.len() {
            let progress = CloseProgress::default();
            let mut socket = CloseInjector::new(&stream[..], &progress);
            let mut received_bytes = vec![0; offset];
            socket.read_exact(&mut received_bytes).await.unwrap();
            progress.state.set(CloseState::Requested);
            socket.read_to_end(&mut received_bytes).await.unwrap();
            let end = *boundaries.iter().find(|end| **end >= offset).unwrap();
            assert_eq!(received_bytes, [&stream[..end], &CLOSE_FRAME].concat(), "requested at {offset}");
        }
    }
}

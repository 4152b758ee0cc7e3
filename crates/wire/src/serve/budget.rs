//! Bounds the memory of a connection until its client has presented a node certificate, a token or a session.
//!
//! For an anonymous connection, the server limits how far it reads ahead of its handlers, and how many
//! requests it serves. HTTP/2's flow-control windows and stream limits cannot do this: they are announced
//! before the first request, and must be large for uploads. An HTTP/1.1 connection needs neither limit,
//! because it carries one request at a time.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicIsize, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::task::AtomicWaker;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::Sleep;
use tracing::warn;

use super::slots::Slot;
use super::{MAX_CLIENT_CONNECTIONS, MAX_REQUEST_HEAD_BYTES};

/// Maximum number of bytes that are read ahead of what the handlers have consumed. The largest request head must
/// fit.
const READ_AHEAD: isize = (MAX_REQUEST_HEAD_BYTES + FRAME_BYTES).cast_signed();
/// Extra bytes charged against [`READ_AHEAD`] for each DATA or HEADERS frame. They account for the frame's
/// entry in h2's queue.
const FRAME_BYTES: usize = 256;
/// Sizes of the connection preface and of a frame's header (RFC 9113).
const PREFACE_LEN: usize = 24;
const FRAME_HEADER_LEN: usize = 9;
/// The connection is closed if reading stays paused this long because the read-ahead budget is used up.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum total size of the responses on an anonymous connection. They stay in memory if the client does not
/// read them. At half of this limit, the server asks the client to reconnect.
const MAX_RESPONSE_BYTES: usize = 128 * 1024;
/// Extra bytes charged against [`MAX_RESPONSE_BYTES`]: `STREAM_BYTES` for each request, and `HEADER_BYTES`
/// for each of its headers.
const STREAM_BYTES: usize = 2 * 1024;
const HEADER_BYTES: usize = 64;

/// The remaining budget of one connection. Each of its requests carries it as an extension, in an `Arc`.
#[derive(Debug)]
pub struct ConnectionBudget {
    slot: Slot,
    client_permits: Arc<Semaphore>,
    /// This connection's permit from `client_permits`, set once the client has presented a token or a
    /// session. Contains `None` if no permit was available.
    client_permit: OnceLock<Option<OwnedSemaphorePermit>>,
    is_metered: AtomicBool,
    readable_bytes: AtomicIsize,
    response_bytes: AtomicUsize,
    reader: AtomicWaker,
    running_low: Notify,
    exceeded: Notify,
}

impl ConnectionBudget {
    pub(super) fn new(slot: Slot, client_permits: Arc<Semaphore>) -> Self {
        Self {
            slot,
            client_permits,
            client_permit: OnceLock::new(),
            is_metered: AtomicBool::new(true),
            readable_bytes: AtomicIsize::new(READ_AHEAD),
            response_bytes: AtomicUsize::new(0),
            reader: AtomicWaker::new(),
            running_low: Notify::new(),
            exceeded: Notify::new(),
        }
    }

    /// Lifts the limits for anonymous connections. Call this when a request has a valid token or session. If
    /// there are already too many client connections, closes the connection instead.
    pub fn admit_client(&self) {
        let permit =
            self.client_permit.get_or_init(|| Arc::clone(&self.client_permits).try_acquire_owned().ok());
        if permit.is_some() {
            self.lift();
        } else {
            warn!(limit = MAX_CLIENT_CONNECTIONS, "too many client connections; closing the new connection");
            self.exceeded.notify_one();
        }
    }

    pub(super) fn has_client(&self) -> bool {
        self.client_permit.get().is_some()
    }

    pub(super) fn lift(&self) {
        self.slot.release();
        self.stop_metering();
    }

    pub(super) fn is_metered(&self) -> bool {
        self.is_metered.load(SeqCst)
    }

    pub(super) fn stop_metering(&self) {
        self.is_metered.store(false, SeqCst);
        self.reader.wake();
    }

    /// Returns `bytes` to the read-ahead budget after a handler has consumed a body frame of that size.
    pub(super) fn refund(&self, bytes: usize) {
        if self.is_metered() {
            self.readable_bytes.fetch_add((bytes + FRAME_BYTES).cast_signed(), SeqCst);
            self.reader.wake();
        }
    }

    pub(super) fn charge_request(&self, headers: &http::HeaderMap) -> io::Result<()> {
        self.charge(STREAM_BYTES + HEADER_BYTES * headers.len())
    }

    /// Charges `bytes` of a response to the budget. If the budget is already used up, closes the connection
    /// and fails.
    pub(super) fn charge(&self, bytes: usize) -> io::Result<()> {
        if self.is_metered() && self.response_bytes.fetch_add(bytes, SeqCst) > MAX_RESPONSE_BYTES {
            self.exceeded.notify_one();
            return Err(io::Error::other("too many anonymous requests on one connection"));
        }
        Ok(())
    }

    /// Asks the client to reconnect if the remaining budget may not suffice for its next requests.
    pub(super) fn check_remainder(&self) {
        let is_low = self.response_bytes.load(SeqCst) > MAX_RESPONSE_BYTES / 2
            || self.readable_bytes.load(SeqCst) < READ_AHEAD / 2;
        if is_low && self.is_metered() {
            self.running_low.notify_one();
        }
    }

    /// Completes when the connection should be shut down gracefully.
    pub(super) async fn running_low(&self) {
        self.running_low.notified().await;
    }

    /// Completes when the connection must be closed at once.
    pub(super) async fn revoked(&self) {
        tokio::select! {
            () = self.slot.displaced() => {}
            () = self.exceeded.notified() => {}
        }
    }
}

/// A stream that is read only as far as its budget allows.
pub(super) struct MeteredStream<S> {
    stream: S,
    budget: Arc<ConnectionBudget>,
    stall: Option<Pin<Box<Sleep>>>,
    position: FramePosition,
}

/// Tracks the boundaries of HTTP/2 frames. It also works for HTTP/1.1, whose request head parses as the start of
/// one huge frame.
struct FramePosition {
    remaining_payload: usize,
    header: Vec<u8>,
}

impl FramePosition {
    fn bytes_to_boundary(&self) -> usize {
        if self.remaining_payload > 0 { self.remaining_payload } else { FRAME_HEADER_LEN - self.header.len() }
    }

    /// Advances past `bytes`, which must not cross a boundary, and returns their cost towards [`READ_AHEAD`].
    fn advance(&mut self, bytes: &[u8]) -> usize {
        if self.remaining_payload > 0 {
            self.remaining_payload -= bytes.len();
            return bytes.len();
        }
        self.header.extend(bytes);
        let [high, middle, low, kind, _, _, _, _, _] = self.header[..] else { return 0 };
        self.header.clear();
        self.remaining_payload = u32::from_be_bytes([0, high, middle, low]) as usize;
        let is_data_or_headers = kind <= 1;
        if is_data_or_headers { FRAME_BYTES } else { FRAME_HEADER_LEN }
    }
}

impl<S> MeteredStream<S> {
    pub(super) fn new(stream: S, budget: Arc<ConnectionBudget>) -> Self {
        let position = FramePosition { remaining_payload: PREFACE_LEN, header: Vec::new() };
        Self { stream, budget, stall: None, position }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for MeteredStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { stream, budget, stall, position } = self.get_mut();
        budget.reader.register(context.waker());
        if !budget.is_metered() {
            return Pin::new(stream).poll_read(context, buffer);
        }
        if budget.readable_bytes.load(SeqCst) <= 0 {
            ready!(
                stall
                    .get_or_insert_with(|| Box::pin(tokio::time::sleep(STALL_TIMEOUT)))
                    .as_mut()
                    .poll(context)
            );
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        *stall = None;
        let limit = position.bytes_to_boundary().min(buffer.remaining());
        let mut part = ReadBuf::new(buffer.initialize_unfilled_to(limit));
        ready!(Pin::new(stream).poll_read(context, &mut part))?;
        budget.readable_bytes.fetch_sub(position.advance(part.filled()).cast_signed(), SeqCst);
        let length = part.filled().len();
        buffer.advance(length);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for MeteredStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

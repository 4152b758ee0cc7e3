//! Streams a client's request body to an application.
//!
//! When the body is forwarded to a peer edge, its first bytes are kept, so that the request can be retried if
//! the peer replies that it has no instance. It is enough to keep as many bytes as the initial HTTP/2
//! flow-control window. No more can be sent until the peer reads the body, and the peer reads it only after
//! accepting the request.

use std::cell::{Cell, OnceCell, RefCell};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::task::AtomicWaker;
use http::HeaderMap;
use http_body::{Body, Frame, SizeHint};
use tokio::time::{Instant, Sleep, sleep_until};

use crate::client::connections::ActiveRequest;
use crate::client::headers::sanitize_trailers;
use crate::http1::body::Incoming;

/// The initial flow-control window that an edge grants each forwarded request.
pub(crate) const INITIAL_WINDOW: u32 = 256 * 1024;

/// How long to keep discarding a request body after the response, so that the client can read the response.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(30);

/// How long to wait for the application's `100 Continue` before sending the body anyway.
const CONTINUE_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) type BodyError = Box<dyn std::error::Error + Send + Sync>;

/// Holds back a request body until the application sends `100 Continue`.
#[derive(Debug, Default)]
pub(crate) struct ContinueGate {
    is_open: AtomicBool,
    waker: AtomicWaker,
}

impl ContinueGate {
    pub(crate) fn open(&self) {
        self.is_open.store(true, Ordering::Release);
        self.waker.wake();
    }

    /// Opens the gate after [`CONTINUE_TIMEOUT`].
    pub(crate) fn open_after_timeout(self: &Arc<Self>) {
        let gate = Arc::clone(self);
        tokio::task::spawn_local(async move {
            tokio::time::sleep(CONTINUE_TIMEOUT).await;
            gate.open();
        });
    }

    fn poll(&self, cx: &Context<'_>) -> Poll<()> {
        if self.is_open.load(Ordering::Acquire) {
            return Poll::Ready(());
        }
        self.waker.register(cx.waker());
        if self.is_open.load(Ordering::Acquire) { Poll::Ready(()) } else { Poll::Pending }
    }
}

/// The part of a body that was already read, kept for replay.
#[derive(Debug, Default)]
struct ReplayBuffer {
    frames: Vec<Bytes>,
    trailers: Option<HeaderMap>,
    bytes: usize,
    last_frame_bytes: usize,
}

#[derive(Debug)]
struct Inner {
    incoming: Option<Incoming>,
    replay: Option<ReplayBuffer>,
    /// Number of buffered frames that the current reader has consumed.
    position: usize,
    waker: Option<Waker>,
    /// When the current wait for more data started.
    waiting_since: Option<Instant>,
    timer: Option<Pin<Box<Sleep>>>,
}

/// A client's request body. It has one reader at a time, and each reader starts from the beginning.
#[derive(Debug)]
pub(crate) struct Upload {
    inner: RefCell<Inner>,
    length: SizeHint,
    reader_id: Cell<u64>,
    has_started: Cell<bool>,
    is_complete: Cell<bool>,
    /// When the client last sent data that the edge had been waiting for.
    last_wait_end: Cell<Option<Instant>>,
    awaits_client: Cell<bool>,
    has_failed: Cell<bool>,
    /// Number of bytes read, if counting was requested.
    bytes_received: OnceCell<Rc<Cell<u64>>>,
    /// Maximum time to wait for the next part of the body.
    read_timeout: Cell<Option<Duration>>,
    has_timed_out: Cell<bool>,
    pub(crate) continue_gate: Option<Arc<ContinueGate>>,
}

impl Upload {
    /// Returns `None` if the body is empty.
    pub(crate) fn new(incoming: Incoming, expects_continue: bool) -> Option<Rc<Self>> {
        if incoming.is_end_stream() {
            return None;
        }
        Some(Rc::new(Self {
            length: incoming.size_hint(),
            inner: RefCell::new(Inner {
                incoming: Some(incoming),
                replay: None,
                position: 0,
                waker: None,
                waiting_since: None,
                timer: None,
            }),
            reader_id: Cell::new(0),
            has_started: Cell::new(false),
            is_complete: Cell::new(false),
            last_wait_end: Cell::new(None),
            awaits_client: Cell::new(false),
            has_failed: Cell::new(false),
            bytes_received: OnceCell::new(),
            read_timeout: Cell::new(None),
            has_timed_out: Cell::new(false),
            continue_gate: expects_continue.then(Arc::default),
        }))
    }

    /// Returns a counter of the bytes read from now on.
    pub(crate) fn byte_counter(&self) -> Rc<Cell<u64>> {
        Rc::clone(self.bytes_received.get_or_init(Rc::default))
    }

    /// Returns a new reader that starts from the beginning, and invalidates the previous one.
    pub(crate) fn new_reader(self: &Rc<Self>) -> RequestBody {
        self.reader_id.set(self.reader_id.get() + 1);
        self.inner.borrow_mut().position = 0;
        RequestBody::Upload(Rc::clone(self), self.reader_id.get())
    }

    /// Starts buffering the body for replay, unless reading has already begun.
    pub(crate) fn enable_replay(&self) {
        if !self.has_started.get() {
            self.inner.borrow_mut().replay = Some(ReplayBuffer::default());
        }
    }

    /// Returns whether a new reader would get the complete body.
    pub(crate) fn can_rewind(&self) -> bool {
        !self.has_started.get() || self.inner.borrow().replay.is_some()
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.is_complete.get()
    }

    /// Returns the time since the edge last had to wait for body data from the client, but at most the
    /// request's `age`.
    pub(crate) fn time_since_sent(&self, age: Duration) -> Duration {
        if self.awaits_client.get() || self.has_failed() {
            return Duration::ZERO;
        }
        self.last_wait_end.get().map_or(age, |at| at.elapsed().min(age))
    }

    /// Returns whether reading from the client failed.
    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed.get()
    }

    pub(crate) fn has_timed_out(&self) -> bool {
        self.has_timed_out.get()
    }

    /// Sets the maximum time to wait for the next part of the body. Applies until the response starts.
    pub(crate) fn set_read_timeout(&self, timeout: Duration) {
        self.read_timeout.set(Some(timeout));
    }

    /// Disables the read timeout once the response has started.
    pub(crate) fn clear_read_timeout(&self) {
        self.read_timeout.set(None);
    }

    /// Returns whether the body is still held back until the application sends `100 Continue`.
    pub(crate) fn is_gated(&self) -> bool {
        !self.has_started.get()
            && self.continue_gate.as_ref().is_some_and(|gate| !gate.is_open.load(Ordering::Acquire))
    }

    /// Whether the client is still waiting for `100 Continue`, which is sent when the body is first read.
    pub(crate) fn awaits_continue(&self) -> bool {
        !self.has_started.get() && self.continue_gate.is_some()
    }

    /// Stops sending the body to the application, and returns the unread remainder.
    pub(crate) fn cancel(&self) -> Option<Incoming> {
        self.reader_id.set(self.reader_id.get() + 1);
        let mut inner = self.inner.borrow_mut();
        inner.replay = None;
        if let Some(waker) = inner.waker.take() {
            waker.wake();
        }
        if let Some(gate) = &self.continue_gate {
            gate.waker.wake();
        }
        inner.incoming.take()
    }

    /// Discards the rest of the body after an early response. Keeps reading for a while, because closing
    /// sooner could make the client lose the response.
    pub(crate) fn discard(&self, active_request: Option<ActiveRequest>) {
        let is_gated = self.is_gated();
        let Some(mut incoming) = self.cancel() else { return };
        // A client that never received `100 Continue` will not send a body.
        if is_gated {
            return;
        }
        tokio::task::spawn_local(async move {
            let drain_future = async { while let Some(Ok(_)) = next_frame(&mut incoming).await {} };
            let _ = tokio::time::timeout(DISCARD_TIMEOUT, drain_future).await;
            drop(incoming);
            drop(active_request);
        });
    }

    fn poll(&self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        if let Some(gate) = &self.continue_gate {
            ready!(gate.poll(cx));
        }
        let mut inner = self.inner.borrow_mut();
        let Inner { incoming, replay, position, waker, waiting_since, timer } = &mut *inner;
        if let Some(replay) = replay {
            if let Some(frame) = replay.frames.get(*position) {
                *position += 1;
                return Poll::Ready(Some(Ok(Frame::data(frame.clone()))));
            }
            if self.is_complete.get() {
                let trailers = (*position == replay.frames.len()).then(|| replay.trailers.clone()).flatten();
                *position += 1;
                return Poll::Ready(trailers.map(|trailers| Ok(Frame::trailers(trailers))));
            }
        }
        // The reader polls only after its previous frame was sent. Once more than the initial window is sent,
        // the peer must have accepted the request.
        if replay
            .as_ref()
            .is_some_and(|replay| replay.bytes - replay.last_frame_bytes >= INITIAL_WINDOW as usize)
        {
            *replay = None;
        }
        let Some(body) = incoming else { return Poll::Ready(None) };
        self.has_started.set(true);
        let result = Pin::new(&mut *body).poll_frame(cx);
        let Poll::Ready(frame) = result else {
            *waker = Some(cx.waker().clone());
            self.awaits_client.set(true);
            if let Some(timeout) = self.read_timeout.get() {
                ready!(poll_timeout(waiting_since, timer, timeout, cx));
                self.has_failed.set(true);
                self.has_timed_out.set(true);
                return Poll::Ready(Some(Err("timed out reading the request body from the client".into())));
            }
            return Poll::Pending;
        };
        *waiting_since = None;
        if self.awaits_client.replace(false) {
            self.last_wait_end.set(Some(Instant::now()));
        }
        match frame {
            Some(Ok(mut frame)) => {
                if let Some(trailers) = frame.trailers_mut() {
                    sanitize_trailers(trailers);
                }
                if let (Some(byte_counter), Some(data)) = (self.bytes_received.get(), frame.data_ref()) {
                    byte_counter.set(byte_counter.get() + data.len() as u64);
                }
                if let Some(replay) = replay {
                    if let Some(data) = frame.data_ref() {
                        replay.last_frame_bytes = data.len();
                        replay.bytes += data.len();
                        replay.frames.push(data.clone());
                        *position += 1;
                    } else {
                        replay.trailers = frame.trailers_ref().cloned();
                        *position += 1;
                    }
                }
                if frame.is_trailers() || body.is_end_stream() {
                    self.is_complete.set(true);
                }
                Poll::Ready(Some(Ok(frame)))
            }
            Some(Err(error)) => {
                self.has_failed.set(true);
                Poll::Ready(Some(Err(error)))
            }
            None => {
                self.is_complete.set(true);
                Poll::Ready(None)
            }
        }
    }
}

/// Resolves once the wait exceeds `timeout`, measured from the first poll.
fn poll_timeout(
    waiting_since: &mut Option<Instant>,
    timer: &mut Option<Pin<Box<Sleep>>>,
    timeout: Duration,
    cx: &mut Context<'_>,
) -> Poll<()> {
    let deadline = *waiting_since.get_or_insert_with(Instant::now) + timeout;
    // Reuse one timer and reset it only when it fires, because most bodies arrive without stalling.
    let timer = timer.get_or_insert_with(|| Box::pin(sleep_until(deadline)));
    ready!(timer.as_mut().poll(cx));
    if Instant::now() >= deadline {
        return Poll::Ready(());
    }
    timer.as_mut().reset(deadline);
    timer.as_mut().poll(cx)
}

pub(crate) async fn next_frame(incoming: &mut Incoming) -> Option<Result<Frame<Bytes>, BodyError>> {
    std::future::poll_fn(|cx| Pin::new(&mut *incoming).poll_frame(cx)).await
}

/// The body of an upstream request.
#[derive(Debug)]
pub(crate) enum RequestBody {
    Empty,
    /// A client's body, and the ID of this reader.
    Upload(Rc<Upload>, u64),
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        match self.get_mut() {
            RequestBody::Empty => Poll::Ready(None),
            RequestBody::Upload(upload, reader_id) if upload.reader_id.get() == *reader_id => upload.poll(cx),
            RequestBody::Upload(..) => {
                Poll::Ready(Some(Err("the response completed before the request body was sent".into())))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            RequestBody::Empty => true,
            RequestBody::Upload(upload, _) => {
                let inner = upload.inner.borrow();
                let is_replay_consumed = inner
                    .replay
                    .as_ref()
                    .is_none_or(|r| inner.position >= r.frames.len() && r.trailers.is_none());
                upload.is_complete.get() && is_replay_consumed
            }
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            // With an exact size, hyper would add a `Content-Length` that the client did not send.
            RequestBody::Empty => SizeHint::default(),
            RequestBody::Upload(upload, _) => upload.length,
        }
    }
}

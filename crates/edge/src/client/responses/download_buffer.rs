//! Reads a response ahead of a slow client, and keeps it on disk until the client takes it.
//!
//! Application servers expect a proxy to read their responses promptly: Puma gives up a write after 10 s, and
//! gunicorn kills a synchronous worker after 30 s. No data is delayed, and buffering never fails a response. If
//! there is no space, the rest of the body is read at the client's pace.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::net::IpAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::Response;
use http::header::CONTENT_TYPE;
use http_body::{Body, Frame, SizeHint};
use tokio_util::task::AbortOnDropHandle;

use super::response_guard::{PolledFrame, ResponseGuard};
use crate::assets::body::FileBody;
use crate::client::headers::is_grpc;
use crate::client::spool::SpoolFile;
use crate::http1::body::Incoming;
use crate::upstream::event_stream::is_event_stream;
use crate::upstream::lease::Lease;
use crate::upstream::pool::UpstreamConnection;
use crate::upstream::upload::BodyError;
use crate::worker::Worker;

/// Smaller responses need no task, because they fit into a socket's buffer and into HTTP/2's default window.
const MIN_BODY_BYTES: u64 = 32 * 1024;
/// Small frames are collected up to this size for one write to disk.
const BATCH_BYTES: usize = 128 * 1024;

/// A response body that is read ahead once its client falls behind.
#[derive(Debug)]
pub(crate) struct BufferedDownload {
    queue: Rc<RefCell<Queue>>,
    length: Option<u64>,
    sent_bytes: u64,
    /// What the task needs, until it starts.
    origin: Option<(Rc<Worker>, IpAddr)>,
    _task: Option<AbortOnDropHandle<()>>,
}

/// The parts of a body that the client has yet to take, in their order.
#[derive(Debug, Default)]
struct Queue {
    stored: Option<FileBody>,
    /// What the task has read but not stored: data for which there was no space, trailers or an error.
    frames: VecDeque<Result<Frame<Bytes>, BodyError>>,
    /// `None` while the task reads it.
    rest: Option<Incoming>,
    /// Set while the client waits for the application.
    waker: Option<Waker>,
    /// The request's hold on its instance, between two polls. The task ends it once it has the whole body.
    upstream: (Option<Lease>, Option<UpstreamConnection>),
    /// Keeps the disk space reserved after the task has finished.
    _file: Option<SpoolFile>,
}

/// Lets the edge read a response ahead of its client. Streams are exempt, because their applications must notice
/// a client that falls behind.
pub(in crate::client) fn wrap(response: &mut Response<Incoming>, worker: &Rc<Worker>, client: IpAddr) {
    let (headers, length) = (response.headers(), response.body().size_hint().exact());
    if length.is_some_and(|length| length <= MIN_BODY_BYTES)
        || is_grpc(headers)
        || headers.get(CONTENT_TYPE).is_some_and(is_event_stream)
        || headers.get("x-accel-buffering").is_some_and(|value| value == "no")
    {
        return;
    }
    let rest = Some(std::mem::replace(response.body_mut(), Incoming::empty()));
    *response.body_mut() = Incoming::Download(Box::new(BufferedDownload {
        queue: Rc::new(RefCell::new(Queue { rest, ..Queue::default() })),
        length,
        sent_bytes: 0,
        origin: Some((Rc::clone(worker), client)),
        _task: None,
    }));
}

impl BufferedDownload {
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let polled = self.queue.borrow_mut().poll(cx);
        if let Poll::Ready(Some(Ok(frame))) = &polled {
            self.sent_bytes += frame.data_ref().map_or(0, |data| data.len() as u64);
        }
        if let Some((worker, client)) = self.origin.take_if(|_| self.sent_bytes > MIN_BODY_BYTES) {
            let file = worker.shared.spool_space.download_file(client);
            let task = read_ahead(Rc::clone(&self.queue), file, worker.limits.read_ahead_delay);
            self._task = Some(AbortOnDropHandle::new(tokio::task::spawn_local(task)));
        }
        polled
    }

    /// Keeps the guard's lease and connection until [`Self::give_back`].
    pub(super) fn borrow_upstream(&self, guard: &mut ResponseGuard) {
        self.queue.borrow_mut().upstream = (guard.lease.take(), guard.connection.take());
    }

    pub(super) fn give_back(&self, guard: &mut ResponseGuard) {
        let (lease, connection) = std::mem::take(&mut self.queue.borrow_mut().upstream);
        guard.lease = guard.lease.take().or(lease);
        guard.connection = guard.connection.take().or(connection);
    }

    pub(crate) fn is_end_stream(&self) -> bool {
        let queue = self.queue.borrow();
        queue.stored.as_ref().is_none_or(|stored| stored.remaining == 0)
            && queue.frames.is_empty()
            && queue.rest.as_ref().is_some_and(Body::is_end_stream)
    }

    pub(crate) fn size_hint(&self) -> SizeHint {
        let remaining = self.length.map(|length| length.saturating_sub(self.sent_bytes));
        remaining.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}

impl Queue {
    fn poll(&mut self, cx: &mut Context<'_>) -> PolledFrame {
        self.waker = None;
        if let Some(stored) = self.stored.as_mut().filter(|stored| stored.remaining > 0) {
            return stored.poll_chunk(cx).map(|chunk| Some(chunk.map(Frame::data).map_err(Into::into)));
        }
        if let Some(frame) = self.frames.pop_front() {
            return Poll::Ready(Some(frame));
        }
        let polled = match &mut self.rest {
            Some(rest) => {
                (self.stored, self._file) = (None, None);
                Pin::new(rest).poll_frame(cx)
            }
            None => Poll::Pending,
        };
        self.waker = polled.is_pending().then(|| cx.waker().clone());
        polled
    }

    fn wake(&mut self) {
        self.waker.take().into_iter().for_each(Waker::wake);
    }
}

/// Checks after each `delay` whether the client is behind. From then on, copies the body to `file` until the body
/// ends or there is no more space.
async fn read_ahead(queue: Rc<RefCell<Queue>>, mut file: SpoolFile, delay: Duration) {
    let mut rest = loop {
        tokio::time::sleep(delay).await;
        let mut queue = queue.borrow_mut();
        if queue.waker.is_none()
            && let Some(rest) = queue.rest.take()
        {
            break rest;
        }
    };
    let mut frames = VecDeque::new();
    while frames.is_empty() && !rest.is_end_stream() {
        let (data, last_frame) = read_batch(&mut rest).await;
        let size = data.len() as u64;
        if size > 0 && file.append(data.clone()).await.is_ok() {
            let mut queue = queue.borrow_mut();
            match &mut queue.stored {
                Some(stored) => stored.remaining += size,
                None => queue.stored = file.reader(),
            }
            queue.wake();
        } else if size > 0 {
            frames.push_back(Ok(Frame::data(data)));
        }
        frames.extend(last_frame);
    }
    let mut queue = queue.borrow_mut();
    if rest.is_end_stream() && frames.iter().all(Result::is_ok) {
        let (lease, _connection) = std::mem::take(&mut queue.upstream);
        lease.iter().for_each(Lease::record_body_end);
    }
    (queue.frames, queue.rest, queue._file) = (frames, Some(rest), Some(file));
    queue.wake();
}

/// Waits for data, and returns as much as has arrived, with the trailers or the error that follows it. A body
/// that has ended is replaced by an empty one.
async fn read_batch(body: &mut Incoming) -> (Bytes, Option<Result<Frame<Bytes>, BodyError>>) {
    let mut batch = BytesMut::new();
    let last_frame = poll_fn(|cx| {
        while batch.len() < BATCH_BYTES {
            match Pin::new(&mut *body).poll_frame(cx) {
                Poll::Ready(Some(Ok(frame))) if frame.is_data() => {
                    frame.data_ref().into_iter().for_each(|data| batch.extend_from_slice(data));
                }
                Poll::Ready(end) => {
                    *body = Incoming::empty();
                    return Poll::Ready(end);
                }
                Poll::Pending if batch.is_empty() => return Poll::Pending,
                Poll::Pending => break,
            }
        }
        Poll::Ready(None)
    })
    .await;
    (batch.freeze(), last_frame)
}

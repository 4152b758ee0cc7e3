//! The response body sent to a client.
//!
//! A request counts as in flight until the instance's response is complete. The upstream connection is then
//! reused, unless the response was interrupted or the client disconnected.

use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use tracing::debug;

use super::deferred_error::DeferredError;
use super::download_buffer::BufferedDownload;
use super::response_guard::{PolledFrame, ResponseGuard};
use crate::assets::body::FileBody;
use crate::client::connections::ActiveRequest;
use crate::client::headers::sanitize_trailers;
use crate::client::monitoring::log_entry::LogRecord;
use crate::http1::body::Incoming;
use crate::outcome::{Ending, Fault, classify};
use crate::upstream::event_stream::EventStream;
use crate::upstream::peer_client;
use crate::upstream::upload::{BodyError, Upload};

#[derive(Debug)]
pub(crate) struct ResponseBody {
    kind: BodyKind,
    guard: Option<ResponseGuard>,
    record: Option<Rc<LogRecord>>,
    /// The last byte of a large chunk, sent as a separate frame. See `split_last_byte`.
    last_byte: Option<Bytes>,
    /// Set once the upstream body has failed.
    pending_error: Option<DeferredError>,
    events: Option<Box<EventStream>>,
}

/// Default HTTP/2 frame size. Larger chunks span several frames.
const HTTP2_FRAME_BYTES: usize = 16 * 1024;

#[derive(Debug)]
enum BodyKind {
    Text(Bytes),
    Stream(Incoming),
    File(Box<FileBody>),
}

impl ResponseBody {
    fn new(kind: BodyKind, guard: ResponseGuard) -> Self {
        Self { kind, guard: Some(guard), record: None, last_byte: None, pending_error: None, events: None }
    }

    pub(crate) fn text(text: Bytes, active_request: Option<ActiveRequest>) -> Self {
        Self::new(BodyKind::Text(text), ResponseGuard::without_upstream(active_request))
    }

    pub(crate) fn file(file: FileBody, active_request: ActiveRequest) -> Self {
        Self::new(BodyKind::File(Box::new(file)), ResponseGuard::without_upstream(Some(active_request)))
    }

    pub(crate) fn stream(incoming: Incoming, guard: ResponseGuard, events: Option<Box<EventStream>>) -> Self {
        let mut body = Self::new(BodyKind::Stream(incoming), guard);
        body.events = events;
        body
    }

    /// Drops the content. The request stays in progress until the empty body is sent.
    pub(crate) fn clear(&mut self) {
        self.with_download(BufferedDownload::give_back);
        self.guard.iter_mut().for_each(ResponseGuard::count);
        let active_request = self.guard.as_mut().and_then(|guard| guard.active_request.take());
        *self = Self::text(Bytes::new(), active_request);
    }

    /// Reads and discards the rest of the request's body when this response is complete.
    pub(crate) fn discard_on_completion(&mut self, upload: Rc<Upload>) {
        if let Some(guard) = &mut self.guard {
            guard.upload = Some(upload);
        }
    }

    pub(crate) fn with_record(mut self, record: Rc<LogRecord>) -> Self {
        self.record = Some(record);
        self
    }

    fn count_bytes(&self, data: &Bytes) {
        if let Some(record) = &self.record {
            record.update(|entry| entry.bytes_out += data.len() as u64);
        }
    }

    /// Prepares one of the application's frames for the client.
    fn pass_on(&mut self, mut frame: Frame<Bytes>, is_last: bool) -> Frame<Bytes> {
        if let Some(trailers) = frame.trailers_mut() {
            sanitize_trailers(trailers);
            if let Some((guard, fault)) =
                self.guard.as_mut().zip(classify(Ending::of_trailers(trailers)).fault())
            {
                guard.record_fault(fault);
            }
        }
        if let Some(data) = frame.data_mut() {
            self.events.iter_mut().for_each(|events| events.pass(data));
            self.count_bytes(data);
        }
        if is_last {
            self.finish();
            return frame;
        }
        self.split_last_byte(frame)
    }

    /// On HTTP/2, holds back the last byte of a large chunk. hyper polls the body again as soon as the client
    /// accepts a chunk's first byte. With the last byte sent separately, the next chunk or error follows only
    /// after the client has accepted the rest.
    fn split_last_byte(&mut self, mut frame: Frame<Bytes>) -> Frame<Bytes> {
        let active_request = self.guard.as_ref().and_then(|guard| guard.active_request.as_ref());
        if let Some(data) = frame.data_mut().filter(|data| data.len() > HTTP2_FRAME_BYTES)
            && active_request.is_some_and(ActiveRequest::is_http2)
        {
            self.last_byte = Some(data.split_off(data.len() - 1));
        }
        frame
    }

    /// Handles a body error from the application or from the peer edge that forwards its response.
    fn on_error(&mut self, error: BodyError) {
        debug!(%error, "response interrupted");
        if let Some(record) = &self.record {
            record.update(|entry| entry.error = Some("the response was interrupted".into()));
        }
        let mut guard = self.guard.take();
        let active_request = guard.as_mut().and_then(|guard| guard.active_request.take());
        let error = match guard.map(|guard| guard.fail(&error)) {
            // This error code tells a peer edge that the application is not at fault.
            Some(Fault::Interrupted) => peer_client::abort_error().into(),
            Some(_) | None => error,
        };
        self.pending_error = Some(DeferredError::new(error, active_request));
    }

    /// Closes the connection to the instance, and ends the response as if it were complete.
    fn end_event_stream(&mut self) {
        if let Some(lease) = self.guard.as_ref().and_then(|guard| guard.lease.as_ref()) {
            lease.pool.instance.meter.record_socket_closed(lease.pool.worker);
        }
        let record = self.record.take();
        self.clear();
        self.record = record;
    }

    fn with_download(&mut self, action: fn(&BufferedDownload, &mut ResponseGuard)) {
        if let (BodyKind::Stream(Incoming::Download(download)), Some(guard)) = (&self.kind, &mut self.guard) {
            action(download, guard);
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> PolledFrame {
        if let Some(last_byte) = self.last_byte.take() {
            return Poll::Ready(Some(Ok(Frame::data(last_byte))));
        }
        if let Some(pending_error) = &mut self.pending_error {
            return pending_error.poll(cx).map(|error| error.map(Err));
        }
        if self.events.as_mut().is_some_and(|events| events.should_end(cx)) {
            self.end_event_stream();
        }
        match &mut self.kind {
            BodyKind::Text(text) if text.is_empty() => Poll::Ready(None),
            BodyKind::Text(text) => {
                let text = std::mem::take(text);
                self.count_bytes(&text);
                Poll::Ready(Some(Ok(Frame::data(text))))
            }
            BodyKind::File(file) if file.remaining == 0 => Poll::Ready(None),
            BodyKind::File(file) => {
                let chunk = ready!(file.poll_chunk(cx))?;
                self.count_bytes(&chunk);
                Poll::Ready(Some(Ok(Frame::data(chunk))))
            }
            BodyKind::Stream(incoming) => {
                let polled = match &mut self.guard {
                    Some(guard) => guard.poll_upstream(incoming, cx),
                    None => Pin::new(&mut *incoming).poll_frame(cx),
                };
                match ready!(polled) {
                    Some(Ok(frame)) => {
                        let is_last = frame.is_trailers() || incoming.is_end_stream();
                        Poll::Ready(Some(Ok(self.pass_on(frame, is_last))))
                    }
                    Some(Err(error)) => {
                        self.on_error(error);
                        self.poll(cx)
                    }
                    None => {
                        self.finish();
                        Poll::Ready(None)
                    }
                }
            }
        }
    }

    fn finish(&mut self) {
        if let Some(record) = self.record.take() {
            record.mark_complete();
        }
        if let Some(guard) = self.guard.take() {
            guard.complete();
        }
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> PolledFrame {
        self.with_download(BufferedDownload::give_back);
        let polled = self.poll(cx);
        self.with_download(BufferedDownload::borrow_upstream);
        polled
    }

    fn is_end_stream(&self) -> bool {
        match &self.kind {
            BodyKind::Text(text) => text.is_empty(),
            BodyKind::File(file) => file.remaining == 0,
            BodyKind::Stream(incoming) => {
                self.last_byte.is_none() && self.pending_error.is_none() && incoming.is_end_stream()
            }
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.kind {
            BodyKind::Text(text) => SizeHint::with_exact(text.len() as u64),
            BodyKind::File(file) => SizeHint::with_exact(file.remaining),
            BodyKind::Stream(incoming) => incoming.size_hint(),
        }
    }
}

impl Drop for ResponseBody {
    fn drop(&mut self) {
        self.with_download(BufferedDownload::give_back);
        let is_complete = match &self.kind {
            BodyKind::Text(_) => true,
            BodyKind::File(file) => file.remaining == 0,
            // An empty body is never polled.
            BodyKind::Stream(incoming) => incoming.is_end_stream(),
        };
        if let Some(record) = self.record.take().filter(|_| is_complete) {
            record.mark_complete();
        }
        match self.guard.take() {
            Some(guard) if is_complete => guard.complete(),
            Some(mut guard) => {
                if let BodyKind::Stream(incoming) = &mut self.kind {
                    guard.record_departure(incoming);
                }
                guard.abandon();
            }
            None => {}
        }
    }
}

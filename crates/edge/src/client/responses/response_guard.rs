//! Holds a response's resources while its body is sent, and records whether the body completed or failed.

use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use bytes::Bytes;
use http_body::{Body, Frame};

use super::body_watch::BodyWatch;
use crate::client::attempts::pending::PendingBody;
use crate::client::connections::ActiveRequest;
use crate::http1::body::Incoming;
use crate::outcome::{Ending, Fault, LONG_WAIT, classify};
use crate::upstream::lease::Lease;
use crate::upstream::peer_client;
use crate::upstream::pool::UpstreamConnection;
use crate::upstream::upload::{BodyError, Upload};

pub(in crate::client) type PolledFrame = Poll<Option<Result<Frame<Bytes>, BodyError>>>;

#[derive(Debug)]
pub(crate) struct ResponseGuard {
    pub(in crate::client) connection: Option<UpstreamConnection>,
    pub(in crate::client) upload: Option<Rc<Upload>>,
    /// Keeps the request counted as in flight until the guard is dropped.
    pub(in crate::client) lease: Option<Lease>,
    /// Records the body's outcome in the environment's traffic counters. `None` if another edge counts the
    /// request, or if the request has already failed.
    pub(in crate::client) counters: Option<PendingBody>,
    pub(in crate::client) active_request: Option<ActiveRequest>,
    pub(in crate::client) watch: Option<Box<BodyWatch>>,
}

impl ResponseGuard {
    pub(super) fn without_upstream(active_request: Option<ActiveRequest>) -> Self {
        Self { connection: None, upload: None, lease: None, counters: None, active_request, watch: None }
    }

    /// Polls the application's body, and records whether the response is waiting for the application or the
    /// client.
    pub(super) fn poll_upstream(&mut self, incoming: &mut Incoming, cx: &mut Context<'_>) -> PolledFrame {
        let polled = Pin::new(incoming).poll_frame(cx);
        let Some(watch) = &mut self.watch else { return polled };
        let pause = watch.set_silent(polled.is_pending());
        self.lease.iter().for_each(|lease| lease.set_awaits_instance(polled.is_pending()));
        if pause >= LONG_WAIT && !matches!(polled, Poll::Ready(Some(Err(_)))) {
            let of_edge = self.counters.as_ref().map(PendingBody::slow_paths);
            for slow_paths in of_edge.into_iter().chain(self.lease.as_ref().map(Lease::slow_paths)) {
                slow_paths.record_pause(watch.path(), pause, Instant::now());
            }
        }
        polled
    }

    /// Counts the request as answered, unless it was already counted when the response head arrived.
    pub(in crate::client) fn count(&mut self) {
        self.lease.iter().for_each(Lease::record_body_end);
        self.counters.iter_mut().for_each(PendingBody::count);
    }

    /// Releases the resources after a complete response.
    pub(in crate::client) fn complete(mut self) {
        self.count();
        let ResponseGuard { connection, upload, lease, mut active_request, .. } = self;
        if let Some(request) = &mut active_request {
            request.mark_completed();
        }
        match upload {
            Some(upload) if !upload.is_complete() => upload.discard(active_request),
            Some(_) | None => {
                if let Some(connection) = connection {
                    connection.release();
                }
            }
        }
        drop(lease);
    }

    /// Records that a response has failed after its head.
    pub(in crate::client) fn record_fault(&mut self, fault: Fault) {
        let client = self.watch.as_ref().and_then(|watch| watch.client);
        self.lease.iter().for_each(|lease| lease.record_late_fault(fault, client));
        self.counters.iter_mut().for_each(|counters| counters.fail(fault));
    }

    /// Records that the client disconnected or cancelled the request before the end of the response body.
    #[cold]
    pub(super) fn record_departure(&mut self, incoming: &mut Incoming) {
        // Count the response as complete if all bytes were sent. An HTTP/2 stream can end some time after its
        // last byte.
        if incoming.size_hint().exact() == Some(0) {
            return self.count();
        }
        // Poll once more, to see whether the application is really silent. The body is not polled while the
        // client is not reading, so data may have arrived since.
        let _ = self.poll_upstream(incoming, &mut Context::from_waker(Waker::noop()));
        let has_whole_request = self.upload.as_ref().is_none_or(|upload| upload.is_complete());
        if let Some(watch) = self.watch.as_deref().filter(|_| has_whole_request) {
            self.lease.iter().for_each(|lease| lease.record_abandoned_body(watch));
            self.counters.iter_mut().for_each(|counters| counters.abandon(watch));
        }
    }

    /// Records an interrupted response and returns its cause.
    pub(in crate::client) fn fail(mut self, error: &BodyError) -> Fault {
        let has_client_failed = self.upload.as_ref().is_some_and(|upload| upload.has_failed());
        let is_instance_stopping = match &self.lease {
            Some(lease) => lease.is_withdrawn(),
            None => peer_client::classify_fault(&**error) == Fault::Interrupted,
        };
        let fault = classify(Ending::ConnectionClosed { is_instance_stopping, has_client_failed }).fault();
        fault.into_iter().for_each(|fault| self.record_fault(fault));
        self.abandon();
        fault.unwrap_or_default()
    }

    /// Discards the exchange without reusing its connection, after a client disconnect or an interrupted
    /// response.
    pub(in crate::client) fn abandon(self) {
        if let Some(upload) = &self.upload {
            drop(upload.cancel());
        }
    }
}

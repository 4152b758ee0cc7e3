//! Delays a response body error until the client has received the preceding data.
//!
//! A body error closes the connection or stream immediately and discards unsent data, which includes the
//! response head if the application fails early.

use std::task::{Context, Poll, ready};

use crate::client::connections::ActiveRequest;
use crate::upstream::upload::BodyError;

/// Number of times to yield to the runtime before assuming that the connection has written its data. In
/// HTTP/2, the connection and its streams run as separate tasks.
const YIELD_COUNT: u8 = 2;

/// A body error that is held back until earlier data has been sent.
#[derive(Debug)]
pub(crate) struct DeferredError {
    error: Option<BodyError>,
    active_request: Option<ActiveRequest>,
    yields: u8,
}

impl DeferredError {
    pub(crate) fn new(error: BodyError, mut active_request: Option<ActiveRequest>) -> Self {
        // Do not count this as a request that the client cancelled.
        if let Some(active_request) = &mut active_request {
            active_request.mark_completed();
        }
        Self { error: Some(error), active_request, yields: 0 }
    }

    /// Returns the error once the pending data has been flushed.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<BodyError>> {
        if let Some(active_request) = &self.active_request {
            ready!(active_request.poll_flushed(cx));
        }
        if self.yields < YIELD_COUNT {
            self.yields += 1;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        Poll::Ready(self.error.take())
    }
}

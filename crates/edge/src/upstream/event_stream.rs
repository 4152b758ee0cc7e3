//! Ends the server-sent event streams of a draining instance between two events. Their clients reconnect by themselves.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Context;

use bytes::Bytes;
use http::header::{ACCEPT, CONTENT_ENCODING, CONTENT_TYPE, HeaderValue};
use http::{Method, Response, StatusCode};
use http_body::Body;

use super::call::Call;
use super::lease::Lease;
use crate::http1::body::Incoming;

/// Whether a request seems to come from an `EventSource`. Only such streams are ended early, because other
/// clients may mistake the end for a complete response.
pub(crate) fn is_subscription(call: &Call) -> bool {
    call.method() == Method::GET && call.headers.get(ACCEPT).is_some_and(is_event_stream)
}

pub(crate) fn is_event_stream(media_type: &HeaderValue) -> bool {
    const NAME: &[u8] = b"text/event-stream";
    media_type.as_bytes().get(..NAME.len()).is_some_and(|start| start.eq_ignore_ascii_case(NAME))
}

pub(crate) struct EventStream {
    /// A timer that fires when the stream is due to end. `None` once it has fired.
    timer: Option<Pin<Box<dyn Future<Output = ()>>>>,
    /// The number of consecutive line endings at the end of the data so far. Two line endings complete an
    /// event.
    line_endings: u8,
    last_byte: u8,
}

impl EventStream {
    pub(crate) fn of(call: &Call, response: &Response<Incoming>, lease: &Lease) -> Option<Box<Self>> {
        let is_readable = response.body().size_hint().exact().is_none()
            && response.status() == StatusCode::OK
            && response.headers().get(CONTENT_TYPE).is_some_and(is_event_stream)
            && !response.headers().contains_key(CONTENT_ENCODING);
        (is_readable && is_subscription(call)).then(|| {
            let instance = Arc::clone(&lease.pool.instance);
            let timer = Box::pin(async move { instance.close_scheduler.wait_until_stream_due().await });
            Box::new(Self { timer: Some(timer), line_endings: 2, last_byte: 0 })
        })
    }

    /// Returns true if the stream must end now. If it is not due yet, arranges for the task to be woken when
    /// it is.
    pub(crate) fn should_end(&mut self, cx: &mut Context<'_>) -> bool {
        self.timer.take_if(|timer| timer.as_mut().poll(cx).is_ready());
        self.is_over()
    }

    /// Tracks event boundaries in the data for the client. Once the stream is due to end, truncates the data
    /// after its last complete event.
    pub(crate) fn pass(&mut self, data: &mut Bytes) {
        let mut last_boundary = None;
        for (index, byte) in data.iter().enumerate() {
            self.line_endings = match (self.last_byte, *byte) {
                (b'\r', b'\n') => self.line_endings,
                (_, b'\r' | b'\n') => self.line_endings.saturating_add(1),
                _ => 0,
            };
            self.last_byte = *byte;
            if self.is_over() {
                last_boundary = Some(index + 1);
            }
        }
        if let Some(length) = last_boundary {
            data.truncate(length);
            self.line_endings = 2;
        }
    }

    fn is_over(&self) -> bool {
        self.timer.is_none() && self.line_endings >= 2
    }
}

impl fmt::Debug for EventStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EventStream").field("is_due", &self.timer.is_none()).finish_non_exhaustive()
    }
}

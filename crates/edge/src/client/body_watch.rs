//! Notices a response that hangs after its head. A streamed page has its status long before it is complete.

use std::net::IpAddr;
use std::time::Instant;

use http::Response;
use http::header::CONTENT_TYPE;
use http_body::Body;

use crate::http1::body::Incoming;
use crate::patience::LONG_WAIT;
use crate::upstream::call::Call;

/// Follows a body that has not arrived with its head.
#[derive(Debug)]
pub(crate) struct BodyWatch {
    pub(super) client: Option<IpAddr>,
    /// Whether the response is a successful page, or has a length. Any other may be a stream or a long poll, which is
    /// meant to pause.
    must_end: bool,
    silent_since: Option<Instant>,
}

impl BodyWatch {
    pub(super) fn of(call: &Call, response: &Response<Incoming>) -> Option<Box<Self>> {
        if response.body().has_arrived() {
            return None;
        }
        let is_page =
            || response.headers().get(CONTENT_TYPE).is_some_and(|t| t.as_bytes().starts_with(b"text/html"));
        let must_end =
            response.status().is_success() && (response.body().size_hint().exact().is_some() || is_page());
        Some(Box::new(Self { client: call.client_address(), must_end, silent_since: None }))
    }

    /// Records whether the edge now waits for the application, and not for the client.
    pub(super) fn set_silent(&mut self, is_silent: bool) {
        self.silent_since =
            (is_silent && self.must_end).then(|| self.silent_since.unwrap_or_else(Instant::now));
    }

    pub(super) fn is_overdue(&self) -> bool {
        self.silent_since.is_some_and(|since| since.elapsed() >= LONG_WAIT)
    }
}

//! Notices a response that hangs after its head. A streamed page has its status long before it is complete.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use http::header::CONTENT_TYPE;
use http::{Response, Uri};
use http_body::Body;

use crate::http1::body::Incoming;
use crate::patience::Patience;
use crate::upstream::call::Call;

/// Whether a response is a success only once the rest of its body arrives: it is a page, or has a length. Any other may
/// be a stream or a long poll, which is meant to pause.
pub(crate) fn is_unfinished(response: &Response<Incoming>) -> bool {
    let is_page =
        || response.headers().get(CONTENT_TYPE).is_some_and(|t| t.as_bytes().starts_with(b"text/html"));
    !response.body().has_arrived()
        && response.status().is_success()
        && (response.body().size_hint().exact().is_some() || is_page())
}

/// Follows a body that has not arrived with its head.
#[derive(Debug)]
pub(crate) struct BodyWatch {
    pub(crate) client: Option<IpAddr>,
    target: Uri,
    silent_since: Option<Instant>,
}

impl BodyWatch {
    pub(super) fn of(call: &Call, response: &Response<Incoming>) -> Option<Box<Self>> {
        (!response.body().has_arrived()).then(|| {
            Box::new(Self {
                client: call.client_address(),
                target: call.target().clone(),
                silent_since: None,
            })
        })
    }

    pub(crate) fn path(&self) -> &str {
        self.target.path()
    }

    /// Records whether the edge now waits for the application. Returns the length of the wait that this ends.
    pub(super) fn set_silent(&mut self, is_silent: bool) -> Duration {
        if is_silent {
            self.silent_since.get_or_insert_with(Instant::now);
            return Duration::ZERO;
        }
        self.silent_since.take().map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Whether the application should have sent more by now.
    pub(crate) fn is_overdue(&self, patience: &Patience) -> bool {
        self.silent_since.is_some_and(|since| patience.is_exceeded(self.path(), since.elapsed()))
    }
}

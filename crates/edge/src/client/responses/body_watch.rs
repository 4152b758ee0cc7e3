//! Detects a response whose body stalls after the status and headers were sent. The status alone does not
//! prove success, because a streamed page sends it long before the page is complete.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use http::header::CONTENT_TYPE;
use http::{Response, Uri};
use http_body::Body;

use crate::http1::body::Incoming;
use crate::outcome::Ending;
use crate::slow_paths::SlowPaths;

/// Classifies the part of a response body that is still outstanding when the head arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Remainder {
    Nothing,
    /// The rest of an HTML page, or of a body of known length. The response counts as a success only once the
    /// whole body has arrived.
    Required,
    /// Any other body. It may be a stream or a long poll, which is meant to pause.
    Open,
}

impl Remainder {
    pub(crate) fn of(response: &Response<Incoming>) -> Self {
        let is_page =
            || response.headers().get(CONTENT_TYPE).is_some_and(|t| t.as_bytes().starts_with(b"text/html"));
        if response.body().has_arrived() {
            Self::Nothing
        } else if response.status().is_success()
            && (response.body().size_hint().exact().is_some() || is_page())
        {
            Self::Required
        } else {
            Self::Open
        }
    }
}

/// Tracks the pauses of a body that did not arrive together with its head.
#[derive(Debug)]
pub(crate) struct BodyWatch {
    /// The client's address. Set only by the edge on the instance's node, because only that edge attributes
    /// failures to clients.
    pub(crate) client: Option<IpAddr>,
    target: Uri,
    silent_since: Option<Instant>,
}

impl BodyWatch {
    pub(in crate::client) fn new(target: Uri, client: Option<IpAddr>) -> Box<Self> {
        Box::new(Self { client, target, silent_since: None })
    }

    pub(crate) fn path(&self) -> &str {
        self.target.path()
    }

    /// Records whether the edge is waiting for body data from the application. If a wait has just ended,
    /// returns its duration. If not, returns zero.
    pub(super) fn set_silent(&mut self, is_silent: bool) -> Duration {
        if is_silent {
            self.silent_since.get_or_insert_with(Instant::now);
            return Duration::ZERO;
        }
        self.silent_since.take().map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Returns the `Ending` for a client that has disconnected, or `None` if it was not waiting for the
    /// application.
    pub(crate) fn departure(&self, slow_paths: &SlowPaths) -> Option<Ending> {
        let now = Instant::now();
        Some(slow_paths.departure(self.path(), now.duration_since(self.silent_since?), now))
    }
}

//! Classifies how a request ended.
//!
//! Each request is counted twice. The edge that accepted it counts it in the environment's traffic, and the
//! edge on the instance's node counts it for the release. These may be different edges, so both use
//! [`classify`].

use std::time::Duration;

use http::header::{HeaderMap, HeaderName};
use http::{Response, StatusCode, Version};

/// A request counts as cancelled, not as unanswered, if its client disconnects after waiting less than this
/// long.
pub(crate) const LONG_WAIT: Duration = Duration::from_secs(4);

const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");

/// The event that ended a request, as observed by the edge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    /// The head of a response, or the trailers of a gRPC call.
    Response {
        status: StatusCode,
        has_call_error: bool,
    },
    ConnectionRefused,
    /// The connection to the instance ended before the response was complete.
    ConnectionClosed {
        is_instance_stopping: bool,
        has_client_failed: bool,
    },
    /// The client left while it waited for the head of the response, or for more of its body.
    ClientLeft {
        waited: Duration,
        is_wait_expected: bool,
    },
    ResponseTimeout,
    QueueTimeout,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Answered,
    /// The client gave up or broke the request, through no fault of the application.
    Cancelled,
    Failed(Fault),
}

/// Why a client got no successful and complete response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Fault {
    /// No instance accepted the connection.
    Refused,
    /// The application closed or reset the connection.
    #[default]
    Reset,
    /// The instance, or the peer edge in between, was stopped before it could respond.
    Interrupted,
    /// The request was rejected because no instance was available.
    Shed,
    /// The application responded with a server error.
    Application,
    /// The client left after a long wait, or the response timeout expired.
    Unanswered,
    /// The instance stayed at its concurrency limit.
    Overloaded,
}

pub(crate) fn classify(ending: Ending) -> Outcome {
    match ending {
        Ending::Response { status, has_call_error } if status.is_server_error() || has_call_error => {
            Outcome::Failed(Fault::Application)
        }
        Ending::Response { .. } => Outcome::Answered,
        Ending::ConnectionRefused => Outcome::Failed(Fault::Refused),
        Ending::ConnectionClosed { has_client_failed: true, .. } => Outcome::Cancelled,
        Ending::ConnectionClosed { is_instance_stopping: true, .. } => Outcome::Failed(Fault::Interrupted),
        Ending::ConnectionClosed { .. } => Outcome::Failed(Fault::Reset),
        Ending::ClientLeft { waited, is_wait_expected } if is_wait_expected || waited < LONG_WAIT => {
            Outcome::Cancelled
        }
        Ending::ClientLeft { .. } | Ending::ResponseTimeout => Outcome::Failed(Fault::Unanswered),
        Ending::QueueTimeout => Outcome::Failed(Fault::Overloaded),
    }
}

impl Ending {
    pub(crate) fn of_head<B>(response: &Response<B>) -> Self {
        let has_call_error = response.version() == Version::HTTP_2 && has_call_error(response.headers());
        Self::Response { status: response.status(), has_call_error }
    }

    pub(crate) fn of_trailers(trailers: &HeaderMap) -> Self {
        Self::Response { status: StatusCode::OK, has_call_error: has_call_error(trailers) }
    }
}

impl Outcome {
    pub(crate) fn fault(self) -> Option<Fault> {
        match self {
            Self::Failed(fault) => Some(fault),
            Self::Answered | Self::Cancelled => None,
        }
    }
}

/// Whether headers or trailers have the gRPC status UNKNOWN, DEADLINE_EXCEEDED, UNIMPLEMENTED, INTERNAL,
/// UNAVAILABLE or DATA_LOSS. Other statuses count as client errors, like a 4xx.
fn has_call_error(fields: &HeaderMap) -> bool {
    fields
        .get(GRPC_STATUS)
        .is_some_and(|status| matches!(status.as_bytes(), b"2" | b"4" | b"12" | b"13" | b"14" | b"15"))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use http::{Response, Version};
    use temps_core::model::{EnvironmentId, ReleaseId};

    use super::{Ending, Fault, Outcome, classify};
    use crate::process::tally::TrafficTally;

    fn head(status: u16, version: Version, grpc_status: &str) -> Ending {
        let response = Response::builder().status(status).version(version).header("grpc-status", grpc_status);
        Ending::of_head(&response.body(()).unwrap())
    }

    /// The last column is the expected increase in the release's counters: requests, and failures that count
    /// against it.
    #[test]
    fn each_ending_has_one_outcome_for_the_visitor_and_the_release() {
        let left = |seconds, is_wait_expected| Ending::ClientLeft {
            waited: Duration::from_secs(seconds),
            is_wait_expected,
        };
        let closed = |is_instance_stopping, has_client_failed| Ending::ConnectionClosed {
            is_instance_stopping,
            has_client_failed,
        };
        let failed = Outcome::Failed;
        for (ending, outcome, release_counts) in [
            (head(200, Version::HTTP_11, ""), Outcome::Answered, (1, 0)),
            (head(404, Version::HTTP_11, ""), Outcome::Answered, (1, 0)),
            (head(500, Version::HTTP_11, ""), failed(Fault::Application), (1, 1)),
            (head(200, Version::HTTP_11, "13"), Outcome::Answered, (1, 0)),
            (head(200, Version::HTTP_2, "7"), Outcome::Answered, (1, 0)),
            (head(200, Version::HTTP_2, "13"), failed(Fault::Application), (1, 1)),
            (Ending::ConnectionRefused, failed(Fault::Refused), (1, 1)),
            (closed(false, false), failed(Fault::Reset), (1, 1)),
            (closed(true, false), failed(Fault::Interrupted), (0, 0)),
            (closed(false, true), Outcome::Cancelled, (0, 0)),
            (closed(true, true), Outcome::Cancelled, (0, 0)),
            (left(3, false), Outcome::Cancelled, (0, 0)),
            (left(4, false), failed(Fault::Unanswered), (0, 1)),
            (left(30, true), Outcome::Cancelled, (0, 0)),
            (Ending::ResponseTimeout, failed(Fault::Unanswered), (0, 1)),
            (Ending::QueueTimeout, failed(Fault::Overloaded), (0, 0)),
        ] {
            assert_eq!(classify(ending), outcome, "{ending:?}");
            let meter = TrafficTally::new(1).release_meter(EnvironmentId(1), ReleaseId(1));
            meter.record(0, outcome, Duration::ZERO, || None);
            let counts = meter.counts();
            assert_eq!((counts.requests, counts.failed() + counts.unanswered), release_counts, "{ending:?}");
        }
    }
}

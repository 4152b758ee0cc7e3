//! The error type for requests to a backup destination.

use std::io;
use std::time::Duration;

use http::StatusCode;

#[derive(Debug, thiserror::Error)]
#[error("{reason}")]
pub struct Error {
    pub kind: ErrorKind,
    /// A message for users. It never contains credentials or a signed URL.
    pub reason: String,
    /// The HTTP status of the store's response, if there was a response.
    pub status: Option<StatusCode>,
    pub(crate) retry_after: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The access key lacks the required permission. Most stores return a different error for an unknown
    /// access key or a wrong secret.
    Denied,
    /// The bucket has no such object.
    NotFound,
    NoBucket,
    /// A transient error that persisted through all retries.
    Unavailable,
    Other,
}

impl Error {
    #[must_use]
    pub fn new(kind: ErrorKind, reason: impl Into<String>) -> Self {
        Self { kind, reason: reason.into(), status: None, retry_after: Duration::ZERO }
    }

    pub(crate) fn other(reason: impl Into<String>) -> Self {
        Self::new(ErrorKind::Other, reason)
    }
}

impl From<Error> for String {
    fn from(error: Error) -> Self {
        error.reason
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        Self::other(error)
    }
}

/// Returns the message of the innermost error, because the outer errors of an HTTP client name only the step
/// that failed, not the cause.
#[must_use]
pub fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}

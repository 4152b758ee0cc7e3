//! Client errors, and their classification for retries.

use std::error::Error;

use tonic::{Code, Status};

use crate::connect::DialError;

/// A failed call, classified by what the caller can do about it. The messages are user-facing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.message())]
pub enum ClientError {
    /// No endpoint responds. Check the network, the endpoints and the nodes.
    Unreachable { message: String },
    /// Nodes respond but have no quorum. Restore a majority, then retry.
    NoQuorum { message: String },
    /// The token is missing, unknown, or for another cluster. Log in again.
    Unauthenticated { message: String },
    /// The token's role is insufficient, or the credential has expired. Ask someone with the required access.
    Forbidden { message: String },
    /// The requested resource does not exist.
    NotFound { message: String },
    /// The request is invalid and must be changed.
    Invalid { message: String },
    /// The request conflicts with the current state. Wait, or choose another name.
    Conflict { message: String },
    /// The node is too old to know the operation.
    Unsupported { message: String },
    /// A bug, or an error that this version does not recognize.
    Other { message: String },
}

impl ClientError {
    fn message(&self) -> &str {
        match self {
            Self::Unreachable { message }
            | Self::NoQuorum { message }
            | Self::Unauthenticated { message }
            | Self::Forbidden { message }
            | Self::NotFound { message }
            | Self::Invalid { message }
            | Self::Conflict { message }
            | Self::Unsupported { message }
            | Self::Other { message } => message,
        }
    }
}

impl From<Status> for ClientError {
    fn from(status: Status) -> Self {
        AttemptFailure::from(status).into_error()
    }
}

/// A failed attempt, classified by whether a retry can help.
#[derive(Debug)]
pub(super) enum AttemptFailure {
    /// Another node, or the same node later, may succeed.
    Transient(ClientError),
    /// This endpoint does not belong to the cluster, so try another endpoint.
    WrongCluster(ClientError),
    /// Every node would return the same error.
    Permanent(ClientError),
}

impl AttemptFailure {
    pub(super) fn into_error(self) -> ClientError {
        match self {
            Self::Transient(error) | Self::WrongCluster(error) | Self::Permanent(error) => error,
        }
    }

    pub(super) fn message(&self) -> &str {
        match self {
            Self::Transient(error) | Self::WrongCluster(error) | Self::Permanent(error) => error.message(),
        }
    }

    /// Picks the more informative of two endpoints' failures. From highest to lowest priority: a permanent
    /// error, a node's transient error, a connection failure, a wrong-cluster error.
    pub(super) fn most_informative(previous: Option<Self>, current: Self) -> Self {
        let rank = |failure: &Self| match failure {
            Self::WrongCluster(_) => 0,
            Self::Transient(ClientError::Unreachable { .. }) => 1,
            Self::Transient(_) => 2,
            Self::Permanent(_) => 3,
        };
        match previous {
            Some(previous) if rank(&previous) >= rank(&current) => previous,
            _ => current,
        }
    }
}

impl From<Status> for AttemptFailure {
    fn from(status: Status) -> Self {
        if let Some(dial_error) = find_source::<DialError>(&status) {
            let message = dial_error.to_string();
            return match dial_error {
                DialError::Untrusted { .. } => Self::WrongCluster(ClientError::Unauthenticated {
                    message: format!(
                        "{message}. The token may belong to another cluster, or may have been issued before a CA rotation."
                    ),
                }),
                DialError::TimedOut { .. } | DialError::Refused { .. } => {
                    Self::Transient(ClientError::Unreachable { message })
                }
                DialError::Unusable(_) => Self::Permanent(ClientError::Other { message }),
            };
        }
        // Only a status that the local transport created has a source error. A status sent by a node has
        // none.
        if status.source().is_some() {
            let message = format!("the connection was lost: {}", status.message());
            return Self::Transient(ClientError::Unreachable { message });
        }
        let message = status.message().to_owned();
        match status.code() {
            Code::Unavailable => Self::Transient(ClientError::NoQuorum { message }),
            Code::Unauthenticated => Self::Permanent(ClientError::Unauthenticated { message }),
            Code::PermissionDenied => Self::Permanent(ClientError::Forbidden { message }),
            Code::NotFound => Self::Permanent(ClientError::NotFound { message }),
            Code::InvalidArgument | Code::OutOfRange => Self::Permanent(ClientError::Invalid { message }),
            Code::AlreadyExists | Code::FailedPrecondition | Code::Aborted => {
                Self::Permanent(ClientError::Conflict { message })
            }
            Code::Unimplemented => Self::Permanent(ClientError::Unsupported {
                // Operations are never removed, so it is always the node that is too old.
                message: format!(
                    "the node does not support this request, because it runs an older version of temps than this client ({}); upgrade the nodes",
                    env!("CARGO_PKG_VERSION")
                ),
            }),
            code @ (Code::Ok
            | Code::Cancelled
            | Code::Unknown
            | Code::DeadlineExceeded
            | Code::ResourceExhausted
            | Code::Internal
            | Code::DataLoss) => Self::Permanent(ClientError::Other {
                message: if message.is_empty() { format!("the node returned {code:?}") } else { message },
            }),
        }
    }
}

fn find_source<E: Error + 'static>(status: &Status) -> Option<&E> {
    std::iter::successors(status.source(), |&error| error.source()).find_map(|error| error.downcast_ref())
}

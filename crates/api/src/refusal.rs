//! Converts rejections, ledger errors and storage errors to gRPC statuses. Rejection messages are passed
//! through.

use std::io;

use temps_core::command::{Outcome, Rejection, Reply};
use temps_ledger::LedgerError;
use tonic::Status;

/// Maximum length of an error message. The message must fit in a header.
const MAX_ERROR_BYTES: usize = 4_096;

pub(crate) fn truncate_message(mut text: String) -> String {
    text.truncate(text.floor_char_boundary(MAX_ERROR_BYTES));
    text
}

pub(crate) fn rejection_status(rejection: &Rejection) -> Status {
    let text = truncate_message(rejection.to_string());
    match rejection {
        Rejection::NotFound { .. } => Status::not_found(text),
        Rejection::Invalid { .. } => Status::invalid_argument(text),
        Rejection::Conflict { .. } => Status::already_exists(text),
        Rejection::Denied { .. } => Status::permission_denied(text),
        // Whoever proposes a command that can be stale also repeats it.
        Rejection::Stale { .. } => Status::internal(text),
    }
}

pub(crate) fn ledger_status(error: &LedgerError) -> Status {
    Status::unavailable(error.to_string())
}

pub(crate) fn store_status(error: &io::Error) -> Status {
    match error.kind() {
        io::ErrorKind::NotFound => Status::not_found("the bundle is not stored on this node"),
        io::ErrorKind::InvalidData | io::ErrorKind::InvalidInput => {
            Status::invalid_argument(error.to_string())
        }
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            Status::resource_exhausted(format!("there is no space left on this node: {error}"))
        }
        _ => Status::internal(format!("bundle storage error: {error}")),
    }
}

/// Returns whether the command has changed nothing, or the status of its rejection.
pub(crate) fn is_unchanged(reply: &Reply) -> Result<bool, Status> {
    reply.result().map_err(|rejection| rejection_status(&rejection))?;
    Ok(matches!(reply.outcome, Outcome::NoChange(_)))
}

//! Timeouts and liveness checks that distinguish a busy engine from an unresponsive one.

use std::future::Future;
use std::time::Duration;

use bollard::Docker;
use bollard::errors::Error;
use temps_core::text::docker::DockerMessage;
use tokio::time::sleep;

use crate::runtime::docker::{Engine, EngineError};

/// Timeout for requests that should complete quickly.
const SHORT_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between pings while the engine works on a long request.
const PING_INTERVAL: Duration = Duration::from_secs(5);
/// Number of consecutive failed pings after which the engine counts as unavailable.
const MAX_MISSED_PINGS: u32 = 4;
/// Timeout for a long-running request. The watchdog aborts the request sooner if the engine stops responding
/// to pings.
const LONG_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

/// Returns an engine client for quick requests.
pub(super) async fn short_timeout_client(engine: &Engine) -> Result<Docker, EngineError> {
    Ok(engine.docker().await?.with_timeout(SHORT_TIMEOUT))
}

/// Returns an engine client for requests whose response may take a long time to begin.
pub(super) async fn long_timeout_client(engine: &Engine) -> Result<Docker, EngineError> {
    Ok(engine.docker().await?.with_timeout(LONG_TIMEOUT))
}

/// Awaits an engine operation, failing if the engine stops responding to pings.
pub(crate) async fn with_watchdog<T>(
    engine: &Engine,
    operation: impl Future<Output = T>,
) -> Result<T, EngineError> {
    let watchdog = async {
        let mut missed_pings = 0;
        loop {
            sleep(PING_INTERVAL).await;
            match engine.ping().await {
                Ok(()) => missed_pings = 0,
                Err(error) => {
                    missed_pings += 1;
                    if missed_pings >= MAX_MISSED_PINGS {
                        return error;
                    }
                }
            }
        }
    };
    tokio::select! {
        biased;
        output = operation => Ok(output),
        error = watchdog => Err(error),
    }
}

pub(crate) fn classify_error(engine: &Engine, error: Error) -> EngineError {
    let unavailable_error = |reason| engine.unavailable_error(reason);
    match error {
        Error::DockerResponseServerError { status_code, message } => {
            let message = message.trim().to_owned();
            match status_code {
                404 => EngineError::NotFound(message),
                409 => EngineError::Conflict(message),
                // The engine was replaced by one that supports other API versions. The next ping renegotiates.
                400 if DockerMessage::UnsupportedApiVersion.matches(&message) => unavailable_error(message),
                503 => unavailable_error(message),
                _ if DockerMessage::ShuttingDown.matches(&message) => unavailable_error(message),
                _ => EngineError::Refused(message),
            }
        }
        Error::DockerStreamError { error } if DockerMessage::ShuttingDown.matches(&error) => {
            unavailable_error(error.trim().to_owned())
        }
        Error::DockerStreamError { error } => EngineError::Refused(error.trim().to_owned()),
        Error::RequestTimeoutError => unavailable_error("the request timed out".to_owned()),
        error @ (Error::IOError { .. }
        | Error::HyperResponseError { .. }
        | Error::HyperLegacyError { .. }
        | Error::SocketNotFoundError(_)) => unavailable_error(error.to_string()),
        other => EngineError::Refused(other.to_string()),
    }
}

//! Client side of logging in with a password.

use std::sync::Arc;

use temps_identity::token::Fingerprint;

use super::ClientError;
use super::endpoints::{Connections, Endpoint, HEAD_START};
use super::error::AttemptFailure;
use crate::proto::login_client::LoginClient;
use crate::proto::{LogInRequest, LogInResponse};

/// Sends the request to the first endpoint that proves to belong to the cluster and can handle it.
///
/// # Errors
/// [`ClientError`] if there is no such endpoint, or if it refuses the request.
pub async fn log_in(
    endpoints: &[String],
    cluster: Fingerprint,
    request: &LogInRequest,
) -> Result<LogInResponse, ClientError> {
    let mut error = ClientError::Unreachable { message: "no node is configured".to_owned() };
    let endpoints: Vec<_> =
        endpoints.iter().map(|address| Endpoint::new(address, cluster, Arc::default())).collect();
    let mut connections = Connections::new(&endpoints, 0, HEAD_START);
    while let Some((_, channel)) = connections.next().await {
        let attempt = async { LoginClient::new(channel?).log_in(request.clone()).await };
        error = match attempt.await.map_err(AttemptFailure::from) {
            Ok(response) => return Ok(response.into_inner()),
            Err(AttemptFailure::Permanent(error)) => return Err(error),
            Err(failure) => failure.into_error(),
        };
    }
    Err(error)
}

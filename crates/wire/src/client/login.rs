//! Client side of logging in with a password.

use std::sync::Arc;

use temps_identity::token::Fingerprint;

use super::error::AttemptFailure;
use super::{ClientError, pinned_channel};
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
    for endpoint in endpoints {
        let mut client = LoginClient::new(pinned_channel(endpoint, cluster, Arc::default()));
        error = match client.log_in(request.clone()).await.map_err(AttemptFailure::from) {
            Ok(response) => return Ok(response.into_inner()),
            Err(AttemptFailure::Permanent(error)) => return Err(error),
            Err(failure) => failure.into_error(),
        };
    }
    Err(error)
}

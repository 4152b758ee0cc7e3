//! Client side of joining a cluster.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::endpoints::Endpoint;
use super::error::AttemptFailure;
use super::{ClientError, RETRY_TIMEOUT};
use crate::proto::join_client::JoinClient;
use crate::proto::{JoinRequest, JoinResponse};
use temps_identity::token::JoinToken;

/// Verifies that the endpoint belongs to the token's cluster, then sends the join request with the token.
/// Retries for up to 30 s; retries with the same key pair are idempotent.
///
/// # Errors
/// [`ClientError`] if the node does not respond, belongs to another cluster, or refuses the request.
pub async fn join(
    endpoint: &str,
    token: &JoinToken,
    mut request: JoinRequest,
) -> Result<JoinResponse, ClientError> {
    request.token = token.reveal();
    let endpoint = Endpoint::new(endpoint, token.fingerprint(), Arc::default());
    let started = Instant::now();
    loop {
        let attempt = async { JoinClient::new(endpoint.connect().await?).join(request.clone()).await };
        let failure = match attempt.await {
            Ok(response) => return Ok(response.into_inner()),
            Err(status) => AttemptFailure::from(status),
        };
        match failure {
            AttemptFailure::Transient(_) if started.elapsed() < RETRY_TIMEOUT => {
                tokio::time::sleep(Duration::from_millis(500)).await;
            }
            failure => return Err(failure.into_error()),
        }
    }
}

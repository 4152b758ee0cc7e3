//! Checks whether a public address reaches a node of this cluster.
//!
//! Every edge responds to requests under [`CHALLENGE_PATH`] with a digest of the challenge and the cluster's
//! CA fingerprint. A server outside the cluster does not produce that digest.

use std::net::SocketAddr;
use std::time::Duration;

use http::Request;
use http_body_util::{BodyExt, Empty, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use sha2::{Digest, Sha256};
use temps_identity::token::Fingerprint;
use tokio::net::TcpStream;

/// Path prefix under which edges prove which cluster they belong to.
const CHALLENGE_PATH: &str = "/.well-known/temps-cluster/";
/// Timeout for probing one address.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_RESPONSE_BYTES: usize = 1_024;

/// Checks that the server at `address` serves the host `name` and belongs to the cluster with this CA
/// fingerprint.
///
/// # Errors
/// Returns a user-facing description of the failure.
pub(crate) async fn probe_node(
    address: SocketAddr,
    name: &str,
    ca_fingerprint: Fingerprint,
) -> Result<(), String> {
    let probe_future = tokio::time::timeout(PROBE_TIMEOUT, send_challenge(address, name, ca_fingerprint));
    probe_future.await.unwrap_or_else(|_| Err("timed out".to_owned()))
}

async fn send_challenge(address: SocketAddr, name: &str, ca_fingerprint: Fingerprint) -> Result<(), String> {
    let challenge = hex::encode(rand::random::<[u8; 16]>());
    let stream = TcpStream::connect(address).await.map_err(|error| format!("cannot connect: {error}"))?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream))
        .await
        .map_err(|error| format!("HTTP handshake failed: {error}"))?;
    let connection = tokio::spawn(connection);
    let request =
        Request::get(format!("{CHALLENGE_PATH}{challenge}")).header("host", name).body(Empty::<&[u8]>::new());
    let request = request.map_err(|error| error.to_string())?;
    let response =
        sender.send_request(request).await.map_err(|error| format!("HTTP request failed: {error}"))?;
    let status = response.status();
    let body =
        Limited::new(response.into_body(), MAX_RESPONSE_BYTES).collect().await.map(|body| body.to_bytes());
    connection.abort();
    let expected_digest =
        hex::encode(Sha256::new().chain_update(ca_fingerprint.0).chain_update(&challenge).finalize());
    match body {
        Ok(body) if body.trim_ascii() == expected_digest.as_bytes() => Ok(()),
        _ => Err(format!("a server outside this cluster responded ({status})")),
    }
}

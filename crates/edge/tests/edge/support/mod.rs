//! Shared test fixtures: scripted applications, raw clients, in-process edges and load generators.

mod app;
mod client;
mod edges;
pub(crate) mod frames;
pub(crate) mod http2;
mod identity;
mod load;
mod tls;

use std::time::Duration;

pub(crate) use app::{App, RequestHead, reserve_port};
pub(crate) use client::{Client, Response, get};
pub(crate) use edges::{
    Edge, EdgeBuilder, HOST, choice, config_in, patient_limits, route_mut, table, target,
};
pub(crate) use identity::Authority;
pub(crate) use load::LoadGenerator;
pub(crate) use tls::{TlsClient, acme_handshake, handshake, handshake_without_sni, peer_certificate};

/// Timeout for any single test step. It only guards against hangs.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
/// For timeouts that must not expire.
pub(crate) const HOUR: Duration = Duration::from_secs(3_600);

/// Polls until `condition` holds. Panics after [`TIMEOUT`].
pub(crate) async fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    while !condition() {
        assert!(tokio::time::Instant::now() < deadline, "timed out waiting until: {description}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// Awaits `step` for at most [`TIMEOUT`], so that a hang panics with the given description.
pub(crate) async fn with_timeout<T>(description: &str, step: impl Future<Output = T>) -> T {
    match tokio::time::timeout(TIMEOUT, step).await {
        Ok(value) => value,
        Err(_) => panic!("timed out: {description}"),
    }
}

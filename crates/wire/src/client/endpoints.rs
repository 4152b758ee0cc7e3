//! Connects to the first of a cluster's nodes that responds.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use temps_identity::token::Fingerprint;
use temps_identity::{authority, tls};
use tokio::sync::OnceCell;
use tonic::Status;
use tonic::transport::Channel;

use crate::connect::{Dialer, NodeKeys};

/// Timeout for TCP connect plus TLS handshake; the cluster may be on another continent.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long an endpoint connects alone, before the next one joins it. `git push` may wait this long twice.
pub(super) const HEAD_START: Duration = Duration::from_millis(125);
/// Keep-alive interval. A connection that is silent for two intervals is dropped.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(3);

pub(super) struct Endpoint {
    /// The address as the user gave it.
    pub(super) address: String,
    dialer: Dialer,
    channel: OnceCell<Channel>,
}

impl Endpoint {
    /// Returns an endpoint that trusts only the certificate authority with the fingerprint `ca`.
    pub(super) fn new(address: &str, ca: Fingerprint, next_ca: Arc<OnceLock<Fingerprint>>) -> Self {
        let without_scheme = address.strip_prefix("https://").unwrap_or(address);
        let dialer = Dialer {
            address: without_scheme.strip_suffix('/').unwrap_or(without_scheme).to_owned(),
            server_name: authority::sni_name(ca),
            tls: tls::pinned_client_config(ca).map_err(|e| e.to_string()),
            timeout: CONNECT_TIMEOUT,
            keys: NodeKeys::default(),
            next_ca,
        };
        Self { address: address.to_owned(), dialer, channel: OnceCell::new() }
    }

    /// Returns the endpoint's channel. Once it has connected, the channel reconnects by itself.
    pub(super) async fn connect(&self) -> Result<Channel, Status> {
        let channel = self.channel.get_or_try_init(|| self.dialer.clone().connect(KEEP_ALIVE_INTERVAL)).await;
        channel.cloned().map_err(|error| Status::from_error(error.into()))
    }
}

/// An endpoint's index, and the result of connecting to it.
type Connection = (usize, Result<Channel, Status>);

/// Yields each endpoint once, in the order in which they connect or fail. Only connections overlap: the caller sends its
/// request to one endpoint at a time.
pub(super) struct Connections<'a> {
    endpoints: &'a [Endpoint],
    head_start: Duration,
    /// The indexes that have not been yielded. Those that are connecting come first.
    remaining: Vec<usize>,
    connecting: FuturesUnordered<BoxFuture<'a, Connection>>,
}

impl<'a> Connections<'a> {
    pub(super) fn new(endpoints: &'a [Endpoint], first: usize, head_start: Duration) -> Self {
        let remaining = (first..first + endpoints.len()).map(|index| index % endpoints.len()).collect();
        Self { endpoints, head_start, remaining, connecting: FuturesUnordered::new() }
    }

    pub(super) async fn next(&mut self) -> Option<Connection> {
        let (index, result) = loop {
            let Some(&index) = self.remaining.get(self.connecting.len()) else {
                break self.connecting.next().await?;
            };
            let endpoint = &self.endpoints[index];
            self.connecting.push(Box::pin(async move { (index, endpoint.connect().await) }));
            if let Ok(connection) = tokio::time::timeout(self.head_start, self.connecting.next()).await {
                break connection?;
            }
        };
        self.remaining.retain(|other| *other != index);
        if result.is_ok() {
            // Nothing would poll the others during the request, so they start again if it fails.
            self.connecting.clear();
        }
        Some((index, result))
    }
}

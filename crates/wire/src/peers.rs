//! Clients for calling other nodes over mutual TLS, verifying each peer's certificate against its node ID.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustls::ClientConfig;
use temps_core::model::{ClusterState, NodeId};
use tonic::transport::Channel;

use crate::MAX_MESSAGE_BYTES;
use crate::connect::{Dialer, NodeKeys, STREAM_WINDOW};
use crate::proto::consensus::peer_client as consensus;
use crate::proto::peer_client::PeerClient;
use temps_identity::tls::{Credentials, HTTP2};
use temps_identity::{NodeIdentity, node_name};

/// Timeout for TCP connect plus TLS handshake. It is short because latency between nodes is low, and a dead
/// node must not delay the others.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Keep-alive interval. A connection that is silent for two intervals is dropped.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// Flow-control window of a stream that a user reads, and may leave unread for any time.
const FOLLOWED_WINDOW: u32 = 256 * 1024;

/// Each traffic class has its own connection, so that a large transfer cannot delay a heartbeat.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum TrafficClass {
    Control,
    Bulk,
    Followed,
    Volumes,
}

/// Connection pool for all other nodes. Clones share their connections.
#[derive(Clone)]
pub struct Peers {
    inner: Arc<Inner>,
}

struct Inner {
    tls: Result<Arc<ClientConfig>, String>,
    keys: NodeKeys,
    channels: Mutex<BTreeMap<(NodeId, TrafficClass), (String, Channel)>>,
}

impl fmt::Debug for Peers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Peers").finish_non_exhaustive()
    }
}

impl Peers {
    /// Creates a connection pool that authenticates as this node. If `identity` is unusable, the error is
    /// returned by each later call.
    #[must_use]
    pub fn new(identity: &NodeIdentity) -> Self {
        let tls =
            Credentials::from_identity(identity).and_then(|credentials| credentials.client_config(&[HTTP2]));
        let tls = tls.map(Arc::new).map_err(|e| e.to_string());
        Self { inner: Arc::new(Inner { tls, keys: NodeKeys::default(), channels: Mutex::default() }) }
    }

    /// Updates the expected node keys from the cluster state. On new connections, a known node must present
    /// its recorded key.
    pub fn update_keys(&self, state: &ClusterState) {
        self.inner.keys.update(state);
    }

    /// Returns a client for short messages to the node at `host:port`. Connects lazily. Must be called inside
    /// a Tokio runtime.
    #[must_use]
    pub fn client(&self, node: NodeId, address: &str) -> PeerClient<Channel> {
        self.client_for(TrafficClass::Control, node, address)
    }

    /// Like [`Peers::client`], but over a separate connection for artifacts, logs and snapshots.
    #[must_use]
    pub fn bulk_client(&self, node: NodeId, address: &str) -> PeerClient<Channel> {
        self.client_for(TrafficClass::Bulk, node, address)
    }

    /// Like [`Peers::client`], but over a separate connection for streams that a user keeps open and reads at
    /// any pace, such as followed logs. A connection carries a limited number of streams, and these must not
    /// take the place of an artifact's.
    #[must_use]
    pub fn follow_client(&self, node: NodeId, address: &str) -> PeerClient<Channel> {
        self.client_for(TrafficClass::Followed, node, address)
    }

    /// Returns a client for the replicated log's RPCs. Set `bulk` for large transfers such as snapshots.
    #[must_use]
    pub fn consensus_client(
        &self,
        node: NodeId,
        address: &str,
        bulk: bool,
    ) -> consensus::PeerClient<Channel> {
        let class = if bulk { TrafficClass::Bulk } else { TrafficClass::Control };
        consensus::PeerClient::new(self.channel(class, node, address))
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES)
    }

    /// Returns the connection over which volumes are copied.
    #[must_use]
    pub fn volume_channel(&self, node: NodeId, address: &str) -> Channel {
        self.channel(TrafficClass::Volumes, node, address)
    }

    fn client_for(&self, class: TrafficClass, node: NodeId, address: &str) -> PeerClient<Channel> {
        PeerClient::new(self.channel(class, node, address))
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES)
    }

    fn channel(&self, class: TrafficClass, node: NodeId, address: &str) -> Channel {
        let mut channels = self.inner.channels.lock();
        match channels.get(&(node, class)) {
            Some((cached_address, channel)) if cached_address == address => channel.clone(),
            _ => {
                let dialer = Dialer {
                    address: address.to_owned(),
                    server_name: node_name(node),
                    tls: self.inner.tls.clone(),
                    timeout: CONNECT_TIMEOUT,
                    keys: self.inner.keys.clone(),
                    next_ca: Arc::default(),
                };
                let window = if class == TrafficClass::Followed { FOLLOWED_WINDOW } else { STREAM_WINDOW };
                let channel = dialer.channel(KEEP_ALIVE_INTERVAL, window);
                channels.insert((node, class), (address.to_owned(), channel.clone()));
                channel
            }
        }
    }
}

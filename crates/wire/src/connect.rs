//! Connector for gRPC channels: TCP with `TCP_NODELAY`, then TLS, under a single timeout.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use parking_lot::RwLock;
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use temps_core::model::{ClusterState, NodeId};
use temps_identity::token::Fingerprint;
use temps_identity::{CertSubject, authority, cert_subject};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::transport::{Channel, Endpoint, Uri};
use tower::Service;

/// Flow-control window of one stream. It bounds the memory that an unread stream holds.
pub(crate) const STREAM_WINDOW: u32 = 4 * 1024 * 1024;
/// Flow-control window of a connection that unrelated streams share. It is as large as HTTP/2 allows, so that
/// unread streams do not block the others.
pub(crate) const SHARED_CONNECTION_WINDOW: u32 = i32::MAX as u32;

#[derive(Debug, thiserror::Error)]
pub(crate) enum DialError {
    #[error("timed out connecting to {address}")]
    TimedOut { address: String },
    /// The address cannot be reached.
    #[error("cannot connect to {address}: {source}")]
    Refused { address: String, source: io::Error },
    /// The server's certificate belongs to another cluster or is not valid for the name.
    #[error("{address} failed identity verification: {reason}")]
    Untrusted { address: String, reason: String },
    /// The local TLS configuration is unusable.
    #[error("cannot set up TLS: {0}")]
    Unusable(String),
}

/// Known key fingerprints of nodes, in the format of [`CertSubject::key`]. Clones share the same map.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeKeys(Arc<RwLock<BTreeMap<NodeId, String>>>);

impl NodeKeys {
    /// Replaces the key fingerprints with those recorded in the cluster state.
    pub(crate) fn update(&self, state: &ClusterState) {
        let known_keys = self.0.read();
        let is_unchanged = known_keys.len() == state.nodes.len()
            && state.nodes.values().all(|node| known_keys.get(&node.id) == Some(&node.fingerprint));
        drop(known_keys);
        if !is_unchanged {
            let keys = state.nodes.values().map(|node| (node.id, node.fingerprint.clone())).collect();
            *self.0.write() = keys;
        }
    }

    /// Returns whether the certificate's key matches the key recorded for that node. Returns `true` if no key
    /// is recorded.
    fn accepts_key(&self, subject: &CertSubject) -> bool {
        let known_keys = self.0.read();
        known_keys.get(&subject.node).is_none_or(|key| *key == subject.key)
    }
}

/// Opens connections to one address.
#[derive(Clone)]
pub(crate) struct Dialer {
    pub(crate) address: String,
    /// The name that the server's certificate must carry.
    pub(crate) server_name: String,
    /// The TLS configuration, or the error from building it. The error is reported on connect, so that
    /// creating a channel never fails.
    pub(crate) tls: Result<Arc<ClientConfig>, String>,
    pub(crate) timeout: Duration,
    /// Expected keys of nodes; empty for clients that authenticate with a token.
    pub(crate) keys: NodeKeys,
    /// Set to the fingerprint of the successor CA when the server announces one.
    pub(crate) next_ca: Arc<OnceLock<Fingerprint>>,
}

impl Dialer {
    /// Creates a channel that connects on first use and reconnects automatically.
    pub(crate) fn channel(self, keep_alive: Duration, stream_window: u32) -> Channel {
        self.settings(keep_alive, stream_window).connect_with_connector_lazy(self)
    }

    /// Connects now, and returns a channel that reconnects automatically.
    pub(crate) async fn connect(self, keep_alive: Duration) -> Result<Channel, tonic::transport::Error> {
        self.settings(keep_alive, STREAM_WINDOW).connect_with_connector(self).await
    }

    /// A connection is dropped after it has been silent for two `keep_alive` intervals.
    fn settings(&self, keep_alive: Duration, stream_window: u32) -> Endpoint {
        // The URI's host is used only in request headers. The dialer chooses the address to connect to.
        let uri = Uri::builder()
            .scheme("http")
            .authority(self.server_name.as_str())
            .path_and_query("/")
            .build()
            .expect("node names are valid host names");
        Endpoint::from(uri)
            .http2_keep_alive_interval(keep_alive)
            .keep_alive_timeout(keep_alive)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(stream_window)
            .initial_connection_window_size(SHARED_CONNECTION_WINDOW)
    }

    async fn dial(self) -> Result<TokioIo<TlsStream<TcpStream>>, DialError> {
        let address = self.address;
        let tls = self.tls.map_err(DialError::Unusable)?;
        let name = ServerName::try_from(self.server_name).map_err(|e| DialError::Unusable(e.to_string()))?;
        let connect_future = async {
            let tcp = TcpStream::connect(&address).await?;
            tcp.set_nodelay(true)?;
            TlsConnector::from(tls).connect(name, tcp).await
        };
        match tokio::time::timeout(self.timeout, connect_future).await {
            Ok(Ok(stream)) => {
                let cert_chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
                if let Some(next_ca) = authority::next_ca_fingerprint(cert_chain) {
                    let _ = self.next_ca.set(next_ca);
                }
                match cert_chain.first().and_then(cert_subject) {
                    Some(subject) if !self.keys.accepts_key(&subject) => {
                        let reason = format!("node {} is registered with a different key", subject.node);
                        Err(DialError::Untrusted { address, reason })
                    }
                    _ => Ok(TokioIo::new(stream)),
                }
            }
            Ok(Err(source)) => Err(classify_error(address, source)),
            Err(_) => Err(DialError::TimedOut { address }),
        }
    }
}

fn classify_error(address: String, source: io::Error) -> DialError {
    match source.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        Some(rustls::Error::InvalidCertificate(reason)) => {
            DialError::Untrusted { address, reason: format!("its certificate is not valid ({reason})") }
        }
        Some(rustls::Error::NoCertificatesPresented) => {
            DialError::Untrusted { address, reason: "it has no certificate".to_owned() }
        }
        _ => DialError::Refused { address, source },
    }
}

impl Service<Uri> for Dialer {
    type Response = TokioIo<TlsStream<TcpStream>>;
    type Error = DialError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, DialError>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), DialError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        Box::pin(self.clone().dial())
    }
}

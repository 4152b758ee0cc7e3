//! A node's API listener: accepts TLS, serves HTTP/2 and HTTP/1.1, and identifies the peer of each
//! connection.

mod request_body;

use std::io;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use temps_core::model::{ClusterState, NodeId};
use temps_identity::error::TlsError;
use temps_identity::resolver::SniCertificates;
use temps_identity::tls::{Credentials, HTTP1, HTTP2};
use temps_identity::{CertSubject, NodeIdentity, cert_subject};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tonic::service::Routes;
use tonic::{Request, Status};
use tower::Service;
use tracing::{debug, warn};

use request_body::RequestBody;

/// The identity from the caller's verified node certificate, or `None` if the caller presented no
/// certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerIdentity(pub Option<Arc<CertSubject>>);

/// The node that sent a request, checked against the cluster state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerNode {
    /// A cluster member whose key matches the recorded one.
    Member(NodeId),
    /// A node whose ID is higher than any in this node's cluster state. The caller may have just joined.
    Unknown(Arc<CertSubject>),
}

/// Identifies the node that sent a request.
///
/// # Errors
/// `UNAUTHENTICATED` if the caller is not a node; `PERMISSION_DENIED` if the node was removed or its key does
/// not match the recorded one; `FAILED_PRECONDITION` if the cluster was recovered without the node.
pub fn identify_peer<T>(request: &Request<T>, state: &ClusterState) -> Result<PeerNode, Status> {
    let Some(PeerIdentity(Some(subject))) = request.extensions().get::<PeerIdentity>() else {
        return Err(Status::unauthenticated("a node certificate is required"));
    };
    let node = subject.node;
    match state.nodes.get(&node) {
        Some(member) if member.fingerprint == subject.key => Ok(PeerNode::Member(node)),
        Some(_) => Err(Status::permission_denied(format!(
            "the client certificate's key is not the one registered for node {node}"
        ))),
        // Node IDs are never reused.
        None if node.0 > state.last_ids.node => Ok(PeerNode::Unknown(Arc::clone(subject))),
        // The operator may have left the caller out of the disaster recovery by mistake. Do not report the
        // caller as removed, because it would then stop its instances.
        None if state.era.former_nodes.contains_key(&node) => {
            Err(Status::failed_precondition(format!("the cluster was recovered without node {node}")))
        }
        None => Err(Status::permission_denied(format!("node {node} was removed from the cluster"))),
    }
}

/// Like [`identify_peer`], but accepts only nodes that are in the cluster state.
///
/// # Errors
/// The errors of [`identify_peer`], and `UNAVAILABLE` if this node has not yet learned of the caller.
pub fn require_member<T>(request: &Request<T>, state: &ClusterState) -> Result<NodeId, Status> {
    match identify_peer(request, state)? {
        PeerNode::Member(node) => Ok(node),
        PeerNode::Unknown(subject) => Err(Status::unavailable(format!(
            "node {} is not in this node's cluster state yet; try again",
            subject.node
        ))),
    }
}

/// The remote IP address of a connection, if known.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerAddress(pub Option<IpAddr>);

/// Signals that the server is shutting down, so that long-lived streams can finish.
#[derive(Clone, Debug)]
pub struct ShutdownSignal(watch::Receiver<bool>);

impl ShutdownSignal {
    /// Waits until the server starts shutting down.
    pub async fn wait(mut self) {
        // An error means that the server was dropped, which also counts as a shutdown.
        let _ = self.0.wait_for(|closing| *closing).await;
    }
}

/// TLS handshake timeout. A client on a busy machine may need several seconds.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Two limits: concurrent TLS handshakes, and open connections from clients that have no node certificate.
/// Excess connections are closed immediately, so that a flood can neither exhaust memory nor lock out other
/// nodes.
const MAX_CONCURRENT_HANDSHAKES: usize = 1_024;
const MAX_CLIENT_CONNECTIONS: usize = 4_096;
/// Maximum number of concurrent requests per connection.
const MAX_STREAMS: u32 = 1_024;
/// Keep-alive interval. A connection that is silent for two intervals is closed.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// Timeout for receiving HTTP/1.1 request headers, including the idle time before the request. The timeout is
/// long because many clients reuse a connection after 30 s. Closing the connection at that moment would fail
/// their request.
const REQUEST_HEAD_TIMEOUT: Duration = Duration::from_secs(75);
const MAX_REQUEST_HEAD_BYTES: usize = 64 * 1024;
/// Grace period for in-flight requests at shutdown. Clients resume their streams on another node.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(3);

/// Serves `routes` until `shutdown` completes, then gives in-flight requests a few seconds to finish.
/// `certificates` are presented to browsers. Requests carry [`PeerIdentity`], [`PeerAddress`] and
/// [`ShutdownSignal`] extensions.
///
/// # Errors
/// [`TlsError`] if the identity cannot be used. Failures of individual connections are not errors.
pub async fn serve(
    listener: TcpListener,
    identity: &NodeIdentity,
    certificates: Arc<SniCertificates>,
    routes: Routes,
    shutdown: impl Future<Output = ()>,
) -> Result<(), TlsError> {
    let tls = Credentials::from_identity(identity)?.public_server_config(certificates, &[HTTP2, HTTP1])?;
    let acceptor = TlsAcceptor::from(Arc::new(tls));
    let routes = routes.prepare();
    let handshake_permits = Arc::new(Semaphore::new(MAX_CONCURRENT_HANDSHAKES));
    let client_permits = Arc::new(Semaphore::new(MAX_CLIENT_CONNECTIONS));
    let shutdown_tx = watch::Sender::new(false);
    let mut connections = JoinSet::new();
    let mut shutdown = pin!(shutdown);
    loop {
        let tcp = tokio::select! {
            () = &mut shutdown => break,
            Some(_) = connections.join_next() => continue,
            accepted = accept(&listener) => accepted,
        };
        let Ok(handshake_permit) = Arc::clone(&handshake_permits).try_acquire_owned() else {
            warn!(
                limit = MAX_CONCURRENT_HANDSHAKES,
                "too many concurrent handshakes; closing the new connection"
            );
            continue;
        };
        let (acceptor, routes, shutdown_rx) = (acceptor.clone(), routes.clone(), shutdown_tx.subscribe());
        let client_permits = Arc::clone(&client_permits);
        connections.spawn(async move {
            let connection = handshake(&acceptor, tcp).await;
            drop(handshake_permit);
            let Some((tls, peer)) = connection else { return };
            let _permit = match peer.0 {
                Some(_) => None,
                None => match client_permits.try_acquire() {
                    Ok(permit) => Some(permit),
                    Err(_) => {
                        warn!(
                            limit = MAX_CLIENT_CONNECTIONS,
                            "too many client connections; closing the new connection"
                        );
                        return;
                    }
                },
            };
            serve_connection(tls, peer, routes, shutdown_rx).await;
        });
    }
    drop(listener);
    shutdown_tx.send_replace(true);
    let wait_for_connections = async { while connections.join_next().await.is_some() {} };
    if tokio::time::timeout(SHUTDOWN_GRACE, wait_for_connections).await.is_err() {
        debug!("aborted in-flight requests because the server is shutting down");
    }
    Ok(())
}

/// Accepts the next connection, retrying on errors. Accept errors are transient: either one connection
/// failed, or the process ran out of file descriptors.
async fn accept(listener: &TcpListener) -> TcpStream {
    loop {
        match listener.accept().await {
            Ok((tcp, _)) => return tcp,
            Err(error) => {
                warn!(%error, "cannot accept a connection");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

async fn handshake(acceptor: &TlsAcceptor, tcp: TcpStream) -> Option<(TlsStream<TcpStream>, PeerIdentity)> {
    let remote_addr = tcp.peer_addr().map_or_else(|_| "unknown".to_owned(), |a| a.to_string());
    let accept_tls = async {
        tcp.set_nodelay(true)?;
        acceptor.accept(tcp).await
    };
    let result: io::Result<_> = match tokio::time::timeout(HANDSHAKE_TIMEOUT, accept_tls).await {
        Ok(result) => result,
        Err(_) => Err(io::ErrorKind::TimedOut.into()),
    };
    match result {
        Ok(tls) => {
            // The TLS acceptor has already verified the certificate chain, so only read the subject here.
            let leaf_cert = tls.get_ref().1.peer_certificates().and_then(|chain| chain.first());
            let peer = PeerIdentity(leaf_cert.and_then(cert_subject).map(Arc::new));
            Some((tls, peer))
        }
        Err(error) => {
            debug!(%remote_addr, %error, "handshake failed");
            None
        }
    }
}

async fn serve_connection(
    tls: TlsStream<TcpStream>,
    peer: PeerIdentity,
    routes: Routes,
    mut shutdown_rx: watch::Receiver<bool>,
) {
    let shutdown_signal = ShutdownSignal(shutdown_rx.clone());
    let address = PeerAddress(tls.get_ref().0.peer_addr().ok().map(|address| address.ip().to_canonical()));
    let service = service_fn(move |mut request: http::Request<Incoming>| {
        request.extensions_mut().insert(peer.clone());
        request.extensions_mut().insert(address);
        request.extensions_mut().insert(shutdown_signal.clone());
        let mut routes = routes.clone();
        async move {
            std::future::poll_fn(|cx| Service::<http::Request<RequestBody>>::poll_ready(&mut routes, cx))
                .await?;
            routes.call(RequestBody::wrap(request)).await
        }
    });
    // The HTTP/1.1 and HTTP/2 timeouts start only once the first byte arrives, so the wait for that byte
    // needs a separate timeout.
    let mut tls = BufReader::new(tls);
    let has_data = tokio::select! {
        buffered = tokio::time::timeout(REQUEST_HEAD_TIMEOUT, tls.fill_buf()) => {
            matches!(buffered, Ok(Ok(buffered)) if !buffered.is_empty())
        }
        _ = shutdown_rx.wait_for(|closing| *closing) => false,
    };
    if !has_data {
        return;
    }
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(REQUEST_HEAD_TIMEOUT)
        .max_buf_size(MAX_REQUEST_HEAD_BYTES);
    builder
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_INTERVAL)
        .max_concurrent_streams(MAX_STREAMS)
        // The socket has its own buffer.
        .max_send_buf_size(64 * 1024)
        .max_header_list_size(32 * 1024)
        .initial_stream_window_size(4 * 1024 * 1024)
        .initial_connection_window_size(16 * 1024 * 1024);
    let mut connection = pin!(builder.serve_connection(TokioIo::new(tls), service));
    let result = tokio::select! {
        result = connection.as_mut() => result,
        () = ShutdownSignal(shutdown_rx).wait() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = result {
        debug!(%error, "connection closed with an error");
    }
}

#[cfg(test)]
mod tests;

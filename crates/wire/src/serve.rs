//! A node's API listener: accepts TLS, serves HTTP/2 and HTTP/1.1, and identifies the peer of each
//! connection.

mod budget;
mod request_body;
mod slots;

use std::io;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, Version};
use hyper::body::{Body, Incoming};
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
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tonic::service::Routes;
use tonic::{Request, Status};
use tower::Service;
use tracing::{debug, warn};

use crate::codes::ErrorCode;
use crate::connect::{SHARED_CONNECTION_WINDOW, STREAM_WINDOW};

pub use budget::ConnectionBudget;
use budget::MeteredStream;
use request_body::{MAX_RESPONSE_DELAY, RequestBody};
pub use slots::{Slot, Slots};

/// The routes that a listener serves, and the function that recognizes authenticated requests.
#[derive(Clone)]
pub struct Endpoint {
    pub routes: Routes,
    /// Returns whether a request has a valid token or session. A connection counts as anonymous until this
    /// returns `true` for one of its requests.
    pub has_credentials: Arc<dyn Fn(&HeaderMap) -> bool + Send + Sync>,
}

/// Creates an endpoint whose routes need no authentication.
impl From<Routes> for Endpoint {
    fn from(routes: Routes) -> Self {
        Self { routes, has_credentials: Arc::new(|_| true) }
    }
}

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
        None => {
            let status = Status::permission_denied(format!("node {node} was removed from the cluster"));
            Err(ErrorCode::NodeRemoved.attach(status))
        }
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
/// Maximum number of connections that have not yet presented a node certificate, token or session, including
/// those in their handshake. At the limit, a new connection displaces an old one, so that a flood can neither
/// exhaust memory nor lock anybody out.
const MAX_ANONYMOUS_CONNECTIONS: usize = 256;
/// Maximum number of connections that have presented a token or a session. At the limit, new ones are closed.
const MAX_CLIENT_CONNECTIONS: usize = 4_096;
/// Maximum number of concurrent requests per connection.
const MAX_STREAMS: u32 = 1_024;
/// Flow-control window of a connection that is not from a node. All its streams belong to one client.
const CLIENT_CONNECTION_WINDOW: u32 = 4 * STREAM_WINDOW;
/// Keep-alive interval. A connection that is silent for two intervals is closed.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// Timeout for receiving HTTP/1.1 request headers, including the idle time before the request. The timeout is
/// long because many clients reuse a connection after 30 s. Closing the connection at that moment would fail
/// their request.
const REQUEST_HEAD_TIMEOUT: Duration = Duration::from_secs(75);
const MAX_REQUEST_HEAD_BYTES: usize = 64 * 1024;
/// Grace period for in-flight requests at shutdown. Clients resume their streams on another node.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(3);

/// Serves `endpoint` until `shutdown` completes, then gives in-flight requests a few seconds to finish.
/// `certificates` are presented to browsers. Requests carry [`PeerIdentity`], [`PeerAddress`] and
/// [`ShutdownSignal`] extensions.
///
/// # Errors
/// [`TlsError`] if the identity cannot be used. Failures of individual connections are not errors.
pub async fn serve(
    listener: TcpListener,
    identity: &NodeIdentity,
    certificates: Arc<SniCertificates>,
    endpoint: impl Into<Endpoint>,
    shutdown: impl Future<Output = ()>,
) -> Result<(), TlsError> {
    let tls = Credentials::from_identity(identity)?.public_server_config(certificates, &[HTTP2, HTTP1])?;
    let acceptor = TlsAcceptor::from(Arc::new(tls));
    let endpoint: Endpoint = endpoint.into();
    let endpoint = Endpoint { routes: endpoint.routes.prepare(), ..endpoint };
    // Set no limit per IP address, because a legitimate client may share its address with an attacker.
    let slots = Slots::new(usize::MAX, MAX_ANONYMOUS_CONNECTIONS);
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
        let address = PeerAddress(tcp.peer_addr().ok().map(|address| address.ip().to_canonical()));
        let Some(slot) = slots.take(address) else { continue };
        let budget = Arc::new(ConnectionBudget::new(slot, Arc::clone(&client_permits)));
        let acceptor = acceptor.clone();
        let endpoint = endpoint.clone();
        let shutdown_rx = shutdown_tx.subscribe();
        connections.spawn(async move {
            let connection = async {
                let Some((tls, peer)) = handshake(&acceptor, tcp).await else { return };
                if peer.0.is_some() {
                    budget.lift();
                }
                serve_connection(tls, (peer, address), endpoint, &budget, shutdown_rx).await;
            };
            tokio::select! {
                () = connection => {}
                () = budget.revoked() => debug!(address = ?address.0, "closed a connection that exceeded a limit"),
            }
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
    let result = tokio::time::timeout(HANDSHAKE_TIMEOUT, accept_tls).await;
    match result.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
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
    (peer, address): (PeerIdentity, PeerAddress),
    endpoint: Endpoint,
    budget: &Arc<ConnectionBudget>,
    mut shutdown_rx: watch::Receiver<bool>,
) {
    let shutdown_signal = ShutdownSignal(shutdown_rx.clone());
    let connection_window =
        if peer.0.is_some() { SHARED_CONNECTION_WINDOW } else { CLIENT_CONNECTION_WINDOW };
    let service_budget = Arc::clone(budget);
    let service = service_fn(move |mut request: http::Request<Incoming>| {
        let budget = Arc::clone(&service_budget);
        // Lift the limits for anonymous connections as soon as a request has valid credentials. This must
        // happen before the next request is read, or a burst of authenticated requests could exceed those
        // limits.
        if peer.0.is_none() && !budget.has_client() && (endpoint.has_credentials)(request.headers()) {
            budget.admit_client();
        }
        if request.version() < Version::HTTP_2 {
            budget.stop_metering();
        }
        request.extensions_mut().insert(peer.clone());
        request.extensions_mut().insert(address);
        request.extensions_mut().insert(shutdown_signal.clone());
        request.extensions_mut().insert(Arc::clone(&budget));
        let (finished_tx, body_finished) = oneshot::channel();
        let request = budget
            .charge_request(request.headers())
            .map(|()| RequestBody::wrap(request, Arc::clone(&budget), finished_tx));
        let mut routes = endpoint.routes.clone();
        async move {
            let Ok(()) =
                std::future::poll_fn(|cx| Service::<http::Request<RequestBody>>::poll_ready(&mut routes, cx))
                    .await;
            let Ok(response) = routes.call(request?).await;
            let header_bytes: usize = response.headers().values().map(http::HeaderValue::len).sum();
            let body_bytes =
                usize::try_from(response.body().size_hint().lower()).map_err(io::Error::other)?;
            budget.charge(header_bytes + body_bytes)?;
            if budget.is_metered() {
                let _ = tokio::time::timeout(MAX_RESPONSE_DELAY, body_finished).await;
            }
            budget.check_remainder();
            io::Result::Ok(response)
        }
    });
    // The HTTP/1.1 and HTTP/2 timeouts start only once the first byte arrives, so the wait for that byte
    // needs a separate timeout.
    let mut tls = BufReader::new(MeteredStream::new(tls, Arc::clone(budget)));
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
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(connection_window);
    let mut connection = pin!(builder.serve_connection(TokioIo::new(tls), service));
    let closing = async {
        tokio::select! {
            () = ShutdownSignal(shutdown_rx).wait() => {}
            () = budget.running_low() => {}
        }
    };
    let result = tokio::select! {
        result = connection.as_mut() => result,
        () = closing => {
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

//! Forwards requests to a peer edge, which picks the instance.
//!
//! All requests from one worker to one node share an HTTP/2 connection. Each upgrade request gets a dedicated
//! connection.

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONNECTION, HOST, HeaderValue, UPGRADE};
use http::uri::{Authority, Scheme};
use http::{Request, StatusCode, Uri};
use hyper::client::conn::http2;
use hyper::upgrade::Upgraded;
use hyper_util::rt::{TokioIo, TokioTimer};
use rustls::pki_types::ServerName;
use socket2::SockRef;
use temps_identity::cert_subject;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tracing::debug;

use super::last_read::LastRead;
use super::read_ahead::ReadAhead;
use super::upgrade::handshake;
use crate::client::connections::socket::AsTcpStream;
use crate::client::headers::{ENVIRONMENT_HEADER, NO_LOCAL_INSTANCE, PROCESS_HEADER};
use crate::names::peer_loss::{PROBES_HEADER, probe_while_idle};
use crate::names::relay::{ProcessKey, RELAY_PROTOCOL};
use crate::outcome::Fault;
use crate::routing::table::Peer;
use crate::upstream::call::{Call, node_dns_name};
use crate::upstream::instance::{SendResult, describe_error};
use crate::upstream::peer_tls::PeerTls;
use crate::upstream::ping::LOST_AT;
use crate::upstream::pool::UpstreamConnection;
use crate::upstream::upload::RequestBody;
use crate::upstream::write_batch::WriteBatch;
use crate::worker::{Forward, LocalExecutor};

/// Timeout for connecting, including the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// A keepalive ping is sent after this much idle time. If no reply arrives within `KEEPALIVE_TIMEOUT`, the
/// connection and its requests are dropped.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(7);
/// A connection that has received nothing for this long, despite pings, gets no new requests.
const READ_IDLE_LIMIT: Duration = Duration::from_secs(2);
/// Header size limit between edges. Larger than any client's request head plus the headers that the edge
/// adds.
pub(crate) const MAX_HEAD_BYTES: u32 = 1024 * 1024;
/// Maximum HTTP/2 frame size. Each frame is written and read separately, and blocks other streams meanwhile.
pub(crate) const MAX_FRAME_BYTES: u32 = 64 * 1024;
/// TLS write buffer size. The default is slightly too small for a frame plus its header, so each full frame
/// would take two writes.
pub(crate) const TLS_BUFFER_BYTES: usize = 2 * MAX_FRAME_BYTES as usize;
/// Connection-level flow-control window. It is as large as possible so that a slow client cannot block other
/// streams. The stream windows are small.
pub(crate) const CONNECTION_WINDOW: u32 = i32::MAX as u32;

type Sender = http2::SendRequest<RequestBody>;

/// One worker's client for one peer edge.
#[derive(Debug)]
pub(crate) struct PeerLink {
    pub(crate) peer: Arc<Peer>,
    authority: Authority,
    server_name: ServerName<'static>,
    tls: PeerTls,
    sender: RefCell<Option<(Sender, LastRead)>>,
    connect_lock: tokio::sync::Mutex<()>,
    connect_attempts: Cell<u64>,
}

/// The result of forwarding a request to a peer edge.
#[derive(Debug)]
pub(crate) enum PeerReply {
    Attempted(SendResult),
    /// The peer has no matching instance and did not read the body.
    NoInstance,
}

impl PeerLink {
    pub(crate) fn new(peer: Arc<Peer>, tls: PeerTls) -> Self {
        let name = node_dns_name(peer.node);
        Self {
            authority: Authority::try_from(name.clone()).expect("a node name is a valid URI authority"),
            server_name: ServerName::try_from(name).expect("a node name is a valid DNS name"),
            peer,
            tls,
            sender: RefCell::default(),
            connect_lock: tokio::sync::Mutex::default(),
            connect_attempts: Cell::new(0),
        }
    }

    /// Forwards a request. A request that the peer provably did not process is returned as unsent.
    pub(crate) async fn send(&self, call: &Call, forward: &Forward) -> PeerReply {
        self.peer.reachability.mark_used();
        let result = if call.upgrade.is_some() {
            Box::pin(self.send_tunnel(call, forward)).await
        } else {
            self.send_request(call, forward).await
        };
        match result {
            SendResult::Response(response, _)
                if response.status() == StatusCode::MISDIRECTED_REQUEST
                    && response.headers().contains_key(NO_LOCAL_INSTANCE) =>
            {
                if call.upload.as_ref().is_none_or(|upload| upload.can_rewind()) {
                    PeerReply::NoInstance
                } else {
                    PeerReply::Attempted(SendResult::NoResponse(
                        "another node rejected the request after reading part of the request body".to_owned(),
                    ))
                }
            }
            result => PeerReply::Attempted(result),
        }
    }

    async fn send_request(&self, call: &Call, forward: &Forward) -> SendResult {
        loop {
            let (mut sender, is_fresh) = match self.sender().await {
                Ok(sender) => sender,
                Err(error) => {
                    return SendResult::Unsent(format!("cannot connect to {}: {error}", self.peer.node));
                }
            };
            let request = call.to_peer(&self.authority, forward);
            let response_future = sender.try_send_request(request);
            let confirm_arrival = async {
                forward.wait_until_blocking_ack().await;
                if self.confirm_delivery(sender.clone()).await {
                    forward.mark_arrived();
                }
                std::future::pending::<Infallible>().await
            };
            let result = tokio::select! {
                biased;
                result = response_future => result,
                never = confirm_arrival => match never {},
            };
            let error = match result {
                Ok(response) => return SendResult::Response(response.map(Into::into), None),
                Err(error) => error,
            };
            let is_unsent = error.message().is_some();
            let error = error.into_error();
            let reason = describe_error(&error);
            debug!(node = %self.peer.node, reason, "forwarding failed");
            self.sender.borrow_mut().take_if(|(sender, _)| sender.is_closed());
            let can_rewind = call.upload.as_ref().is_none_or(|upload| upload.can_rewind());
            if !can_rewind || !(is_unsent || is_refused(&error)) {
                return SendResult::NoResponse(reason);
            }
            if is_fresh {
                return SendResult::Unsent(reason);
            }
            // The peer is closing this connection and has not processed the request, so reconnect and retry.
            self.disconnect();
        }
    }

    /// Returns whether earlier requests on this connection have reached the peer. To find out, sends a probe
    /// request that names no environment. The peer handles requests in order and rejects the probe
    /// immediately.
    async fn confirm_delivery(&self, mut sender: Sender) -> bool {
        let uri = Uri::builder().scheme(Scheme::HTTPS).authority(self.authority.clone()).path_and_query("/");
        let Ok(uri) = uri.build() else { return false };
        let mut probe = Request::new(RequestBody::Empty);
        *probe.uri_mut() = uri;
        let Ok(response) = sender.send_request(probe).await else { return false };
        let index = response.headers().get(LOST_AT).and_then(|index| index.to_str().ok()?.parse().ok());
        self.peer.lost_us_at.store(index.unwrap_or(0), Ordering::Relaxed);
        true
    }

    /// Checks that the other edge responds.
    pub(crate) async fn ping(&self) -> io::Result<()> {
        let (sender, _) = self.sender().await?;
        if self.confirm_delivery(sender).await { Ok(()) } else { Err(io::ErrorKind::ConnectionReset.into()) }
    }

    /// Drops the shared connection, so that the next request opens a new one.
    pub(crate) fn disconnect(&self) {
        self.sender.borrow_mut().take();
    }

    async fn send_tunnel(&self, call: &Call, forward: &Forward) -> SendResult {
        let connect_future = async {
            let stream = self.connect(&self.tls.tunnel_connector).await?;
            handshake(TokioIo::new(stream)).await
        };
        let mut connection = match connect_future.await {
            Ok(connection) => connection,
            Err(error) => {
                return SendResult::Unsent(format!("cannot connect to {}: {error}", self.peer.node));
            }
        };
        let request = call.to_peer_tunnel(&self.authority, forward);
        match connection.sender.try_send_request(request).await {
            Ok(response) => {
                SendResult::Response(response.map(Into::into), Some(UpstreamConnection::Upgrade(connection)))
            }
            Err(error) if error.message().is_some() => {
                SendResult::Unsent(describe_error(&error.into_error()))
            }
            Err(error) => SendResult::NoResponse(describe_error(&error.into_error())),
        }
    }

    /// Opens a byte stream to a non-HTTP process on the peer's node.
    pub(crate) async fn relay(
        &self,
        (environment, process): &ProcessKey,
        is_singleton: bool,
    ) -> io::Result<TokioIo<Upgraded>> {
        let stream = self.connect(&self.tls.tunnel_connector).await?;
        let mut request = Request::new(RequestBody::Empty);
        let headers = request.headers_mut();
        if is_singleton {
            probe_while_idle(stream.get_ref().0.tcp())?;
            headers.insert(PROBES_HEADER, HeaderValue::from_static("1"));
        }
        let mut connection = handshake(TokioIo::new(stream)).await?;
        headers.insert(HOST, HeaderValue::from_str(self.authority.as_str()).map_err(io::Error::other)?);
        headers.insert(ENVIRONMENT_HEADER, HeaderValue::from(environment.0));
        headers.insert(PROCESS_HEADER, HeaderValue::from_str(process).map_err(io::Error::other)?);
        headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(UPGRADE, RELAY_PROTOCOL);
        let response = connection.sender.send_request(request).await.map_err(io::Error::other)?;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            return Err(io::Error::new(io::ErrorKind::NotFound, "the node has no such instance"));
        }
        Ok(TokioIo::new(hyper::upgrade::on(response).await.map_err(io::Error::other)?))
    }

    /// Returns the shared connection, and whether it was just opened. Concurrent callers share one connection
    /// attempt, and all fail if it fails.
    async fn sender(&self) -> io::Result<(Sender, bool)> {
        match self.cached_sender() {
            Some(sender) => Ok((sender, false)),
            // Box the rare path to keep the per-request future small.
            None => Box::pin(self.open()).await,
        }
    }

    async fn open(&self) -> io::Result<(Sender, bool)> {
        let attempts_before = self.connect_attempts.get();
        let _guard = self.connect_lock.lock().await;
        if let Some(sender) = self.cached_sender() {
            return Ok((sender, false));
        }
        if self.connect_attempts.get() != attempts_before {
            return Err(io::Error::new(
                io::ErrorKind::NotConnected,
                "a concurrent connection attempt just failed",
            ));
        }
        self.connect_attempts.set(attempts_before + 1);
        let stream = self.connect(&self.tls.connector).await?;
        // Discard undelivered data on close. The kernel would otherwise keep retransmitting it, and a request
        // could reach the peer long after its client got an error.
        SockRef::from(stream.get_ref().0.tcp()).set_linger(Some(Duration::ZERO))?;
        let (stream, last_read) = LastRead::track(stream);
        let (sender, connection) = http2::Builder::new(LocalExecutor)
            .timer(TokioTimer::new())
            .initial_stream_window_size(256 * 1024)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_header_list_size(MAX_HEAD_BYTES)
            .max_frame_size(MAX_FRAME_BYTES)
            .keep_alive_interval(KEEPALIVE_INTERVAL)
            .keep_alive_timeout(KEEPALIVE_TIMEOUT)
            .keep_alive_while_idle(true)
            // Allow many stream resets. They are normal here, because clients may disconnect at any time.
            .max_concurrent_reset_streams(4096)
            .max_local_error_reset_streams(None)
            // Box the stream, because hyper stores it inline in a struct that is moved for every request.
            .handshake(TokioIo::new(Box::new(WriteBatch::new(stream))))
            .await
            .map_err(io::Error::other)?;
        let node = self.peer.node;
        tokio::task::spawn_local(async move {
            if let Err(error) = connection.await {
                debug!(%node, %error, "a connection to another edge failed");
            }
        });
        *self.sender.borrow_mut() = Some((sender.clone(), last_read));
        Ok((sender, true))
    }

    /// Returns the shared connection unless it is closed or has received nothing for [`READ_IDLE_LIMIT`].
    /// Requests already sent on a silent connection keep waiting in case the link recovers.
    fn cached_sender(&self) -> Option<Sender> {
        let sender_slot = self.sender.borrow();
        let (sender, last_read) = sender_slot.as_ref()?;
        (!sender.is_closed() && last_read.elapsed() < READ_IDLE_LIMIT).then(|| sender.clone())
    }

    async fn connect(&self, connector: &TlsConnector) -> io::Result<TlsStream<ReadAhead<TcpStream>>> {
        self.peer.down_marker.begin_attempt();
        let connect_future = async {
            let stream = TcpStream::connect(&self.peer.address).await?;
            stream.set_nodelay(true)?;
            let stream = ReadAhead::new(stream, Bytes::new());
            let mut stream = connector.connect(self.server_name.clone(), stream).await?;
            stream.get_mut().1.set_buffer_limit(Some(TLS_BUFFER_BYTES));
            let subject =
                stream.get_ref().1.peer_certificates().and_then(<[_]>::first).and_then(cert_subject);
            if !self.peer.key.is_empty() && subject.is_none_or(|subject| subject.key != self.peer.key) {
                let reason =
                    format!("the peer's key does not match the registered key of {}", self.peer.node);
                return Err(io::Error::new(io::ErrorKind::PermissionDenied, reason));
            }
            Ok(stream)
        };
        let result = tokio::time::timeout(CONNECT_TIMEOUT, connect_future).await;
        let result = result.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        match &result {
            Ok(_) => self.peer.down_marker.clear(),
            Err(_) => self.peer.down_marker.mark_down(),
        }
        result
    }
}

/// The reset reason that tells a peer that this edge, not the application, aborted a response.
const EDGE_ABORT_REASON: h2::Reason = h2::Reason::CANCEL;

/// Returns the stream error for a response that this edge aborted.
pub(crate) fn abort_error() -> h2::Error {
    EDGE_ABORT_REASON.into()
}

/// Classifies a peer's interrupted response. The reset reason shows whether the application caused it.
pub(crate) fn classify_fault(error: &(dyn std::error::Error + 'static)) -> Fault {
    let mut source = Some(error);
    while let Some(cause) = source {
        if let Some(error) = cause.downcast_ref::<h2::Error>() {
            let is_application_fault = error.is_reset() && error.reason() == Some(h2::Reason::INTERNAL_ERROR);
            return if is_application_fault { Fault::Reset } else { Fault::Interrupted };
        }
        source = cause.source();
    }
    Fault::Interrupted
}

/// Returns whether the server signaled that it did not process the request.
pub(crate) fn is_refused(error: &hyper::Error) -> bool {
    let mut source = std::error::Error::source(error);
    while let Some(cause) = source {
        if let Some(error) = cause.downcast_ref::<h2::Error>() {
            // A stream fails with the server's GOAWAY only if its ID is above the last processed one.
            let refusal = if error.is_go_away() { h2::Reason::NO_ERROR } else { h2::Reason::REFUSED_STREAM };
            return error.is_remote() && error.reason() == Some(refusal);
        }
        source = cause.source();
    }
    false
}

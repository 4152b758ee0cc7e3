//! Client connections: their state, limits and timeouts.
//!
//! A connection is idle, reading a request head, or busy. Each worker periodically sweeps its connections and
//! closes those that send a request head too slowly or stay idle too long, so requests need no timers of
//! their own.

pub(crate) mod certificates;
mod clock;
pub(crate) mod connection_limit;
pub(crate) mod half_close;
mod linger;
pub(crate) mod listeners;
mod proxy_protocol;
pub(crate) mod socket;
pub(crate) mod tls;

use std::cell::Cell;
use std::future::poll_fn;
use std::net::IpAddr;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, Ordering};
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::task::AtomicWaker;
use http::{HeaderValue, Request};
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tracing::debug;

use self::certificates::ServerCert;
pub(crate) use self::clock::{TICK, TickClock};
use self::connection_limit::ConnectionPermit;
use self::half_close::HiddenEnd;
use self::proxy_protocol::read_client_address;
use self::socket::{AsTcpStream, FlushState, Socket};
use super::network::Network;
use super::service;
use crate::http1::buffered::BufferedConn;
use crate::http1::server::{Handoff, Http1Session};
use crate::upstream::write_batch::WriteBatch;
use crate::worker::{Registration, Worker};

const PHASE_IDLE: u8 = 0;
const PHASE_READING_HEAD: u8 = 1;
const PHASE_BUSY: u8 = 2;
/// No data has been received yet.
const PHASE_NEW: u8 = 3;

/// Close signals: close after the current request, or close immediately.
const CLOSE_GRACEFULLY: u8 = 1;
const CLOSE_NOW: u8 = 2;

/// The kind of remote end that opened a connection. Connections from peer edges have no idle timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    Client,
    Edge,
}

#[derive(Debug)]
pub(crate) struct Connection {
    phase: AtomicU8,
    phase_since: AtomicU32,
    opened_at: u32,
    /// Whether the next HTTP/1 response asks the client to reconnect.
    is_retiring: AtomicBool,
    active_requests: AtomicU32,
    completed_requests: AtomicU32,
    cancelled_requests: AtomicU32,
    pub(crate) is_http2: AtomicBool,
    /// Whether nothing has been written since the latest request began.
    is_unanswered: AtomicBool,
    origin: Origin,
    close_signal: AtomicU8,
    waker: AtomicWaker,
    ticks: TickClock,
    pub(crate) flush_state: FlushState,
    pub(super) hidden_end: HiddenEnd,
}

impl Connection {
    pub(crate) fn new(origin: Origin, ticks: TickClock) -> Self {
        Self {
            origin,
            phase: AtomicU8::new(PHASE_IDLE),
            phase_since: AtomicU32::new(ticks.now()),
            opened_at: ticks.now(),
            is_retiring: AtomicBool::new(false),
            active_requests: AtomicU32::new(0),
            completed_requests: AtomicU32::new(0),
            cancelled_requests: AtomicU32::new(0),
            is_http2: AtomicBool::new(false),
            is_unanswered: AtomicBool::new(false),
            close_signal: AtomicU8::new(0),
            waker: AtomicWaker::new(),
            ticks,
            flush_state: FlushState::default(),
            hidden_end: HiddenEnd::default(),
        }
    }

    /// Records a read from the socket. On an idle HTTP/1 connection, this starts the request head timeout.
    pub(crate) fn on_read(&self) {
        if self.is_idle() && !self.is_http2.load(Ordering::Relaxed) {
            self.set_phase(PHASE_READING_HEAD);
        }
    }

    pub(crate) fn on_write(&self) {
        self.is_unanswered.store(false, Ordering::Relaxed);
    }

    /// Whether the next byte written is the first of an HTTP/1 status line for a client.
    pub(crate) fn is_before_status_line(&self) -> bool {
        self.origin == Origin::Client
            && !self.is_http2.load(Ordering::Relaxed)
            && self.is_unanswered.load(Ordering::Relaxed)
            && !self.flush_state.is_blocked()
    }

    /// Whether a response is outstanding or not yet flushed.
    pub(crate) fn is_responding(&self) -> bool {
        self.phase.load(Ordering::Relaxed) == PHASE_BUSY || self.flush_state.is_blocked()
    }

    /// Whether the connection is waiting for a request.
    fn is_idle(&self) -> bool {
        matches!(self.phase.load(Ordering::Relaxed), PHASE_IDLE | PHASE_NEW)
    }

    fn set_phase(&self, phase: u8) {
        self.phase.store(phase, Ordering::Relaxed);
        self.phase_since.store(self.ticks.now(), Ordering::Relaxed);
    }

    fn request_close(&self, signal: u8) {
        self.close_signal.store(signal, Ordering::Relaxed);
        self.waker.wake();
    }

    /// Returns the idle time in ticks, or `None` if the connection is in use, closing or from a peer edge.
    pub(crate) fn idle_ticks(&self, now: u32) -> Option<u32> {
        let is_idle =
            self.origin == Origin::Client && self.is_idle() && self.close_signal.load(Ordering::Relaxed) == 0;
        is_idle.then(|| now.wrapping_sub(self.phase_since.load(Ordering::Relaxed)))
    }

    /// Closes the connection to free capacity, unless a request has started to arrive.
    pub(crate) fn evict(&self) {
        self.flush_state.skip_linger();
        self.request_close(CLOSE_GRACEFULLY);
    }

    /// Asks a client to reconnect if its connection is no longer young. No request is interrupted, and an idle HTTP/1
    /// connection stays open, because a request may be on its way.
    pub(crate) fn retire(&self, now: u32) {
        if self.origin == Origin::Client && now.wrapping_sub(self.opened_at) >= RETIREMENT_TICKS {
            self.is_retiring.store(true, Ordering::Relaxed);
            if self.is_http2.load(Ordering::Relaxed) && self.close_signal.load(Ordering::Relaxed) == 0 {
                self.request_close(CLOSE_GRACEFULLY);
            }
        }
    }

    /// Counts a cancelled request. Closes an HTTP/2 connection that keeps cancelling requests, because that
    /// is cheap for the client but expensive for the server. The client may reconnect.
    fn on_cancel(&self) {
        let cancelled_count = self.cancelled_requests.fetch_add(1, Ordering::Relaxed) + 1;
        let is_http2_client = self.origin == Origin::Client && self.is_http2.load(Ordering::Relaxed);
        if is_http2_client
            && cancelled_count >= MAX_CANCELLED_REQUESTS
            && cancelled_count > self.completed_requests.load(Ordering::Relaxed)
        {
            self.request_close(if cancelled_count < 2 * MAX_CANCELLED_REQUESTS {
                CLOSE_GRACEFULLY
            } else {
                CLOSE_NOW
            });
        }
    }

    /// Waits for a close signal. Used before the client has sent a request.
    pub(crate) async fn wait_for_close(&self) {
        poll_fn(|cx| {
            self.waker.register(cx.waker());
            if self.close_signal.load(Ordering::Relaxed) == 0 { Poll::Pending } else { Poll::Ready(()) }
        })
        .await;
    }

    /// Closes the connection if it has timed out. `shutdown_tick` is the tick at which the edge began to shut
    /// down.
    pub(crate) fn close_if_timed_out(
        &self,
        now: u32,
        head_timeout: u32,
        idle_timeout: u32,
        shutdown_tick: Option<u32>,
    ) {
        let age = now.wrapping_sub(self.phase_since.load(Ordering::Relaxed));
        let phase = self.phase.load(Ordering::Relaxed);
        match phase {
            PHASE_IDLE | PHASE_NEW => match shutdown_tick {
                // Close only connections that stay idle. If a request arrives in the meantime, its response
                // tells the client to reconnect.
                Some(since) if age.min(now.wrapping_sub(since)) >= SHUTDOWN_IDLE_TICKS => {
                    self.request_close(CLOSE_GRACEFULLY)
                }
                Some(_) if self.is_http2.load(Ordering::Relaxed) => self.request_close(CLOSE_GRACEFULLY),
                Some(_) | None => {
                    let timeout = if phase == PHASE_NEW { head_timeout } else { idle_timeout };
                    if age >= timeout && self.origin == Origin::Client {
                        self.request_close(CLOSE_GRACEFULLY);
                    }
                }
            },
            // The head of a pipelined request is not parsed until the previous response has been written.
            PHASE_READING_HEAD if self.flush_state.is_blocked() => self.set_phase(PHASE_READING_HEAD),
            PHASE_READING_HEAD if age >= head_timeout => self.request_close(CLOSE_NOW),
            // Open streams run to completion; new streams are refused.
            PHASE_BUSY if shutdown_tick.is_some() && self.is_http2.load(Ordering::Relaxed) => {
                self.request_close(CLOSE_GRACEFULLY)
            }
            _ => {}
        }
    }
}

/// An HTTP/2 connection is closed once it has cancelled this many requests and has cancelled more than it has
/// completed.
const MAX_CANCELLED_REQUESTS: u32 = 1_000;

/// How long an idle connection stays open during shutdown: 5 s.
const SHUTDOWN_IDLE_TICKS: u32 = 20;

/// The age from which a connection can be retired: 5 s. It limits the handshakes of clients that come back.
const RETIREMENT_TICKS: u32 = 20;

/// Marks a request as in progress on its connection until dropped.
#[derive(Debug)]
pub(crate) struct ActiveRequest {
    pub(super) connection: Arc<Connection>,
    is_completed: bool,
}

impl ActiveRequest {
    pub(crate) fn begin(connection: &Arc<Connection>) -> Self {
        connection.active_requests.fetch_add(1, Ordering::Relaxed);
        connection.phase.store(PHASE_BUSY, Ordering::Relaxed);
        connection.is_unanswered.store(true, Ordering::Relaxed);
        Self { connection: Arc::clone(connection), is_completed: false }
    }

    pub(crate) fn mark_completed(&mut self) {
        self.is_completed = true;
    }

    pub(crate) fn is_http2(&self) -> bool {
        self.connection.is_http2.load(Ordering::Relaxed)
    }

    pub(crate) fn is_connection_retiring(&self) -> bool {
        self.connection.is_retiring.load(Ordering::Relaxed)
    }

    /// Waits until all written data has been flushed.
    pub(crate) fn poll_flushed(&self, cx: &Context<'_>) -> Poll<()> {
        self.connection.flush_state.poll_flushed(cx)
    }
}

impl Drop for ActiveRequest {
    fn drop(&mut self) {
        if self.connection.active_requests.fetch_sub(1, Ordering::Relaxed) == 1 {
            self.connection.set_phase(PHASE_IDLE);
        }
        if self.is_completed {
            self.connection.completed_requests.fetch_add(1, Ordering::Relaxed);
        } else {
            self.connection.on_cancel();
        }
    }
}

/// The identity of a connected client.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) ip: IpAddr,
    /// The client's address as reported to applications.
    pub(crate) address: HeaderValue,
    /// `http` or `https`.
    pub(crate) scheme: &'static str,
    /// The full list of trusted proxy networks if this client is a trusted proxy, otherwise `None`.
    pub(crate) trusted_proxies: Option<Arc<[Network]>>,
    /// The certificate presented to the client. `None` without TLS.
    pub(crate) cert: Option<Arc<ServerCert>>,
    /// Routing host that overrides the `Host` header, for a container that connected through an internal host
    /// name.
    pub(crate) internal_host: Option<String>,
    pub(crate) logged_in: Cell<Option<super::requests::guesses::ClientId>>,
}

impl Client {
    pub(crate) fn new(ip: IpAddr, scheme: &'static str, trusted_networks: &Arc<[Network]>) -> Self {
        let ip = ip.to_canonical();
        let address = HeaderValue::try_from(ip.to_string()).expect("an IP address is a valid header value");
        let is_trusted = trusted_networks.iter().any(|network| network.contains(ip));
        Self {
            ip,
            address,
            scheme,
            trusted_proxies: is_trusted.then(|| Arc::clone(trusted_networks)),
            cert: None,
            internal_host: None,
            logged_in: Cell::new(None),
        }
    }
}

/// A client connection that counts against the connection limits.
#[derive(Debug)]
pub(crate) struct AdmittedConnection {
    pub(crate) connection: Arc<Connection>,
    _registration: Registration,
    /// `None` for proxies and load balancers, which connect on behalf of many clients.
    permit: Option<ConnectionPermit>,
}

/// Admits a new client connection, or returns `None` if a connection limit is reached.
pub(crate) fn admit(worker: &Rc<Worker>, peer: IpAddr) -> Option<AdmittedConnection> {
    let shared = &worker.shared;
    let proxies = shared.trusted_proxies.iter().chain(&shared.proxy_protocol_networks);
    let permit = match proxies.into_iter().any(|network| network.contains(peer)) {
        true => None,
        false => match shared.limiter.try_acquire(peer, worker.limits.max_per_address) {
            Some(permit) => Some(permit),
            None => {
                debug!(%peer, "too many connections from one address");
                return None;
            }
        },
    };
    if !worker.ensure_capacity() {
        debug!("connection limit reached and no idle connection to evict");
        return None;
    }
    let connection = Arc::new(Connection::new(Origin::Client, worker.ticks.clone()));
    let registration = worker.register(&connection);
    Some(AdmittedConnection { connection, _registration: registration, permit })
}

/// Serves a plaintext connection from a client or a load balancer. `internal_host` becomes
/// [`Client::internal_host`].
pub(crate) async fn serve(
    worker: Rc<Worker>,
    mut stream: TcpStream,
    peer: IpAddr,
    internal_host: Option<String>,
) {
    let Some(admitted_connection) = admit(&worker, peer) else { return };
    let (mut ip, mut buffered) = (peer, Bytes::new());
    if internal_host.is_none() && worker.expects_proxy_header(peer) {
        let read_address = Box::pin(tokio::time::timeout(
            worker.limits.head_timeout,
            read_client_address(&worker, &mut stream, peer),
        ));
        let address_result = tokio::select! {
            biased;
            result = read_address => result,
            () = admitted_connection.connection.wait_for_close() => return,
        };
        let Ok(Some(address_and_prefix)) = address_result else { return };
        (ip, buffered) = address_and_prefix;
    }
    let client = Rc::new(Client { internal_host, ..Client::new(ip, "http", &worker.shared.trusted_proxies) });
    admitted_connection.connection.set_phase(PHASE_NEW);
    serve_connection(worker, stream, buffered, false, client, admitted_connection).await;
}

/// Serves requests on a connection. `prefix` holds bytes that were already read from it.
pub(crate) fn serve_connection<S: AsyncRead + AsyncWrite + AsTcpStream + Unpin + Send + 'static>(
    worker: Rc<Worker>,
    stream: S,
    prefix: Bytes,
    is_http2: bool,
    client: Rc<Client>,
    admitted: AdmittedConnection,
) -> impl Future<Output = ()> {
    let AdmittedConnection { connection, _registration, permit } = admitted;
    let io = Socket::for_client(stream, Arc::clone(&connection), worker.limits.send_timeout, permit);
    // Keep an idle connection's future small: large state lives on the heap and is rarely moved.
    let conn = Rc::new(BufferedConn::new(io, prefix));
    async move {
        let _registration = _registration;
        let mut handoff = Some(Handoff { conn, is_first_request: true });
        let session = Http1Session { worker, client, connection, close_when_idle: Cell::new(false) };
        if !is_http2 && let Some(Handoff { conn, .. }) = handoff.take() {
            let serve_future = pin!(session.serve(conn));
            let result =
                drive(serve_future, &session.connection, |_| session.close_when_idle.set(true)).await;
            handoff = result.flatten();
        }
        if let Some(Handoff { conn, is_first_request }) = handoff
            && let Some(conn) = Rc::into_inner(conn)
        {
            let Http1Session { worker, client, connection, .. } = session;
            let (io, buffered) = conn.into_parts();
            // With TLS, ALPN has already selected the protocol.
            let is_http2 =
                is_http2 || is_first_request && client.cert.is_none() && buffered.starts_with(HTTP2_PREFACE);
            Box::pin(serve_with_hyper(worker, io.with_prefix(buffered), is_http2, client, connection)).await;
        }
    }
}

/// Serves the rest of a connection with hyper.
async fn serve_with_hyper<S: AsyncRead + AsyncWrite + AsTcpStream + Unpin + Send + 'static>(
    worker: Rc<Worker>,
    io: Socket<S>,
    is_http2: bool,
    client: Rc<Client>,
    connection: Arc<Connection>,
) {
    connection.is_http2.store(is_http2, Ordering::Relaxed);
    if is_http2 {
        connection.set_phase(PHASE_IDLE);
    }
    let (service_connection, service_worker) = (Arc::clone(&connection), Rc::clone(&worker));
    let service = service_fn(move |request: Request<hyper::body::Incoming>| {
        let active_request = ActiveRequest::begin(&service_connection);
        // Boxed because hyper moves the future several times.
        Box::pin(service::serve(
            Rc::clone(&service_worker),
            Rc::clone(&client),
            active_request,
            request.map(Into::into),
        ))
    });
    let result = if is_http2 {
        let io = TokioIo::new(WriteBatch::new(io));
        let serve_future = pin!(worker.http2_builder.serve_connection(io, service));
        drive(serve_future, &connection, |conn| conn.graceful_shutdown()).await
    } else {
        let serve_future = pin!(http1_builder().serve_connection(TokioIo::new(io), service).with_upgrades());
        drive(serve_future, &connection, |conn| conn.graceful_shutdown()).await
    };
    if let Some(Err(error)) = result {
        debug!(%error, "client connection failed");
    }
}

/// Returns hyper's HTTP/1 server configuration.
pub(crate) fn http1_builder() -> hyper::server::conn::http1::Builder {
    let mut builder = hyper::server::conn::http1::Builder::new();
    // hyper has a single timeout for request heads and idle connections, so disable it. `close_if_timed_out` enforces both
    // separately.
    builder.timer(TokioTimer::new()).header_read_timeout(None);
    builder
}

const HTTP2_PREFACE: &[u8] = b"PRI ";

/// Drives a connection to completion. Returns `None` if it was aborted. `start_shutdown` begins a graceful
/// shutdown.
pub(crate) async fn drive<T: Future>(
    mut serve_future: Pin<&mut T>,
    connection: &Connection,
    start_shutdown: impl Fn(Pin<&mut T>),
) -> Option<T::Output> {
    let mut is_shutting_down = false;
    poll_fn(|cx| {
        connection.waker.register(cx.waker());
        let signal = connection.close_signal.load(Ordering::Relaxed);
        if signal == CLOSE_NOW {
            return Poll::Ready(None);
        }
        // Poll before closing, so that a request that has just arrived is not lost.
        if let Poll::Ready(result) = serve_future.as_mut().poll(cx) {
            return Poll::Ready(Some(result));
        }
        if signal == CLOSE_GRACEFULLY && !is_shutting_down {
            if connection.is_http2.load(Ordering::Relaxed) || connection.is_idle() {
                is_shutting_down = true;
                start_shutdown(serve_future.as_mut());
                return serve_future.as_mut().poll(cx).map(Some);
            }
            connection.close_signal.store(0, Ordering::Relaxed);
        }
        Poll::Pending
    })
    .await
}

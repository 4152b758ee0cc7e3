//! HTTP/2 connections to instances, which multiplex many requests over a few connections.
//!
//! This module does not detect hung instances. It sends no HTTP/2 pings, because common gRPC servers close a
//! connection after a few pings without data. TCP keepalive detects a dead host instead.

use std::cell::{Cell, OnceCell, RefCell};
use std::io;
use std::rc::Rc;
use std::time::Duration;

use hyper::client::conn::http2;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::task::AbortHandle;
use tracing::debug;

use super::preface::{Preface, PrefaceSniffer};
use crate::client::connections::TickClock;
use crate::counters::ShardedCounter;
use crate::upstream::call::Call;
use crate::upstream::instance::{SendResult, describe_error, failure_reason};
use crate::upstream::lease::Lease;
use crate::upstream::peer_client::{CONNECTION_WINDOW, is_refused};
use crate::upstream::pool::{
    Abortable, ConnectionTask, IDLE_TIMEOUT, INSTANCE_EXITED, NON_REPLAYABLE_MAX_IDLE, Pool,
};
use crate::upstream::upload::{INITIAL_WINDOW, RequestBody};

/// How long an instance may take to send its connection preface.
const PREFACE_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum streams per connection, unless the instance sets a lower limit. Further requests open another
/// connection.
const MAX_STREAMS: usize = 100;

const MAX_HEAD_BYTES: u32 = 256 * 1024;

/// A hyper executor that keeps an abort handle to its first task, which drives the connection's I/O.
#[derive(Clone, Debug, Default)]
struct TrackingExecutor(Rc<OnceCell<AbortHandle>>);

impl<F: Future<Output = ()> + 'static> hyper::rt::Executor<F> for TrackingExecutor {
    fn execute(&self, task: F) {
        let task = tokio::task::spawn_local(task);
        self.0.get_or_init(|| task.abort_handle());
    }
}

type Sender = http2::SendRequest<RequestBody>;

#[derive(Debug)]
struct Http2Connection {
    sender: Sender,
    /// Sequence number among the connections to this instance.
    seq: u64,
    /// Lets the pool abort the connection when the instance exits.
    _task: Rc<ConnectionTask>,
    max_streams: usize,
    open_streams: Cell<usize>,
    /// The tick at which a stream last finished.
    idle_since: Cell<u32>,
    ticks: TickClock,
}

impl Http2Connection {
    fn has_capacity(&self) -> bool {
        self.open_streams.get() < self.max_streams
    }

    fn age(&self) -> ConnectionUsage {
        let was_idle = self.ticks.now().wrapping_sub(self.idle_since.get())
            >= TickClock::from_duration(NON_REPLAYABLE_MAX_IDLE);
        if was_idle && self.open_streams.get() == 0 { ConnectionUsage::Idle } else { ConnectionUsage::Active }
    }
}

/// Occupies one stream of a connection until dropped.
#[derive(Debug)]
pub(crate) struct Stream(Rc<Http2Connection>);

impl Stream {
    fn reserve(connection: &Rc<Http2Connection>) -> Self {
        connection.open_streams.set(connection.open_streams.get() + 1);
        Self(Rc::clone(connection))
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.0.open_streams.set(self.0.open_streams.get() - 1);
        self.0.idle_since.set(self.0.ticks.now());
    }
}

/// One worker's HTTP/2 connections to one instance.
#[derive(Debug, Default)]
pub(crate) struct Http2Pool {
    connections: RefCell<Vec<Rc<Http2Connection>>>,
    connect_lock: tokio::sync::Mutex<()>,
    connect_attempts: Cell<u64>,
}

impl Http2Pool {
    /// Removes all connections from the pool. In-flight requests continue.
    pub(crate) fn clear(&self) {
        self.connections.borrow_mut().clear();
    }

    /// Closes connections that were idle for too long.
    pub(crate) fn prune(&self, now: u32) {
        let max_idle_ticks = TickClock::from_duration(IDLE_TIMEOUT);
        self.connections.borrow_mut().retain(|connection| {
            let is_expired = connection.open_streams.get() == 0
                && now.wrapping_sub(connection.idle_since.get()) >= max_idle_ticks;
            !connection.sender.is_closed() && !is_expired
        });
    }

    /// Reserves a stream on the first connection that has capacity and a sequence number above `after_seq`.
    /// Preferring the first connection lets surplus ones become idle.
    fn try_reserve(&self, after_seq: u64) -> Option<(Stream, ConnectionUsage)> {
        let mut connections = self.connections.borrow_mut();
        connections.retain(|connection| !connection.sender.is_closed());
        let connection =
            connections.iter().find(|connection| connection.seq > after_seq && connection.has_capacity())?;
        // `after_seq` is nonzero only on a retry, for which any newer connection counts as fresh.
        let age = if after_seq == 0 { connection.age() } else { ConnectionUsage::Fresh };
        Some((Stream::reserve(connection), age))
    }
}

/// How recently a connection was used, which indicates whether it may already be closed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ConnectionUsage {
    /// In use, or used a moment ago.
    Active,
    /// Idle for long enough that the instance may be closing it right now.
    Idle,
    Fresh,
}

/// Sends a request over HTTP/2. If the instance provably did not process it (refused stream or GOAWAY), it is
/// resent regardless of its method. Otherwise the HTTP/1 retry rules apply.
pub(crate) async fn send(lease: &Lease, call: &Call, retries: &ShardedCounter) -> SendResult {
    let pool = &lease.pool;
    // Use only connections with a higher sequence number than this.
    let mut after_seq = 0;
    let mut previous_failure = None;
    loop {
        let (stream, age) = match reserve_stream(pool, after_seq).await {
            Ok(reservation) => reservation,
            Err(error) => {
                debug!(instance = %pool.instance.id, %error, "cannot connect");
                return match previous_failure {
                    Some((reason, _)) => SendResult::NoResponse(reason),
                    None => SendResult::Unsent(format!("cannot connect: {error}")),
                };
            }
        };
        if let Some((_, was_idle)) = previous_failure.take() {
            lease.record_retried_failure(was_idle);
            call.mark_replayed();
        }
        let exit_future = pool.wait_for_exit();
        let mut sender = stream.0.sender.clone();
        let result = tokio::select! {
            result = sender.try_send_request(call.to_instance_http2()) => result,
            // The instance exited before this response started, so fail now. Only responses in progress get a
            // grace period.
            () = exit_future => return SendResult::NoResponse(INSTANCE_EXITED.to_owned()),
        };
        let error = match result {
            Ok(response) => {
                lease.attach_stream(stream);
                return SendResult::Response(response.map(Into::into), None);
            }
            Err(error) => error,
        };
        let is_unsent = error.message().is_some();
        let error = error.into_error();
        let is_unprocessed = is_unsent || is_refused(&error);
        let can_rewind = call.upload.as_ref().is_none_or(|upload| upload.can_rewind());
        let reason = if is_unprocessed { describe_error(&error) } else { failure_reason(pool, call, &error) };
        debug!(instance = %pool.instance.id, reason, "an HTTP/2 stream failed");
        match (is_unprocessed && can_rewind, age) {
            (true, ConnectionUsage::Fresh) => return SendResult::Unsent(reason),
            (true, ConnectionUsage::Active | ConnectionUsage::Idle) => {}
            (false, ConnectionUsage::Active | ConnectionUsage::Idle)
                if call.can_replay() && !lease.is_withdrawn() =>
            {
                previous_failure = Some((reason, age == ConnectionUsage::Idle));
            }
            (false, _) => return SendResult::NoResponse(reason),
        }
        retries.add(pool.worker, 1);
        after_seq = pool.http2.connect_attempts.get();
    }
}

/// Reserves a stream on a connection whose sequence number exceeds `after_seq`, connecting if necessary.
async fn reserve_stream(pool: &Rc<Pool>, after_seq: u64) -> io::Result<(Stream, ConnectionUsage)> {
    let http2_pool = &pool.http2;
    if let Some(reservation) = http2_pool.try_reserve(after_seq) {
        return Ok(reservation);
    }
    let attempts_before = http2_pool.connect_attempts.get();
    let _guard = http2_pool.connect_lock.lock().await;
    if let Some(reservation) = http2_pool.try_reserve(after_seq) {
        return Ok(reservation);
    }
    if http2_pool.connect_attempts.get() != attempts_before && http2_pool.connections.borrow().is_empty() {
        return Err(io::Error::new(
            io::ErrorKind::NotConnected,
            "a concurrent connection attempt just failed",
        ));
    }
    http2_pool.connect_attempts.set(http2_pool.connect_attempts.get() + 1);
    let connection = connect(pool).await?;
    let stream = Stream::reserve(&connection);
    if !pool.is_withdrawn() {
        http2_pool.connections.borrow_mut().push(connection);
    }
    Ok((stream, ConnectionUsage::Fresh))
}

async fn connect(pool: &Rc<Pool>) -> io::Result<Rc<Http2Connection>> {
    let (stream, preface) = PrefaceSniffer::wrap(Pool::open(pool).await?);
    let executor = TrackingExecutor::default();
    let (sender, connection) = http2::Builder::new(executor.clone())
        .timer(TokioTimer::new())
        .initial_stream_window_size(INITIAL_WINDOW)
        // Use a large connection window, so that a slow client cannot block other streams. The stream windows
        // are small.
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_header_list_size(MAX_HEAD_BYTES)
        // Allow many stream resets. They are normal here, because clients may disconnect at any time.
        .max_concurrent_reset_streams(4096)
        .max_local_error_reset_streams(None)
        .handshake(TokioIo::new(stream))
        .await
        .map_err(io::Error::other)?;
    let id = pool.instance.id;
    let task = tokio::task::spawn_local(async move {
        if let Err(error) = connection.await {
            debug!(instance = %id, %error, "a connection to an application failed");
        }
    });
    let io_task = executor.0.get().cloned().unwrap_or_else(|| task.abort_handle());
    let connection_task = Rc::new(ConnectionTask::new(io_task));
    // Always mark the task as responding. Only responses in progress depend on it, because the pool itself
    // fails requests that still await a response head.
    connection_task.mark_responding();
    let Ok(Ok(Preface::Http2(max_streams))) = tokio::time::timeout(PREFACE_TIMEOUT, preface).await else {
        connection_task.abort();
        return Err(io::Error::new(io::ErrorKind::InvalidData, "the instance does not speak HTTP/2"));
    };
    pool.track(&connection_task).inspect_err(|_| connection_task.abort())?;
    Ok(Rc::new(Http2Connection {
        sender,
        seq: pool.http2.connect_attempts.get(),
        _task: connection_task,
        max_streams: max_streams.min(MAX_STREAMS),
        open_streams: Cell::new(0),
        idle_since: Cell::new(pool.ticks.now()),
        ticks: pool.ticks.clone(),
    }))
}

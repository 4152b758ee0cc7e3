//! Sends requests to local instances.

use std::cell::Cell;
use std::fmt;
use std::rc::Rc;
use std::time::{Duration, Instant};

use http::{Response, StatusCode};
use temps_core::model::ReleaseId;
use temps_core::routing::table::Protocol;
use tracing::{debug, info};

use crate::counters::{Fault, ReleaseMeter, ShardedCounter};
use crate::http1::body::Incoming;
use crate::http1::exchange::SendError;
use crate::routing::outlier::Failure;
use crate::upstream::call::Call;
use crate::upstream::multiplex::{self, Stream};
use crate::upstream::pool::{INSTANCE_EXITED, Pool, UpstreamConnection};

/// If the instance closes an idle connection just as a request is sent, the failure shows up within this
/// time, even on a busy machine.
const CLOSE_RACE_WINDOW: Duration = Duration::from_millis(100);

/// Counts a request as in flight at an instance until dropped.
pub(crate) struct Lease {
    pub(crate) pool: Rc<Pool>,
    /// Number of other serving instances, across all nodes, when this one was picked.
    other_instances: u64,
    started_at: Instant,
    /// Whether the response head is still pending.
    awaiting_head: Cell<bool>,
    /// Whether the request's outcome has been recorded.
    is_recorded: Cell<bool>,
    /// The request's stream, if it uses a multiplexed connection.
    stream: Cell<Option<Stream>>,
}

impl Lease {
    pub(crate) fn new(pool: Rc<Pool>, other_instances: u64) -> Self {
        pool.instance.in_flight.add(pool.worker, 1);
        pool.instance.stall_detector.record_request(pool.worker);
        Self {
            pool,
            other_instances,
            awaiting_head: Cell::new(true),
            started_at: Instant::now(),
            is_recorded: Cell::new(false),
            stream: Cell::new(None),
        }
    }

    /// Holds the response's HTTP/2 stream for as long as the lease lives.
    pub(crate) fn attach_stream(&self, stream: Stream) {
        self.stream.set(Some(stream));
    }

    /// Returns whether the request asks for an upgrade that an HTTP/2-only instance cannot perform.
    pub(crate) fn is_unsupported_upgrade(&self, call: &Call) -> bool {
        call.upgrade.is_some() && self.pool.instance.protocol == Protocol::Http2
    }

    /// Records the arrival of the response head.
    pub(crate) fn record_response(&self, status: StatusCode) {
        self.is_recorded.set(true);
        self.pool.instance.stall_detector.record_response(self.pool.worker);
        self.end_head_wait();
        self.meter().record_response(self.pool.worker, status, self.started_at.elapsed());
        self.pool.instance.record_status(status);
    }

    /// Records that the instance refused the connection.
    pub(crate) fn record_refused(&self) {
        self.is_recorded.set(true);
        self.meter().record_refused(self.pool.worker);
    }

    /// Records that the connection failed before the response. The failure does not count against the
    /// instance if the instance was removed from routing or the client aborted first.
    pub(crate) fn record_no_response(&self, is_client_fault: bool) -> Fault {
        if is_client_fault {
            return Fault::Reset;
        }
        self.is_recorded.set(true);
        if self.is_withdrawn() {
            return Fault::Interrupted;
        }
        self.meter().record_no_response(self.pool.worker);
        self.pool.instance.record_failure(Failure::Connection);
        Fault::Reset
    }

    /// Records a failure that the client does not see because the request is retried. A quick failure on a
    /// long-idle connection is not counted, because the instance may have been closing that connection.
    pub(crate) fn record_retried_failure(&self, was_idle: bool) {
        if !was_idle || self.started_at.elapsed() >= CLOSE_RACE_WINDOW {
            self.meter().record_no_response(self.pool.worker);
        }
    }

    /// Returns whether a retry could crash the last serving instance, because the failed request may have
    /// crashed this one.
    ///
    /// A dropped request alone does not indicate a crash: the instance may be stopping, or may be closing
    /// connections while still accepting new ones. But if the instance has unexpectedly stopped listening,
    /// the request may be the cause, and a retry is not worth the risk.
    pub(crate) async fn may_crash_last_instance(&self, fault: Fault) -> bool {
        fault == Fault::Reset && self.other_instances == 1 && self.pool.has_stopped_listening().await
    }

    /// If the instance is being stopped, returns its release, whose other instances may be stopping too.
    pub(crate) fn stopping_release(&self) -> Option<ReleaseId> {
        (self.is_withdrawn() && !self.pool.has_exited()).then_some(self.pool.instance.release)
    }

    /// Records that the connection failed in the middle of the response.
    pub(crate) fn record_reset(&self) -> Fault {
        if self.is_withdrawn() {
            return Fault::Interrupted;
        }
        self.meter().record_reset(self.pool.worker);
        Fault::Reset
    }

    fn end_head_wait(&self) {
        if self.awaiting_head.replace(false) {
            self.pool.instance.stall_detector.finish_request(self.pool.worker);
        }
    }

    fn meter(&self) -> &ReleaseMeter {
        &self.pool.instance.meter
    }

    pub(crate) fn is_withdrawn(&self) -> bool {
        self.pool.is_withdrawn()
    }
}

impl fmt::Debug for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lease").field("instance", &self.pool.instance.id).finish_non_exhaustive()
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.end_head_wait();
        if !self.is_recorded.get() {
            self.meter().record_aborted(self.pool.worker, self.started_at.elapsed());
        }
        let remaining_requests = self.pool.instance.in_flight.decrement(self.pool.worker);
        if remaining_requests == 0 && self.is_withdrawn() && self.pool.instance.in_flight.sum() == 0 {
            self.pool.instance.wakeup.notify_one();
        }
    }
}

/// The result of sending a request upstream.
#[derive(Debug)]
pub(crate) enum SendResult {
    /// The response head, and the connection that carries the body.
    Response(Response<Incoming>, Option<UpstreamConnection>),
    /// No application received the request, so it can be retried elsewhere regardless of its method.
    Unsent(String),
    /// An application may have received the request, but no response will come.
    NoResponse(String),
}

/// Sends a request to an instance. If a pooled connection fails and the request is replayable, retries once
/// on a new connection. If that connection cannot be opened, the request may have crashed the instance.
pub(crate) async fn send(lease: &Lease, call: &Call, retries: &ShardedCounter) -> SendResult {
    let pool = &lease.pool;
    call.begin_attempt(pool.instance.release);
    if pool.instance.protocol == Protocol::Http2 {
        return Box::pin(multiplex::send(lease, call, retries)).await;
    }
    if call.upgrade.is_some() {
        return Box::pin(send_tunnel(pool, call)).await;
    }
    let mut previous_failure = None;
    while let Some(connection) = pool.take_idle(call.is_replayable) {
        match connection.conn.send(call).await {
            Ok(response) => {
                return SendResult::Response(response, Some(UpstreamConnection::Pooled(connection)));
            }
            Err(SendError::Unsent(_)) => {
                retries.add(pool.worker, 1);
                call.record_retry();
            }
            Err(SendError::NoResponse(error)) => {
                let reason = failure_reason(pool, call, &*error);
                debug!(instance = %pool.instance.id, reason, "a pooled connection failed");
                if !call.can_replay() || lease.is_withdrawn() {
                    return SendResult::NoResponse(reason);
                }
                previous_failure = Some((reason, connection.was_idle));
                break;
            }
        }
    }
    // Box the rare path to keep the per-request future small.
    Box::pin(send_on_new_connection(lease, call, retries, previous_failure)).await
}

/// Sends a request on a new connection. `previous_failure` holds the previous attempt's error, and whether
/// its connection had been idle for a long time.
async fn send_on_new_connection(
    lease: &Lease,
    call: &Call,
    retries: &ShardedCounter,
    previous_failure: Option<(String, bool)>,
) -> SendResult {
    let pool = &lease.pool;
    let connection = match Pool::connect(pool).await {
        Ok(connection) => connection,
        Err(error) => {
            debug!(instance = %pool.instance.id, %error, "cannot connect");
            return match previous_failure {
                Some((reason, _)) => SendResult::NoResponse(reason),
                None => SendResult::Unsent(format!("cannot connect: {error}")),
            };
        }
    };
    if let Some((_, was_idle)) = previous_failure {
        lease.record_retried_failure(was_idle);
        call.mark_replayed();
        retries.add(pool.worker, 1);
        call.record_retry();
    }
    match connection.conn.send(call).await {
        Ok(response) => SendResult::Response(response, Some(UpstreamConnection::Pooled(connection))),
        Err(SendError::Unsent(reason)) => SendResult::Unsent(reason),
        Err(SendError::NoResponse(error)) => SendResult::NoResponse(failure_reason(pool, call, &*error)),
    }
}

/// Sends an upgrade request on a dedicated connection.
async fn send_tunnel(pool: &Rc<Pool>, call: &Call) -> SendResult {
    let mut connection = match Pool::connect_tunnel(pool).await {
        Ok(connection) => connection,
        Err(error) => return SendResult::Unsent(format!("cannot connect: {error}")),
    };
    match connection.sender.try_send_request(call.to_instance_tunnel()).await {
        Ok(response) => {
            connection.task.mark_responding();
            SendResult::Response(response.map(Into::into), Some(UpstreamConnection::Upgrade(connection)))
        }
        Err(error) if error.message().is_some() => SendResult::Unsent(describe_error(&error.into_error())),
        Err(error) => SendResult::NoResponse(failure_reason(pool, call, &error.into_error())),
    }
}

/// Describes why no response arrived. If the instance exited, the edge closed the connection itself, so
/// `error` is uninformative.
pub(crate) fn failure_reason(pool: &Pool, call: &Call, error: &dyn std::error::Error) -> String {
    if !pool.has_exited() {
        return describe_error(error);
    }
    if !call.can_replay() {
        info!(instance = %pool.instance.id, "the instance exited before responding to a request that cannot be retried");
    }
    INSTANCE_EXITED.to_owned()
}

/// Formats an error and its causes on one line.
pub(crate) fn describe_error(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        text.push_str(": ");
        text.push_str(&cause.to_string());
        source = cause.source();
    }
    text
}

//! Sends requests to local instances.

use std::cell::{Cell, OnceCell};
use std::convert::Infallible;
use std::fmt;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use http::header::{CONTENT_TYPE, HeaderMap};
use http::{Response, StatusCode};
use temps_core::model::ReleaseId;
use temps_core::routing::table::Protocol;
use tracing::{debug, info};

use crate::client::outcome;
use crate::counters::{Fault, ReleaseMeter, ShardedCounter};
use crate::http1::body::Incoming;
use crate::http1::exchange::SendError;
use crate::patience::LONG_WAIT;
use crate::routing::outlier::Failure;
use crate::routing::stall::LATE_RESPONSE;
use crate::upstream::call::Call;
use crate::upstream::event_stream::{is_event_stream, is_subscription};
use crate::upstream::limiter::{HeldSlot, Limiter};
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
    /// The slot under the concurrency limit, while the instance is still sending the body.
    slot: OnceCell<Rc<HeldSlot>>,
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
            slot: OnceCell::new(),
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
    pub(crate) fn record_response(&self, call: &Call, response: &Response<Incoming>) {
        let (status, waited) = (response.status(), self.waited(call));
        if status.is_success() && outcome::is_error(response) {
            self.record_call_error(response.headers(), call.client_address());
        } else if waited >= LATE_RESPONSE && status < StatusCode::BAD_REQUEST {
            self.pool.instance.stall_detector.record_late_success();
            if waited >= LONG_WAIT {
                self.meter().patience.record_slow_success(call.path_only(), waited);
            }
        }
        self.is_recorded.set(true);
        self.pool.instance.stall_detector.record_response(self.pool.worker);
        self.end_head_wait();
        self.meter().record_response(self.pool.worker, status, waited);
        self.pool.instance.record_status(status);
    }

    /// Records the gRPC error in a response's headers or trailers.
    pub(crate) fn record_call_error(&self, fields: &HeaderMap, client: Option<IpAddr>) {
        if !outcome::is_provokable(fields) || self.meter().patience.may_count(client) {
            self.meter().record_call_error(self.pool.worker);
        } else {
            self.meter().patience.record_false_success();
        }
    }

    /// Records whether the body waits for the instance, and not for the client.
    pub(crate) fn set_awaits_instance(&self, awaits_instance: bool) {
        self.slot.get().inspect(|slot| slot.awaits_instance.set(awaits_instance));
    }

    /// Records that the client has left after a long wait for the rest of the body.
    pub(crate) fn record_hung_body(&self, client: Option<IpAddr>) {
        self.meter().patience.record_false_success();
        if self.meter().patience.may_count(client) {
            self.meter().record_unanswered(self.pool.worker);
        }
    }

    /// Records that nobody waits for the response any longer.
    #[cold]
    fn record_abandoned(&self, call: &Call, is_overdue: impl FnOnce(Duration) -> bool) {
        let waited = self.waited(call);
        self.is_recorded.set(true);
        self.meter().record_aborted(self.pool.worker, waited);
        if is_overdue(waited) && self.meter().patience.may_count(call.client_address()) {
            self.meter().record_unanswered(self.pool.worker);
        }
    }

    /// Returns for how long the instance has owed a response. A slow upload is not its fault.
    fn waited(&self, call: &Call) -> Duration {
        call.time_since_sent(self.started_at.elapsed())
    }

    /// Records that the instance refused the connection.
    pub(crate) fn record_refused(&self) {
        self.is_recorded.set(true);
        self.meter().record_refused(self.pool.worker);
    }

    /// Records that the connection failed before the response. The failure does not count against the
    /// instance if the instance was removed from routing or the client aborted first.
    pub(crate) fn record_no_response(&self, call: &Call) -> Fault {
        if call.client_error().is_some() {
            self.record_abandoned(call, |_| false);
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
    /// The request reached one of the instance's limits. Another attempt would only add to the load.
    OverLimit(Fault),
}

/// Records a request that is dropped while it waits for its response.
struct AbandonGuard<'a>(&'a Lease, &'a Call);

impl Drop for AbandonGuard<'_> {
    fn drop(&mut self) {
        let Self(lease, call) = *self;
        // Some event streams send their head only with their first event.
        lease.record_abandoned(call, |waited| {
            !is_subscription(call) && lease.meter().patience.is_exceeded(call.path_only(), waited)
        });
    }
}

pub(crate) async fn send(lease: &Lease, call: &Call, retries: &ShardedCounter) -> SendResult {
    let guard = AbandonGuard(lease, call);
    let result = match &lease.pool.instance.limiter {
        Some(limiter) => Box::pin(send_within_limits(lease, call, retries, limiter)).await,
        None => send_now(lease, call, retries).await,
    };
    std::mem::forget(guard);
    result
}

async fn send_within_limits(
    lease: &Lease,
    call: &Call,
    retries: &ShardedCounter,
    limiter: &Limiter,
) -> SendResult {
    let instance = &lease.pool.instance;
    let Some(slot) = limiter.acquire().await else {
        // A burst says nothing about a release, as long as its queue moves.
        lease.is_recorded.set(true);
        if instance
            .meter
            .patience
            .is_silence_excessive(instance.stall_detector.silence(instance.uptime.now()))
        {
            instance.meter.record_stalled(1);
        }
        return SendResult::OverLimit(Fault::Overloaded);
    };
    tokio::select! {
        biased;
        result = send_now(lease, call, retries) => {
            if matches!(&result, SendResult::Response(response, _) if keeps_slot(response)) {
                lease.slot.get_or_init(|| HeldSlot::spawn(slot));
            }
            result
        }
        never = excuse_slow_upload(lease, call), if call.upload.is_some() => match never {},
        () = limiter.response_deadline(call) => {
            lease.record_abandoned(call, |_| true);
            SendResult::OverLimit(Fault::Unanswered)
        }
    }
}

/// An instance whose slots are taken by slow uploads responds to nothing, through no fault of its release.
async fn excuse_slow_upload(lease: &Lease, call: &Call) -> Infallible {
    let instance = &lease.pool.instance;
    loop {
        tokio::time::sleep(LONG_WAIT).await;
        if lease.waited(call) < LONG_WAIT {
            instance.stall_detector.excuse_silence(instance.uptime.now());
        }
    }
}

/// Whether the instance still works on the response. WebSockets and event streams never end, so they would use up the
/// slots.
fn keeps_slot(response: &Response<Incoming>) -> bool {
    response.status() != StatusCode::SWITCHING_PROTOCOLS
        && !response.body().has_arrived()
        && !response.headers().get(CONTENT_TYPE).is_some_and(is_event_stream)
}

/// Sends a request to an instance. If a pooled connection fails and the request is replayable, retries once
/// on a new connection. If that connection cannot be opened, the request may have crashed the instance.
async fn send_now(lease: &Lease, call: &Call, retries: &ShardedCounter) -> SendResult {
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

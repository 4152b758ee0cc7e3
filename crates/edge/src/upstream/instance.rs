//! Sends requests to local instances.

use std::convert::Infallible;
use std::rc::Rc;
use std::time::Instant;

use http::header::CONTENT_TYPE;
use http::{Response, StatusCode};
use temps_core::routing::table::Protocol;
use tracing::{debug, info};

use crate::counters::ShardedCounter;
use crate::http1::body::Incoming;
use crate::http1::exchange::SendError;
use crate::outcome::{Ending, Fault, LONG_WAIT};
use crate::upstream::call::Call;
use crate::upstream::event_stream::{is_event_stream, is_subscription};
use crate::upstream::lease::Lease;
use crate::upstream::limiter::Limiter;
use crate::upstream::multiplex;
use crate::upstream::pool::{INSTANCE_EXITED, Pool, UpstreamConnection};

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

/// Records the outcome of a request whose client disconnects before the response arrives.
struct AbandonGuard<'a>(&'a Lease, &'a Call);

impl Drop for AbandonGuard<'_> {
    fn drop(&mut self) {
        let Self(lease, call) = *self;
        let waited = lease.waited(call);
        // A long wait is expected for an event stream, because some send their head only with the first
        // event.
        let ending = match is_subscription(call) {
            true => Ending::ClientLeft { waited, is_wait_expected: true },
            false => lease.slow_paths().departure(call.path_only(), waited, Instant::now()),
        };
        lease.record(call, ending);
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
    let Some(slot) = limiter.acquire().await else {
        return SendResult::OverLimit(lease.record(call, Ending::QueueTimeout));
    };
    tokio::select! {
        biased;
        result = send_now(lease, call, retries) => {
            if limiter.limits_concurrency && matches!(&result, SendResult::Response(response, _) if keeps_slot(response)) {
                lease.hold_slot(slot);
            }
            result
        }
        never = excuse_slow_upload(lease, call), if call.upload.is_some() => match never {},
        () = limiter.response_deadline(call) => SendResult::OverLimit(lease.record(call, Ending::ResponseTimeout)),
    }
}

/// Keeps resetting the instance's stall timer while this request's upload is still arriving, so that slow
/// clients cannot make the release look hung. Slow uploads can use up the concurrency limit, and the instance
/// then sends no responses.
async fn excuse_slow_upload(lease: &Lease, call: &Call) -> Infallible {
    let instance = &lease.pool.instance;
    loop {
        tokio::time::sleep(LONG_WAIT).await;
        if lease.waited(call) < LONG_WAIT {
            instance.stall_detector.excuse_silence(instance.uptime.now());
        }
    }
}

/// Whether the response still counts against the concurrency limit after its head, because the instance is
/// still producing the body. WebSockets and event streams do not count, because they stay open and would use
/// up the limit.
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

//! Sending a request to an instance of this node.

use std::cell::Cell;
use std::fmt;
use std::rc::Rc;
use std::time::{Duration, Instant};

use http::{Response, StatusCode};
use temps_core::model::ReleaseId;
use temps_core::table::Protocol;
use tracing::{debug, info};

use crate::http1::body::Incoming;
use crate::http1::exchange::Unanswered;
use crate::process::counters::{Fault, Gauge, Sharded};
use crate::routing::outlier::Failure;
use crate::upstream::call::Call;
use crate::upstream::multiplex::{self, Stream};
use crate::upstream::pool::{Carrier, ENDED, Pool};

/// Where a connection was closed while a request was on its way, that is known by now, even on a busy machine.
const CROSSING: Duration = Duration::from_millis(100);

/// A request counted in flight at an instance, until this is dropped.
pub(crate) struct Lease {
    pub(crate) pool: Rc<Pool>,
    /// How many instances served beside it when it was chosen, on all nodes.
    others: u64,
    since: Instant,
    /// The head of its response has not come.
    waits: Cell<bool>,
    /// What became of it is counted.
    told: Cell<bool>,
    /// Its part of a connection that carries others, too.
    stream: Cell<Option<Stream>>,
}

impl Lease {
    pub(crate) fn new(pool: Rc<Pool>, others: u64) -> Self {
        pool.instance.in_flight.add(pool.worker, 1);
        pool.instance.progress.sent(pool.worker);
        Self {
            pool,
            others,
            waits: Cell::new(true),
            since: Instant::now(),
            told: Cell::new(false),
            stream: Cell::new(None),
        }
    }

    /// The answer comes on this stream.
    pub(crate) fn carried_by(&self, stream: Stream) {
        self.stream.set(Some(stream));
    }

    /// Whether the client wants to change the protocol of a connection that can carry HTTP/2 alone.
    pub(crate) fn cannot_change(&self, call: &Call) -> bool {
        call.upgrade.is_some() && self.pool.instance.protocol == Protocol::Http2
    }

    /// An answer begins.
    pub(crate) fn answered(&self, status: StatusCode) {
        self.told.set(true);
        self.pool.instance.progress.responded(self.pool.worker);
        self.stop_waiting();
        self.gauge().answered(self.pool.worker, status, self.since.elapsed());
        self.pool.instance.answered(status);
    }

    /// The instance did not take the connection.
    pub(crate) fn refused(&self) {
        self.told.set(true);
        self.gauge().refused(self.pool.worker);
    }

    /// The instance broke off before it answered. One that is being stopped is not to blame, nor is it for a
    /// client that broke off first.
    pub(crate) fn lost(&self, by_client: bool) -> Fault {
        if by_client {
            return Fault::Reset;
        }
        self.told.set(true);
        if self.withdrawn() {
            return Fault::Cut;
        }
        self.gauge().lost(self.pool.worker);
        self.pool.instance.failed(Failure::Connection);
        Fault::Reset
    }

    /// The instance broke off a request that it is sent once more, so that the client sees nothing of it. A connection
    /// that was idle may have been closed by the instance at that very moment, which is no failure.
    pub(crate) fn hid(&self, rested: bool) {
        if !rested || self.since.elapsed() >= CROSSING {
            self.gauge().lost(self.pool.worker);
        }
    }

    /// Whether the request that it lost in this way may have ended it, and may now end the last instance that serves.
    ///
    /// An instance that is being stopped loses requests, and so does one that closes connections: whoever connects to the
    /// latter finds it alive. What was sent to one that is gone may be why, and then one is enough.
    pub(crate) async fn endangers_last(&self, fault: Fault) -> bool {
        fault == Fault::Reset && self.others == 1 && self.pool.is_deserted().await
    }

    /// The release, where its instances are being stopped, this one at least.
    pub(crate) fn leaving(&self) -> Option<ReleaseId> {
        (self.withdrawn() && !self.pool.has_ended()).then_some(self.pool.instance.release)
    }

    /// The instance broke off within its answer.
    pub(crate) fn broke(&self) -> Fault {
        if self.withdrawn() {
            return Fault::Cut;
        }
        self.gauge().broke(self.pool.worker);
        Fault::Reset
    }

    fn stop_waiting(&self) {
        if self.waits.replace(false) {
            self.pool.instance.progress.settled(self.pool.worker);
        }
    }

    fn gauge(&self) -> &Gauge {
        &self.pool.instance.gauge
    }

    pub(crate) fn withdrawn(&self) -> bool {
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
        self.stop_waiting();
        if !self.told.get() {
            self.gauge().aborted(self.pool.worker, self.since.elapsed());
        }
        let left = self.pool.instance.in_flight.take(self.pool.worker);
        if left == 0 && self.withdrawn() && self.pool.instance.in_flight.sum() == 0 {
            self.pool.instance.news.notify_one();
        }
    }
}

/// What became of sending a request somewhere.
#[derive(Debug)]
pub(crate) enum Sent {
    /// The head of the answer, and the connection that carries its body.
    Answered(Response<Incoming>, Option<Carrier>),
    /// Nothing reached an application: it may go elsewhere, whatever its method.
    Unsent(String),
    /// It may have reached an application, and there will be no answer from there.
    Lost(String),
}

/// Sends a request to an instance. A failure of a connection that had been used before is made good
/// once, on a fresh connection, where repeating the request cannot do harm. Where there is none to be had, the instance
/// may have ended by the request.
pub(crate) async fn send(lease: &Lease, call: &Call, retries: &Sharded) -> Sent {
    let pool = &lease.pool;
    if pool.instance.protocol == Protocol::Http2 {
        return Box::pin(multiplex::send(lease, call, retries)).await;
    }
    if call.upgrade.is_some() {
        return Box::pin(send_tunnel(pool, call)).await;
    }
    let mut lost = None;
    while let Some(kept) = pool.reuse(call.repeatable) {
        match kept.link.send(call).await {
            Ok(response) => return Sent::Answered(response, Some(Carrier::Kept(kept))),
            Err(Unanswered::Unsent(_)) => {
                retries.add(pool.worker, 1);
                call.note_retry();
            }
            Err(Unanswered::Lost(error)) => {
                let why = why_lost(pool, call, &*error);
                debug!(instance = %pool.instance.id, why, "a kept connection failed");
                if !call.may_repeat() || lease.withdrawn() {
                    return Sent::Lost(why);
                }
                lost = Some((why, kept.rested));
                break;
            }
        }
    }
    // What happens now and then takes no room in what is kept for each request.
    Box::pin(send_anew(lease, call, retries, lost)).await
}

/// Sends a request on a fresh connection. `lost`: why it was lost on one before, and whether that had been idle.
async fn send_anew(lease: &Lease, call: &Call, retries: &Sharded, lost: Option<(String, bool)>) -> Sent {
    let pool = &lease.pool;
    let kept = match Pool::connect(pool).await {
        Ok(kept) => kept,
        Err(error) => {
            debug!(instance = %pool.instance.id, %error, "cannot connect");
            return match lost {
                Some((why, _)) => Sent::Lost(why),
                None => Sent::Unsent(format!("cannot connect: {error}")),
            };
        }
    };
    if let Some((_, rested)) = lost {
        lease.hid(rested);
        call.note_repeat();
        retries.add(pool.worker, 1);
        call.note_retry();
    }
    match kept.link.send(call).await {
        Ok(response) => Sent::Answered(response, Some(Carrier::Kept(kept))),
        Err(Unanswered::Unsent(why)) => Sent::Unsent(why),
        Err(Unanswered::Lost(error)) => Sent::Lost(why_lost(pool, call, &*error)),
    }
}

/// Sends a request that changes the protocol. Its connection is its own.
async fn send_tunnel(pool: &Rc<Pool>, call: &Call) -> Sent {
    let mut changing = match Pool::connect_tunnel(pool).await {
        Ok(changing) => changing,
        Err(error) => return Sent::Unsent(format!("cannot connect: {error}")),
    };
    match changing.sender.try_send_request(call.to_instance_tunnel()).await {
        Ok(response) => {
            changing.line.answer_begins();
            Sent::Answered(response.map(Into::into), Some(Carrier::Changing(changing)))
        }
        Err(error) if error.message().is_some() => Sent::Unsent(describe(&error.into_error())),
        Err(error) => Sent::Lost(why_lost(pool, call, &error.into_error())),
    }
}

/// Why no answer comes any more. Of a connection that we ended ourselves the error tells nothing.
pub(crate) fn why_lost(pool: &Pool, call: &Call, error: &dyn std::error::Error) -> String {
    if !pool.has_ended() {
        return describe(error);
    }
    if !call.may_repeat() {
        info!(instance = %pool.instance.id, "the instance ended before it answered a request that may not be repeated");
    }
    ENDED.to_owned()
}

/// An error with its causes, in one line.
pub(crate) fn describe(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        text.push_str(": ");
        text.push_str(&cause.to_string());
        source = cause.source();
    }
    text
}

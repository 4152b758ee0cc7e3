//! Tracks one request at a local instance: counts it as in flight, and records its outcome.

use std::cell::{Cell, OnceCell};
use std::fmt;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use http::Response;
use temps_core::model::ReleaseId;
use temps_core::routing::table::Protocol;
use tokio::sync::OwnedSemaphorePermit;

use crate::client::responses::body_watch::{BodyWatch, Remainder};
use crate::counters::ReleaseMeter;
use crate::http1::body::Incoming;
use crate::outcome::{Ending, Fault, LONG_WAIT, Outcome, classify};
use crate::routing::outlier::Failure;
use crate::routing::stall::LATE_RESPONSE;
use crate::slow_paths::SlowPaths;
use crate::upstream::call::Call;
use crate::upstream::limiter::HeldSlot;
use crate::upstream::multiplex::Stream;
use crate::upstream::pool::Pool;

/// If the instance closes an idle connection just as a request is sent, the failure shows up within this
/// time, even on a busy machine.
const CLOSE_RACE_WINDOW: Duration = Duration::from_millis(100);

/// Counts a request as in flight at an instance until dropped.
pub(crate) struct Lease {
    pub(crate) pool: Rc<Pool>,
    /// Number of other serving instances, across all nodes, when this one was picked.
    other_instances: u64,
    started_at: Instant,
    /// Whether the request is waiting for the instance to send the response head or more of the body.
    is_waiting: Cell<bool>,
    /// The time until the response head arrived, and the client's address if that was late. Both are saved
    /// here, because a response with a [required body](Remainder::Required) is counted only when the body
    /// ends.
    unfinished_head: Cell<Option<(Duration, Option<IpAddr>)>>,
    is_recorded: Cell<bool>,
    /// The request's stream, if it uses a multiplexed connection.
    stream: Cell<Option<Stream>>,
    /// The request's permit under the concurrency limit. Held while the instance is still sending the body.
    slot: OnceCell<Rc<HeldSlot>>,
}

impl Lease {
    pub(crate) fn new(pool: Rc<Pool>, other_instances: u64) -> Self {
        pool.instance.in_flight.add(pool.worker, 1);
        pool.instance.stall_detector.record_request(pool.worker);
        Self {
            pool,
            other_instances,
            is_waiting: Cell::new(true),
            unfinished_head: Cell::new(None),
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

    pub(super) fn hold_slot(&self, permit: OwnedSemaphorePermit) {
        self.slot.get_or_init(|| HeldSlot::spawn(permit));
    }

    /// Returns whether the request asks for an upgrade that an HTTP/2-only instance cannot perform.
    pub(crate) fn is_unsupported_upgrade(&self, call: &Call) -> bool {
        call.upgrade.is_some() && self.pool.instance.protocol == Protocol::Http2
    }

    /// Records the arrival of the response head.
    pub(crate) fn record_response(&self, call: &Call, response: &Response<Incoming>) -> (Outcome, Remainder) {
        let (status, waited) = (response.status(), self.waited(call));
        let (outcome, remainder) = (classify(Ending::of_head(response)), Remainder::of(response));
        if outcome == Outcome::Answered && remainder == Remainder::Required {
            self.unfinished_head
                .set(Some((waited, (waited >= LATE_RESPONSE).then(|| call.client_address()).flatten())));
        } else {
            self.count_response(outcome, waited, || call.client_address());
        }
        if status.is_client_error() {
            self.meter().record_client_error(self.pool.worker);
        } else if outcome == Outcome::Answered {
            self.record_successful_head(call, waited);
        }
        self.end_wait();
        self.pool.instance.record_status(status);
        (outcome, remainder)
    }

    fn record_successful_head(&self, call: &Call, waited: Duration) {
        self.meter().record_witness(waited, || call.client_address());
        if waited >= LATE_RESPONSE {
            self.pool.instance.stall_detector.record_late_success();
        }
        if waited >= LONG_WAIT {
            self.slow_paths().record_slow_success(call.path_only(), waited, Instant::now());
        }
    }

    fn count_response(&self, outcome: Outcome, latency: Duration, client: impl Fn() -> Option<IpAddr>) {
        self.is_recorded.set(true);
        self.pool.instance.stall_detector.record_response(self.pool.worker);
        self.meter().record(self.pool.worker, outcome, latency, client);
    }

    /// Records a request that ended without a response. Returns the fault to report to the client, if it is
    /// still connected.
    #[cold]
    pub(crate) fn record(&self, call: &Call, ending: Ending) -> Fault {
        let (instance, outcome) = (&self.pool.instance, classify(ending));
        self.is_recorded.set(true);
        self.meter().record(self.pool.worker, outcome, self.waited(call), || call.client_address());
        let silence = instance.stall_detector.silence(instance.uptime.now());
        match outcome {
            Outcome::Failed(Fault::Reset) => instance.record_failure(Failure::Connection),
            // A full queue counts against the release only if the instance has stopped responding.
            Outcome::Failed(Fault::Overloaded)
                if self.slow_paths().is_silence_excessive(silence, Instant::now()) =>
            {
                self.meter().record_stalled(1);
            }
            _ => {}
        }
        outcome.fault().unwrap_or_default()
    }

    /// Records that the connection failed before the response.
    pub(crate) fn record_no_response(&self, call: &Call) -> Fault {
        let (is_instance_stopping, has_client_failed) = (self.is_withdrawn(), call.client_error().is_some());
        self.record(call, Ending::ConnectionClosed { is_instance_stopping, has_client_failed })
    }

    /// Records that a response has failed after its head.
    pub(crate) fn record_late_fault(&self, fault: Fault, client: Option<IpAddr>) {
        self.is_recorded.set(true);
        if fault != Fault::Interrupted {
            self.record_body_end();
        }
        self.meter().record_late_fault(self.pool.worker, fault, client);
    }

    /// Records whether the response is waiting for the instance to send data (true), or for the client to
    /// read it (false).
    pub(crate) fn set_awaits_instance(&self, awaits_instance: bool) {
        self.slot.get().inspect(|slot| slot.awaits_instance.set(awaits_instance));
        let Some((head_latency, _)) = self.unfinished_head.get() else { return };
        if awaits_instance {
            self.begin_wait();
        } else {
            // Count body data as a sign that the instance is responsive only if it arrives well after the
            // head. Earlier data was probably sent together with the head.
            if self.started_at.elapsed() >= head_latency + LATE_RESPONSE {
                self.pool.instance.stall_detector.record_response(self.pool.worker);
            }
            self.end_wait();
        }
    }

    /// Counts the response as answered, if counting was deferred until the end of its body.
    pub(crate) fn record_body_end(&self) {
        if let Some((head_latency, client)) = self.unfinished_head.take() {
            self.count_response(Outcome::Answered, head_latency, || client);
        }
    }

    /// Records that the client has left in the middle of the body.
    pub(crate) fn record_abandoned_body(&self, watch: &BodyWatch) {
        let ending = watch.departure(self.slow_paths()).filter(|_| self.unfinished_head.get().is_some());
        if let Some(Outcome::Failed(fault)) = ending.map(classify) {
            self.meter().record_late_fault(self.pool.worker, fault, watch.client);
        }
    }

    pub(crate) fn slow_paths(&self) -> &SlowPaths {
        &self.meter().slow_paths
    }

    /// Returns how long the instance has taken to respond, not counting the time spent waiting for the
    /// client's upload.
    pub(super) fn waited(&self, call: &Call) -> Duration {
        call.time_since_sent(self.started_at.elapsed())
    }

    /// Records a failure that the client does not see because the request is retried. A quick failure on a
    /// long-idle connection is not counted, because the instance may have been closing that connection.
    pub(crate) fn record_retried_failure(&self, was_idle: bool) {
        if !was_idle || self.started_at.elapsed() >= CLOSE_RACE_WINDOW {
            self.meter().record(self.pool.worker, Outcome::Failed(Fault::Reset), Duration::ZERO, || None);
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

    fn begin_wait(&self) {
        if !self.is_waiting.replace(true) {
            self.pool.instance.stall_detector.record_request(self.pool.worker);
        }
    }

    fn end_wait(&self) {
        if self.is_waiting.replace(false) {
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
        self.end_wait();
        if !self.is_recorded.get() {
            let (latency, client) =
                self.unfinished_head.get().unwrap_or_else(|| (self.started_at.elapsed(), None));
            self.meter().record(self.pool.worker, Outcome::Cancelled, latency, || client);
        }
        let remaining_requests = self.pool.instance.in_flight.decrement(self.pool.worker);
        if remaining_requests == 0 && self.is_withdrawn() && self.pool.instance.in_flight.sum() == 0 {
            self.pool.instance.wakeup.notify_one();
        }
    }
}

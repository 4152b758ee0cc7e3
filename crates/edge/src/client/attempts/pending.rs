//! Ensures that every request that the edge tries to forward gets exactly one outcome.

use std::rc::Rc;
use std::time::{Duration, Instant};

use crate::assets::recent::Pace;
use crate::client::connections::{TICK, TickClock};
use crate::client::responses::body_watch::{BodyWatch, Remainder};
use crate::counters::CounterHandle;
use crate::outcome::{Fault, LONG_WAIT, Outcome, classify};
use crate::slow_paths::SlowPaths;
use crate::upstream::call::Call;
use crate::upstream::event_stream::is_subscription;
use crate::upstream::upload::Upload;

/// A request that has no outcome yet. If it is dropped, the request counts as unanswered or cancelled.
pub(crate) struct PendingRequest<'a> {
    counters: Option<Rc<CounterHandle>>,
    path: &'a str,
    /// Whether the client expects an event stream. A long wait is normal then, because some streams send
    /// their head only with the first event.
    is_subscription: bool,
    upload: Option<&'a Upload>,
    clock: &'a TickClock,
    started_at: u32,
}

impl<'a> PendingRequest<'a> {
    pub(crate) fn new(clock: &'a TickClock, call: &Call, path: &'a str, upload: Option<&'a Upload>) -> Self {
        let is_subscription = is_subscription(call);
        Self { counters: None, path, is_subscription, upload, clock, started_at: clock.now() }
    }

    /// Counts the request as accepted in an environment's `counters`. Only the first call has an effect, so a
    /// request that is routed again is not counted twice.
    pub(crate) fn accept(&mut self, counters: &Rc<CounterHandle>) {
        if self.counters.is_none() {
            counters.record_accepted();
            self.counters = Some(Rc::clone(counters));
        }
    }

    pub(crate) fn fail(&mut self, fault: Fault) {
        if let Some(counters) = self.counters.take() {
            counters.record_failure(fault);
        }
    }

    /// Records a response's head. Unless the head reports a failure, returns a guard that records the outcome of
    /// the body.
    pub(crate) fn respond(&mut self, outcome: Outcome, remainder: Remainder) -> Option<PendingBody> {
        if let Outcome::Failed(fault) = outcome {
            self.fail(fault);
        }
        let counters = self.counters.take()?;
        if self.pace() == Pace::Slow {
            counters.slow_paths().record_slow_success(self.path, self.waited(), Instant::now());
        }
        let mut body = PendingBody { counters, is_counted: false };
        if remainder != Remainder::Required {
            body.count();
        }
        Some(body)
    }

    pub(crate) fn pace(&self) -> Pace {
        if self.clock.now() != self.started_at && self.waited() >= LONG_WAIT {
            Pace::Slow
        } else {
            Pace::Prompt
        }
    }

    fn waited(&self) -> Duration {
        let age = TICK * self.clock.now().wrapping_sub(self.started_at);
        self.upload.map_or(age, |upload| upload.time_since_sent(age))
    }
}

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        let Some(counters) = &self.counters else { return };
        let ending = counters.slow_paths().departure(self.path, self.waited(), Instant::now());
        match classify(ending).fault().filter(|_| !self.is_subscription) {
            Some(fault) => counters.record_failure(fault),
            None => counters.record_cancelled(),
        }
    }
}

/// Tracks a response body after a successful head. If the [body is required](Remainder::Required) and this
/// guard is dropped before an outcome is recorded, the request counts as cancelled.
#[derive(Debug)]
pub(crate) struct PendingBody {
    counters: Rc<CounterHandle>,
    is_counted: bool,
}

impl PendingBody {
    pub(crate) fn slow_paths(&self) -> &SlowPaths {
        self.counters.slow_paths()
    }

    /// Counts the request as finished, at most once. It is a success unless a fault was recorded.
    pub(crate) fn count(&mut self) {
        if !std::mem::replace(&mut self.is_counted, true) {
            self.counters.record_response();
        }
    }

    pub(crate) fn fail(&mut self, fault: Fault) {
        self.counters.record_fault(fault);
        self.count();
    }

    /// Records that the client has left in the middle of the body.
    pub(crate) fn abandon(&mut self, watch: &BodyWatch) {
        let ending = watch.departure(self.slow_paths()).filter(|_| !self.is_counted);
        if let Some(Outcome::Failed(fault)) = ending.map(classify) {
            self.fail(fault);
        }
    }
}

impl Drop for PendingBody {
    fn drop(&mut self) {
        if !self.is_counted {
            self.counters.record_cancelled();
        }
    }
}

/// A request whose body is being buffered. The request counts as cancelled if buffering does not complete.
pub(crate) struct PendingUpload(Option<Rc<CounterHandle>>);

impl PendingUpload {
    pub(crate) fn new(counters: Rc<CounterHandle>) -> Self {
        Self(Some(counters))
    }

    pub(crate) fn complete(mut self) {
        self.0 = None;
    }
}

impl Drop for PendingUpload {
    fn drop(&mut self) {
        if let Some(counters) = &self.0 {
            counters.record_accepted();
            counters.record_cancelled();
        }
    }
}

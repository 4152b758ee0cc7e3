//! Ensures that every request that the edge tries to forward gets exactly one outcome.

use std::rc::Rc;
use std::time::{Duration, Instant};

use http::{HeaderValue, Method, StatusCode, Uri};
use temps_logs::requests::SLOW_REQUEST;

use super::UpstreamResponse;
use crate::assets::recent::Pace;
use crate::client::monitoring::request_tally::{TalliedRequest, Target};
use crate::client::responses::body_watch::{BodyWatch, Remainder};
use crate::client::responses::local_reply::LocalReply;
use crate::counters::CounterHandle;
use crate::outcome::{Fault, LONG_WAIT, Outcome, classify};
use crate::slow_paths::SlowPaths;
use crate::upstream::call::Call;
use crate::upstream::event_stream::is_subscription;
use crate::upstream::upload::Upload;

/// A request that has no outcome yet. If it is dropped, the request counts as unanswered or cancelled.
pub(crate) struct PendingRequest<'a> {
    counters: Option<Rc<CounterHandle>>,
    method: Method,
    /// The target as the client sent it.
    uri: &'a Uri,
    id: &'a HeaderValue,
    /// Where the latest attempt went.
    pub(crate) target: Target,
    /// Whether the client expects an event stream. A long wait is normal then, because some streams send
    /// their head only with the first event.
    is_subscription: bool,
    upload: Option<&'a Upload>,
    started_at: Instant,
    /// How long the client waited for the head of the response, once that has arrived.
    head_wait: Duration,
}

impl<'a> PendingRequest<'a> {
    pub(crate) fn new(call: &Call, uri: &'a Uri, id: &'a HeaderValue, upload: Option<&'a Upload>) -> Self {
        Self {
            counters: None,
            method: call.method().clone(),
            uri,
            id,
            target: Target::default(),
            is_subscription: is_subscription(call),
            upload,
            started_at: Instant::now(),
            head_wait: Duration::ZERO,
        }
    }

    /// Counts the request as accepted in an environment's `counters`. Only the first call has an effect, so a
    /// request that is routed again is not counted twice.
    pub(crate) fn accept(&mut self, counters: &Rc<CounterHandle>) {
        if self.counters.is_none() {
            counters.record_accepted();
            self.counters = Some(Rc::clone(counters));
        }
    }

    /// Records a failure to which the edge gives its own `reply`.
    pub(crate) fn fail(&mut self, fault: Fault, reply: &LocalReply, host: &str) {
        self.record_failure(fault, Some(reply.status()), Some(&reply.message(host)));
    }

    /// Records a response's head. Unless the head reports a failure, returns a guard that records the outcome of
    /// the body.
    pub(crate) fn respond(&mut self, upstream: &UpstreamResponse) -> Option<PendingBody> {
        let status = upstream.response.status();
        self.head_wait = self.waited();
        let is_notable = self.head_wait >= SLOW_REQUEST || upstream.outcome != Outcome::Answered;
        self.target = upstream.target(is_notable);
        if let Outcome::Failed(fault) = upstream.outcome {
            self.record_failure(fault, Some(status), upstream.failure_reason());
        }
        let counters = self.counters.take()?;
        let request = self.tallied(Some(status), self.head_wait);
        counters.requests.count_response(counters.worker, &request);
        if !self.is_subscription {
            counters.requests.log_if_slow(&request);
        }
        if self.pace() == Pace::Slow {
            counters.slow_paths().record_slow_success(self.uri.path(), self.head_wait, Instant::now());
        }
        let can_fail = upstream.remainder != Remainder::Nothing || status == StatusCode::SWITCHING_PROTOCOLS;
        let request = can_fail.then(|| {
            let Self { target, started_at, .. } = *self;
            let (method, uri, id) = (self.method.clone(), self.uri.clone(), self.id.clone());
            Box::new(AnsweredRequest { method, uri, id, target, status, started_at })
        });
        let mut body = PendingBody { counters, request, is_counted: false };
        if upstream.remainder != Remainder::Required {
            body.count();
        }
        Some(body)
    }

    /// Returns how fast the head of the response has arrived.
    pub(crate) fn pace(&self) -> Pace {
        if self.head_wait >= LONG_WAIT { Pace::Slow } else { Pace::Prompt }
    }

    fn record_failure(&mut self, fault: Fault, status: Option<StatusCode>, reason: Option<&str>) {
        if let Some(counters) = self.counters.take() {
            counters.record_failure(fault);
            counters.requests.count_failure(
                counters.worker,
                &self.tallied(status, self.waited()),
                fault,
                reason,
            );
        }
    }

    fn tallied(&self, status: Option<StatusCode>, waited: Duration) -> TalliedRequest<'_> {
        TalliedRequest {
            method: &self.method,
            path: self.uri.path(),
            id: self.id,
            target: self.target,
            status,
            waited,
        }
    }

    fn waited(&self) -> Duration {
        let age = self.started_at.elapsed();
        self.upload.map_or(age, |upload| upload.time_since_sent(age))
    }
}

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        let Some(counters) = &self.counters else { return };
        let ending = counters.slow_paths().departure(self.uri.path(), self.waited(), Instant::now());
        match classify(ending).fault().filter(|_| !self.is_subscription) {
            Some(fault) => self.record_failure(fault, None, Some("the client left without a response")),
            None => counters.record_cancelled(),
        }
    }
}

/// What the log needs to know about a request if its response fails after the head.
#[derive(Debug)]
struct AnsweredRequest {
    method: Method,
    uri: Uri,
    id: HeaderValue,
    target: Target,
    status: StatusCode,
    started_at: Instant,
}

/// Tracks a response body after a successful head. If the [body is required](Remainder::Required) and this
/// guard is dropped before an outcome is recorded, the request counts as cancelled.
#[derive(Debug)]
pub(crate) struct PendingBody {
    counters: Rc<CounterHandle>,
    /// `None` if the whole response has arrived, or its failure is logged.
    request: Option<Box<AnsweredRequest>>,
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
        if let Some(answered) = self.request.take() {
            let AnsweredRequest { ref method, ref uri, ref id, target, status, started_at } = *answered;
            let (status, waited) = (Some(status), started_at.elapsed());
            let request = TalliedRequest { method, path: uri.path(), id, target, status, waited };
            self.counters.requests.count_late_failure(self.counters.worker, &request, fault);
        }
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

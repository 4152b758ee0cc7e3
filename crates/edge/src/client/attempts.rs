//! Tracks the attempts to get an upstream response for one request.

pub(super) mod hedge;
pub(crate) mod hedge_limits;
pub(super) mod pending;

use std::rc::Rc;

use http::Response;
use temps_core::model::{InstanceId, NodeId, ReleaseId};

use self::pending::PendingRequest;
use super::connections::ActiveRequest;
use super::headers::{ANSWERED_BY, FAILED_HEADER, FAILED_ONCE};
use super::monitoring::log_entry::LogRecord;
use super::monitoring::request_tally::Target;
use super::requests::request_id::RequestContext;
use super::requests::requested_host::{Refusal, RequestedHost};
use super::responses::body::ResponseBody;
use super::responses::body_watch::Remainder;
use super::responses::local_reply::{LocalReply, peer_fault};
use crate::counters::CounterHandle;
use crate::http1::body::Incoming;
use crate::outcome::{Ending, Fault, Outcome, classify};
use crate::routing::affinity::InstancePin;
use crate::routing::pick::{Exclusions, Selector};
use crate::routing::wait::Waiter;
use crate::upstream::call::Call;
use crate::upstream::instance::{self, SendResult};
use crate::upstream::lease::Lease;
use crate::upstream::peer_client::PeerReply;
use crate::upstream::pool::UpstreamConnection;
use crate::worker::{Forward, Worker};

/// An application's response and where it came from.
pub(crate) struct UpstreamResponse {
    pub(crate) response: Response<Incoming>,
    /// The outcome, judged only by the response's status and headers. The body may still fail.
    pub(crate) outcome: Outcome,
    pub(crate) remainder: Remainder,
    pub(crate) connection: Option<UpstreamConnection>,
    pub(crate) lease: Option<Lease>,
    /// The peer node that forwarded the response. `None` for a local instance.
    pub(crate) node: Option<NodeId>,
    /// The release that the request was routed to. `None` if the peer edge was free to choose the release.
    pub(crate) release: Option<ReleaseId>,
}

impl UpstreamResponse {
    /// Returns the instance that responded. A peer edge reports the instance only if asked to.
    pub(crate) fn instance(&self, worker: &Worker) -> Option<InstancePin> {
        if let Some(lease) = &self.lease {
            let instance = &lease.pool.instance;
            return Some(InstancePin {
                node: worker.node()?,
                release: instance.release,
                instance: instance.id,
            });
        }
        let [release, instance, _] = self.parse_answered_by()?;
        Some(InstancePin { node: self.node?, release: ReleaseId(release), instance: InstanceId(instance) })
    }

    /// Returns the release, instance and retry count that a peer edge reported.
    fn parse_answered_by(&self) -> Option<[u64; 3]> {
        let mut numbers = self.response.headers().get(ANSWERED_BY)?.to_str().ok()?.split(' ');
        let mut next_number = || numbers.next()?.parse().ok();
        Some([next_number()?, next_number()?, next_number().unwrap_or(0)])
    }

    /// Records the responding node and instance in the access log.
    pub(crate) fn log_to(&self, worker: &Worker, record: &LogRecord) {
        record.update(|entry| {
            entry.node = self.node.or_else(|| worker.node());
            if let Some(instance) = self.instance(worker).filter(|_| self.failure_reason().is_none()) {
                entry.release = Some(instance.release);
                entry.instance = Some(instance.instance);
            }
            entry.retries += self.parse_answered_by().and_then(|[.., n]| u32::try_from(n).ok()).unwrap_or(0);
            if let Some(reason) = self.failure_reason() {
                entry.error = Some(reason.into());
            }
        });
    }

    /// Returns the release and the instance that responded. Only with `asks_peer` does it read a peer's report.
    pub(crate) fn target(&self, asks_peer: bool) -> Target {
        let reported = asks_peer.then(|| self.parse_answered_by()).flatten();
        Target {
            release: self.release.or(reported.map(|[release, ..]| ReleaseId(release))),
            instance: match &self.lease {
                Some(lease) => Some(lease.pool.instance.id),
                None => reported.map(|[_, instance, _]| InstanceId(instance)),
            },
        }
    }

    /// Says why a peer edge has responded in place of the application, if it has.
    pub(crate) fn failure_reason(&self) -> Option<&'static str> {
        Some(match peer_fault(self.response.headers()).filter(|_| self.lease.is_none())? {
            Fault::Interrupted => "the instance was stopped before responding",
            Fault::Overloaded => "the instance was too busy",
            Fault::Unanswered => "the instance did not respond in time",
            _ => "the instance failed before responding",
        })
    }
}

/// The instances and peers that a request has been sent to, and how those attempts failed.
#[derive(Default)]
pub(crate) struct Attempts {
    pub(crate) tried_targets: Exclusions,
    pub(crate) waiter: Waiter,
    pub(crate) counters: Option<Rc<CounterHandle>>,
    connect_error: String,
    pub(crate) failure: Option<(String, Fault)>,
    /// Set if the request must not be retried.
    pub(crate) is_final: bool,
    /// Set if the client caused the failure. Such a failure does not count against the application.
    client_error: Option<Refusal>,
}

impl Attempts {
    pub(crate) async fn try_instance(
        &mut self,
        worker: &Worker,
        lease: Lease,
        call: &Call,
    ) -> Option<UpstreamResponse> {
        let uid = lease.pool.instance.uid;
        match instance::send(&lease, call, &worker.shared.retries).await {
            SendResult::Response(response, connection) => {
                let (outcome, remainder) = lease.record_response(call, &response);
                let release = Some(lease.pool.instance.release);
                return Some(UpstreamResponse {
                    response,
                    outcome,
                    remainder,
                    connection,
                    lease: Some(lease),
                    node: None,
                    release,
                });
            }
            SendResult::OverLimit(fault) => return self.give_up(fault),
            SendResult::Unsent(reason) => {
                lease.record(call, Ending::ConnectionRefused);
                self.connect_error = reason;
            }
            SendResult::NoResponse(reason) => {
                let fault = lease.record_no_response(call);
                let must_stop = call.can_replay() && Box::pin(lease.may_crash_last_instance(fault)).await;
                self.tried_targets.releases.extend(lease.stopping_release());
                self.record_failure(reason, fault, call);
                self.is_final |= must_stop;
            }
        }
        worker.shared.retries.add(worker.index, 1);
        call.record_retry();
        self.tried_targets.instances.push(uid);
        None
    }

    pub(crate) async fn try_peer(
        &mut self,
        worker: &Worker,
        forward: Forward,
        call: &Call,
    ) -> Option<UpstreamResponse> {
        let reply = forward.link.send(call, &forward).await;
        match reply {
            PeerReply::Attempted(SendResult::Response(response, _))
                if call.can_replay()
                    && response.headers().get(FAILED_HEADER).is_some_and(|value| value == FAILED_ONCE) =>
            {
                let fault = peer_fault(response.headers()).unwrap_or_default();
                self.record_failure(format!("on {}", forward.link.peer.node), fault, call);
                if let (Fault::Interrupted, Selector::Release(release)) = (fault, forward.selector) {
                    self.tried_targets.releases.push(release);
                }
                // Do not let that node choose any instance (`Selector::Any`), because it could pick the
                // failed one again.
                self.tried_targets.peers.push((forward.link.peer.node, Selector::Any));
            }
            PeerReply::Attempted(SendResult::Response(response, connection)) => {
                let node = Some(forward.link.peer.node);
                let release = forward.selector.release();
                let remainder = Remainder::of(&response);
                let outcome = match classify(Ending::of_head(&response)) {
                    // Prefer the fault that the peer edge reports over the status code. The peer may have
                    // generated the error response itself, because the application never responded.
                    Outcome::Failed(fault) => {
                        Outcome::Failed(peer_fault(response.headers()).unwrap_or(fault))
                    }
                    outcome => outcome,
                };
                return Some(UpstreamResponse {
                    response,
                    outcome,
                    remainder,
                    connection,
                    lease: None,
                    node,
                    release,
                });
            }
            PeerReply::Attempted(SendResult::OverLimit(fault)) => return self.give_up(fault),
            PeerReply::NoInstance => {}
            PeerReply::Attempted(SendResult::Unsent(reason)) => self.connect_error = reason,
            PeerReply::Attempted(SendResult::NoResponse(reason)) => {
                self.record_failure(reason, Fault::Interrupted, call)
            }
        }
        worker.shared.retries.add(worker.index, 1);
        call.record_retry();
        self.tried_targets.peers.push((forward.link.peer.node, forward.selector));
        None
    }

    fn give_up(&mut self, fault: Fault) -> Option<UpstreamResponse> {
        self.failure = Some((String::new(), fault));
        self.is_final = true;
        None
    }

    /// Records a failure after the application may have received the request. Allows one retry if the request
    /// is safe to replay.
    fn record_failure(&mut self, reason: String, fault: Fault, call: &Call) {
        self.client_error = call.client_error();
        self.is_final = !call.can_replay();
        call.mark_replayed();
        self.failure = Some((reason, fault));
    }

    pub(crate) fn failure_response(
        &mut self,
        reply: LocalReply,
        host: &RequestedHost,
        (call, pending): (&Call, &mut PendingRequest<'_>),
        context: &RequestContext,
        active_request: ActiveRequest,
    ) -> Response<ResponseBody> {
        if let Some(record) = &context.record {
            self.log_to(call, record);
        }
        if let Some(refusal) = self.client_error {
            return context.reply(&LocalReply::Refused(refusal), host.display_name(), active_request);
        }
        let (reply, fault) = match self.failure.take() {
            Some((reason, fault)) => (LocalReply::for_failure(fault, reason), fault),
            None => match reply {
                LocalReply::NoInstance(_) if !self.connect_error.is_empty() => {
                    (LocalReply::NoInstance(std::mem::take(&mut self.connect_error)), Fault::Refused)
                }
                reply => (reply, Fault::Shed),
            },
        };
        pending.fail(fault, &reply, host.display_name());
        context.reply(&reply, host.display_name(), active_request)
    }

    pub(crate) fn log_to(&self, call: &Call, record: &LogRecord) {
        record.update(|entry| {
            entry.environment = self.counters.as_ref().map(|counters| counters.environment);
            entry.retries = call.retries();
        });
    }
}

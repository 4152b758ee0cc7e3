//! The attempts to get a response for one request, and what they found.

use std::rc::Rc;

use http::Response;
use temps_core::model::{InstanceId, NodeId, ReleaseId};

use crate::client::answer::{Why, fault_of};
use crate::client::body::Answer;
use crate::client::connections::Active;
use crate::client::headers::{ANSWERED_BY, FAILED, ONCE};
use crate::client::log_entry::Record;
use crate::client::request_id::Ticket;
use crate::client::requested_host::{Asked, Refusal};
use crate::http1::body::Incoming;
use crate::process::counters::{Account, Fault};
use crate::process::worker::{Forward, Worker};
use crate::routing::affinity::Pin;
use crate::routing::pick::{Ask, Tried};
use crate::routing::wait::Wait;
use crate::upstream::call::Call;
use crate::upstream::instance::{self, Lease, Sent};
use crate::upstream::peer_client::Reply;
use crate::upstream::pool::Carrier;

/// The head of an application's answer.
pub(crate) struct Found {
    pub(crate) response: Response<Incoming>,
    pub(crate) carrier: Option<Carrier>,
    pub(crate) lease: Option<Lease>,
    /// The other node whose edge gave it.
    pub(crate) node: Option<NodeId>,
    /// `None` if another edge was asked for any release.
    pub(crate) release: Option<ReleaseId>,
}

impl Found {
    /// The instance that responded. Another edge names it only on request.
    pub(crate) fn instance(&self, worker: &Worker) -> Option<Pin> {
        if let Some(lease) = &self.lease {
            let instance = &lease.pool.instance;
            return Some(Pin { node: worker.node()?, release: instance.release, instance: instance.id });
        }
        let [release, instance, _] = self.answered_by()?;
        Some(Pin { node: self.node?, release: ReleaseId(release), instance: InstanceId(instance) })
    }

    /// Release, instance and retries, as another edge reports them.
    fn answered_by(&self) -> Option<[u64; 3]> {
        let mut numbers = self.response.headers().get(ANSWERED_BY)?.to_str().ok()?.split(' ');
        let mut next = || numbers.next()?.parse().ok();
        Some([next()?, next()?, next().unwrap_or(0)])
    }

    /// Notes who answered.
    pub(crate) fn note(&self, worker: &Worker, record: &Record) {
        let headers = self.response.headers();
        record.note(|line| {
            line.node = self.node.or_else(|| worker.node());
            if let Some(by) = self.instance(worker) {
                (line.release, line.instance) = (Some(by.release), Some(by.instance));
            }
            line.retries += self.answered_by().and_then(|[.., n]| u32::try_from(n).ok()).unwrap_or(0);
            if let Some(fault) = fault_of(headers) {
                let how =
                    if fault == Fault::Cut { "the instance was ended" } else { "the instance broke off" };
                line.error = Some(format!("{how} before it answered").into());
            }
        });
    }
}

/// Where a request was already, and what happened there.
#[derive(Default)]
pub(crate) struct Search {
    pub(crate) tried: Tried,
    pub(crate) wait: Wait,
    pub(crate) account: Option<Rc<Account>>,
    unsent: String,
    pub(crate) lost: Option<(String, Fault)>,
    /// It must not be sent again.
    pub(crate) over: bool,
    /// What is wrong with the request itself: nobody's failure but the client's.
    by_client: Option<Refusal>,
}

impl Search {
    pub(crate) async fn at_instance(&mut self, worker: &Worker, lease: Lease, call: &Call) -> Option<Found> {
        let uid = lease.pool.instance.uid;
        match instance::send(&lease, call, &worker.shared.retries).await {
            Sent::Answered(response, carrier) => {
                lease.answered(response.status());
                let release = Some(lease.pool.instance.release);
                return Some(Found { response, carrier, lease: Some(lease), node: None, release });
            }
            Sent::Unsent(why) => {
                lease.refused();
                self.unsent = why;
            }
            Sent::Lost(why) => {
                let fault = lease.lost(call.broken_by_client().is_some());
                let is_over = call.may_repeat() && Box::pin(lease.endangers_last(fault)).await;
                self.tried.leaving.extend(lease.leaving());
                self.lose(why, fault, call);
                self.over |= is_over;
            }
        }
        worker.shared.retries.add(worker.index, 1);
        call.note_retry();
        self.tried.instances.push(uid);
        None
    }

    pub(crate) async fn at_peer(&mut self, worker: &Worker, forward: Forward, call: &Call) -> Option<Found> {
        let reply = forward.link.send(call, &forward).await;
        match reply {
            Reply::Sent(Sent::Answered(response, _))
                if call.may_repeat() && response.headers().get(FAILED).is_some_and(|how| how == ONCE) =>
            {
                let fault = fault_of(response.headers()).unwrap_or_default();
                self.lose(format!("on {}", forward.link.peer.node), fault, call);
                if let (Fault::Cut, Ask::Release(release)) = (fault, forward.ask) {
                    self.tried.leaving.push(release);
                }
                // Of any release that node could offer the very instance that lost it.
                self.tried.asked.push((forward.link.peer.node, Ask::Any));
            }
            Reply::Sent(Sent::Answered(response, carrier)) => {
                let node = Some(forward.link.peer.node);
                let release = match forward.ask {
                    Ask::Release(release) => Some(release),
                    Ask::Any => None,
                };
                return Some(Found { response, carrier, lease: None, node, release });
            }
            Reply::NotHere => {}
            Reply::Sent(Sent::Unsent(why)) => self.unsent = why,
            Reply::Sent(Sent::Lost(why)) => self.lose(why, Fault::Cut, call),
        }
        worker.shared.retries.add(worker.index, 1);
        call.note_retry();
        self.tried.asked.push((forward.link.peer.node, forward.ask));
        None
    }

    /// An application may have received it. It may go elsewhere once, if that does no harm.
    fn lose(&mut self, why: String, fault: Fault, call: &Call) {
        self.by_client = call.broken_by_client();
        self.over = !call.may_repeat();
        call.note_repeat();
        self.lost = Some((why, fault));
    }

    pub(crate) fn give_up(
        &mut self,
        why: Why,
        asked: &Asked,
        call: &Call,
        ticket: &Ticket,
        active: Active,
    ) -> Response<Answer> {
        if let Some(record) = &ticket.record {
            self.note(call, record);
        }
        if let Some(refusal) = self.by_client {
            return ticket.answer(&Why::Refused(refusal), asked.title(), active);
        }
        let (why, fault) = match self.lost.take() {
            Some((lost, fault)) => (Why::Lost(lost), fault),
            None => match why {
                Why::NoInstance(_) if !self.unsent.is_empty() => {
                    (Why::NoInstance(std::mem::take(&mut self.unsent)), Fault::Refused)
                }
                why => (why, Fault::Shed),
            },
        };
        if let Some(account) = &self.account {
            account.failed(fault);
        }
        ticket.answer(&why, asked.title(), active)
    }

    pub(crate) fn note(&self, call: &Call, record: &Record) {
        record.note(|line| {
            line.environment = self.account.as_ref().map(|account| account.environment);
            line.retries = call.retries();
        });
    }
}

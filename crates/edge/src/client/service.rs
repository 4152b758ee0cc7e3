//! The service for clients: who answers a request, and what the client gets when nobody can.
//!
//! Nothing here waits between choosing and counting; a request for which nobody is ready waits a little and is then
//! chosen for anew. It is sent again only where no application can have received it, or where receiving it twice does
//! no harm, and then once.

use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;

use http::header::{CONNECTION, HeaderValue};
use http::uri::PathAndQuery;
use http::{Request, Response, StatusCode, Uri, Version};
use temps_core::model::{InstanceId, NodeId, ReleaseId};

use crate::client::admission;
use crate::client::answer::{Why, fault_of};
use crate::client::body::Answer;
use crate::client::compression;
use crate::client::compression::Outgoing;
use crate::client::connections::{Active, Client};
use crate::client::deliver::{Delivery, deliver};
use crate::client::headers::{ANSWERED_BY, FAILED, ONCE, clean_request, is_grpc};
use crate::client::health;
use crate::client::log_entry::Record;
use crate::client::maintenance;
use crate::client::request_id::Ticket;
use crate::client::requested_host::{Asked, Refusal};
use crate::client::tls;
use crate::client::unread_body::{discard, discard_request};
use crate::http1::body::Incoming;
use crate::process::counters::{Account, Fault};
use crate::process::worker::{Chosen, Worker};
use crate::routing::access::Visitor;
use crate::routing::affinity::Place;
use crate::routing::pick::{Ask, Tried};
use crate::routing::table::Route;
use crate::routing::wait::Wait;
use crate::upstream::call::Call;
use crate::upstream::forwarded_headers::tell;
use crate::upstream::instance::{self, Lease, Sent};
use crate::upstream::peer_client::Reply;
use crate::upstream::pool::Carrier;

/// How long a request waits for a preview that has to start first.
const AWAKE: Duration = Duration::from_secs(90);

/// Answers one request of a client.
pub(crate) async fn serve(
    worker: Rc<Worker>,
    client: Rc<Client>,
    active: Active,
    mut request: Request<Incoming>,
) -> Result<Response<Outgoing>, Infallible> {
    root(request.uri_mut());
    let version = request.version();
    let ticket = Ticket::of(&worker, &client, &request);
    let asked = Asked::of(&request).map(|asked| asked.within(client.inner.as_ref()));
    let packs = asked.as_ref().ok().and_then(|asked| compression::wanted(&worker, asked.name(), &request));
    let visitor = Visitor::of(&client);
    let mut response = match (health::asked(&worker, &request, &asked), asked) {
        (Some(why), _) => discard_request(request, ticket.answer(&why, "", active)),
        (None, Ok(asked)) => match tls::instead(&worker, &client, &asked, &request)
            .or_else(|| admission::instead(&worker, &client, &visitor, &asked, &request))
        {
            Some(why) => discard_request(request, ticket.answer(&why, asked.title(), active)),
            None => {
                let hsts = tls::hsts(&worker, &client, &asked, request.uri());
                let place = Place::of(&worker, asked.name(), request.uri().path(), request.headers());
                let known = place.map(|place| place.client);
                let previewed = admission::Previewed::of(&worker, &client, &visitor, asked.name(), &request);
                let mut response =
                    respond(&worker, &client, &asked, (&ticket, &visitor, known), active, request).await;
                if let Some(place) = place {
                    place.tell(response.headers_mut());
                }
                if let Some(previewed) = previewed {
                    previewed.tell(response.headers_mut());
                }
                if let Some(seconds) = hsts {
                    tls::insist(&mut response, seconds);
                }
                response
            }
        },
        (None, Err(refusal)) => discard_request(request, ticket.answer(&Why::Refused(refusal), "", active)),
    };
    if worker.closing.get().is_some() && version < Version::HTTP_2 && response.status().as_u16() != 101 {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    Ok(compression::pack(packs, ticket.begin_answer(response)))
}

/// A target may name a host and a query with nothing in between, as `http://a.example?b` does. It means the path `/`.
fn root(uri: &mut Uri) {
    let rootless = uri.path_and_query().filter(|path| path.as_str().starts_with('?'));
    let Some(path) = rootless.and_then(|path| PathAndQuery::try_from(format!("/{}", path.as_str())).ok())
    else {
        return;
    };
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(path);
    if let Ok(rooted) = Uri::from_parts(parts) {
        *uri = rooted;
    }
}

async fn respond(
    worker: &Rc<Worker>,
    client: &Client,
    asked: &Asked,
    (ticket, visitor, known): (&Ticket, &Visitor<'_>, Option<u64>),
    active: Active,
    mut request: Request<Incoming>,
) -> Response<Answer> {
    let upgrade = request.extensions_mut().remove::<hyper::upgrade::OnUpgrade>();
    let (parts, incoming) = request.into_parts();
    let mut headers = parts.headers;
    let wishes = clean_request(&mut headers, client);
    tell(&mut headers, client, &asked.host, &ticket.id);
    let uri = admission::inner(worker, visitor, asked.name(), &parts.uri, &mut headers);
    let mut call = Call::new(parts.method, &uri, headers, incoming, &wishes, upgrade);
    call.client = known;
    if let Some(record) = &ticket.record {
        record.sent_on(&mut call);
    }
    // What a call of gRPC sends may be a conversation, in which the client has its pauses.
    if let Some(upload) = call.upload.as_ref().filter(|_| !is_grpc(&call.headers)) {
        upload.expect_within(worker.limits.body);
    }

    let mut search = Search::default();
    let upload = call.upload.clone();
    let own_response = loop {
        let who = (&call.headers, visitor, known);
        let found = match worker.choose(asked.name(), parts.uri.path(), who, &mut search.tried) {
            Chosen::Denied(denial) => break ticket.answer(&denial.into(), asked.title(), active),
            Chosen::NotReady => break search.give_up(Why::NotReady, asked, &call, ticket, active),
            Chosen::Unknown => break search.give_up(Why::Unknown, asked, &call, ticket, active),
            Chosen::Maintenance(notice) => break maintenance::answer(&notice, &call.headers, active),
            Chosen::Nobody(account) => {
                let most = patience(worker, asked.name(), parts.uri.path());
                let go_on =
                    search.lost.is_none() && Box::pin(search.wait.once_more(worker, &account, most)).await;
                search.account = Some(account);
                if go_on {
                    // Nobody has received it, and whoever could not take it may be able to by now.
                    search.tried = Tried::default();
                    continue;
                }
                break search.give_up(Why::NoInstance(String::new()), asked, &call, ticket, active);
            }
            Chosen::Local(account, lease) if lease.cannot_change(&call) => {
                account.answered(StatusCode::NOT_IMPLEMENTED);
                break ticket.answer(&Why::NoUpgrade, asked.title(), active);
            }
            Chosen::Local(account, lease) => {
                search.account = Some(account);
                search.at_instance(worker, lease, &mut call).await
            }
            Chosen::Remote(account, forward) => {
                search.account = Some(account);
                Box::pin(search.at_peer(worker, forward, &mut call)).await
            }
        };
        let Some(found) = found else {
            if search.over {
                break search.give_up(Why::NoInstance(String::new()), asked, &call, ticket, active);
            }
            continue;
        };
        let account = search.account.clone();
        if let Some(account) = &account {
            match fault_of(found.response.headers()) {
                Some(fault) => account.failed(fault),
                None => account.answered(found.response.status()),
            }
        }
        if let Some(record) = &ticket.record {
            search.note(&call, record);
            found.note(worker, record);
        }
        let Found { response, carrier, lease, .. } = found;
        let record = ticket.record.clone();
        let delivery = Delivery { response, carrier, lease, account, record, active };
        break match deliver(worker, call, delivery) {
            Ok(response) => return response,
            Err(active) => {
                if let Some(account) = &search.account {
                    account.broke(Fault::Reset);
                }
                ticket.answer(&Why::BadUpgrade, asked.title(), active)
            }
        };
    };
    discard(parts.version, upload, own_response)
}

/// The head of an application's answer.
struct Found {
    response: Response<Incoming>,
    carrier: Option<Carrier>,
    lease: Option<Lease>,
    /// The other node whose edge gave it.
    node: Option<NodeId>,
}

impl Found {
    /// Notes who answered.
    fn note(&self, worker: &Worker, record: &Record) {
        let headers = self.response.headers();
        record.note(|line| {
            line.node = self.node.or_else(|| worker.node());
            if let Some(lease) = &self.lease {
                line.release = Some(lease.pool.instance.release);
                line.instance = Some(lease.pool.instance.id);
            } else if let Some(by) = headers.get(ANSWERED_BY).and_then(|by| by.to_str().ok()) {
                let mut numbers = by.split(' ').map(|number| number.parse::<u64>().ok());
                line.release = numbers.next().flatten().map(ReleaseId);
                line.instance = numbers.next().flatten().map(InstanceId);
                let there = numbers.next().flatten().and_then(|n| u32::try_from(n).ok());
                line.retries += there.unwrap_or(0);
            }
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
struct Search {
    tried: Tried,
    wait: Wait,
    account: Option<Rc<Account>>,
    unsent: String,
    lost: Option<(String, Fault)>,
    /// It must not be sent again.
    over: bool,
    /// What is wrong with the request itself: nobody's failure but the client's.
    by_client: Option<Refusal>,
}

impl Search {
    async fn at_instance(&mut self, worker: &Worker, lease: Lease, call: &mut Call) -> Option<Found> {
        let uid = lease.pool.instance.uid;
        match instance::send(&lease, call, &worker.shared.retries).await {
            Sent::Answered(response, carrier) => {
                lease.answered(response.status());
                return Some(Found { response, carrier, lease: Some(lease), node: None });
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
        call.retries += 1;
        self.tried.instances.push(uid);
        None
    }

    async fn at_peer(
        &mut self,
        worker: &Worker,
        forward: crate::process::worker::Forward,
        call: &mut Call,
    ) -> Option<Found> {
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
                return Some(Found { response, carrier, lease: None, node });
            }
            Reply::NotHere => {}
            Reply::Sent(Sent::Unsent(why)) => self.unsent = why,
            Reply::Sent(Sent::Lost(why)) => self.lose(why, Fault::Cut, call),
        }
        worker.shared.retries.add(worker.index, 1);
        call.retries += 1;
        self.tried.asked.push((forward.link.peer.node, forward.ask));
        None
    }

    /// An application may have received it. It may go elsewhere once, if that does no harm.
    fn lose(&mut self, why: String, fault: Fault, call: &mut Call) {
        self.by_client = call.broken_by_client();
        self.over = !call.may_repeat();
        call.note_repeat();
        self.lost = Some((why, fault));
    }

    fn give_up(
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

    fn note(&self, call: &Call, record: &Record) {
        record.note(|line| {
            line.environment = self.account.as_ref().map(|account| account.environment);
            line.retries = call.retries;
        });
    }
}

/// How long a request waits for an instance. A preview that slept has to start first.
fn patience(worker: &Worker, name: &str, path: &str) -> Duration {
    let is_preview = |route: &Route| route.entry.as_ref().is_some_and(|entry| entry.preview);
    match worker.route(name, path, is_preview) {
        Some(true) => worker.limits.wait.max(AWAKE),
        Some(false) | None => worker.limits.wait,
    }
}

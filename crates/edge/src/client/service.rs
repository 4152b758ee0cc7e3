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

use crate::assets::miss::{self, Miss, Recovery};
use crate::assets::response;
use crate::client::admission;
use crate::client::answer::{Why, fault_of};
use crate::client::body::Answer;
use crate::client::compression;
use crate::client::compression::Outgoing;
use crate::client::connections::{Active, Client};
use crate::client::deliver::{Delivery, deliver};
use crate::client::headers::{clean_request, is_grpc};
use crate::client::health;
use crate::client::hedge::Hedge;
use crate::client::maintenance;
use crate::client::request_id::Ticket;
use crate::client::requested_host::Asked;
use crate::client::search::{Found, Search};
use crate::client::tls;
use crate::client::unread_body::{discard, discard_request};
use crate::http1::body::Incoming;
use crate::process::counters::Fault;
use crate::process::worker::{Chosen, Worker};
use crate::routing::access::Visitor;
use crate::routing::affinity::Place;
use crate::routing::pick::Tried;
use crate::routing::table::Route;
use crate::upstream::call::Call;
use crate::upstream::forwarded_headers::tell;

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
                let previewed = admission::Previewed::of(&worker, &client, &visitor, asked.name(), &request);
                let mut response =
                    respond(&worker, &client, &asked, (&ticket, &visitor), active, request).await;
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
    (ticket, visitor): (&Ticket, &Visitor<'_>),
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
    let place = Place::of(worker, asked.name(), &parts.uri, &call.headers);
    call.client = place.map(|place| place.client);
    call.is_logged = place.is_some();
    if let Some(record) = &ticket.record {
        record.sent_on(&mut call);
    }
    // What a call of gRPC sends may be a conversation, in which the client has its pauses.
    if let Some(upload) = call.upload.as_ref().filter(|_| !is_grpc(&call.headers)) {
        upload.expect_within(worker.limits.body);
    }

    let mut search = Search::default();
    let hedge = Hedge { worker, visitor, route: (asked.name(), parts.uri.path()) };
    let upload = call.upload.clone();
    let own_response = loop {
        let found = match worker.choose(asked.name(), parts.uri.path(), (&call, visitor), &mut search.tried) {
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
                hedge.at_instance(&mut search, lease, &call).await
            }
            Chosen::Remote(account, forward) => {
                search.account = Some(account);
                Box::pin(hedge.at_peer(&mut search, forward, &call)).await
            }
        };
        let Some(mut found) = found else {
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
        let instance = place.and_then(|_| found.instance(worker));
        match &account {
            Some(account) if miss::is_miss(&call, &found.response) => {
                let miss = Miss { worker, account, visitor, route: (asked.name(), parts.uri.path()) };
                found = match Box::pin(miss.recover(&mut call, found)).await {
                    Recovery::Upstream(found) => *found,
                    Recovery::Archived(headers, body) => {
                        ticket.record.iter().for_each(|record| search.note(&call, record));
                        return response::of(&call, headers, body, active);
                    }
                };
            }
            Some(account) => miss::note_served(worker, account, asked.name(), &call, &found),
            None => {}
        }
        if let Some(record) = &ticket.record {
            search.note(&call, record);
            found.note(worker, record);
        }
        let Found { response, carrier, lease, .. } = found;
        let record = ticket.record.clone();
        let delivery = Delivery { response, carrier, lease, account, record, active };
        let cookies = place.map(|place| (place, call.is_read()));
        break match deliver(worker, call, delivery) {
            Ok(mut response) => {
                if let Some((place, is_read)) = cookies {
                    place.set_cookies(instance, is_read, response.headers_mut());
                }
                return response;
            }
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

/// How long a request waits for an instance. A preview that slept has to start first.
fn patience(worker: &Worker, name: &str, path: &str) -> Duration {
    let is_preview = |route: &Route| route.entry.as_ref().is_some_and(|entry| entry.preview);
    match worker.route(name, path, is_preview) {
        Some(true) => worker.limits.wait.max(AWAKE),
        Some(false) | None => worker.limits.wait,
    }
}

//! The HTTP service for clients: routes each request, retries it, and replies locally if no instance can
//! respond.
//!
//! There is no await point between picking an instance and counting the request. If no instance is ready, the
//! request waits briefly and is routed again. A request may be retried freely as long as it has certainly not
//! reached an application. Otherwise it is retried once, and only if it is safe to replay.

use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;

use http::header::{CONNECTION, HeaderValue};
use http::uri::PathAndQuery;
use http::{Request, Response, StatusCode, Uri, Version};
use http_body::Body;

use super::attempts::hedge::Hedge;
use super::attempts::pending::{PendingRequest, PendingUpload};
use super::attempts::{Attempts, UpstreamResponse};
use super::connections::half_close::WatchedBody;
use super::connections::{ActiveRequest, Client, tls};
use super::headers::{is_grpc, sanitize_request};
use super::monitoring::request_tally::Target;
use super::requests::admission;
use super::requests::request_id::RequestContext;
use super::requests::requested_host::RequestedHost;
use super::requests::unread_body::{discard, discard_request};
use super::requests::upload_buffer::{self, BufferError};
use super::responses::body::ResponseBody;
use super::responses::body_watch::Remainder;
use super::responses::compression::OutgoingBody;
use super::responses::deliver::{Delivery, deliver_response};
use super::responses::local_reply::LocalReply;
use super::responses::response_rules::ResponseRules;
use super::responses::{compression, download_buffer, health, maintenance, webhooks};
use crate::assets::miss::{self, AssetMiss, Recovery};
use crate::assets::recent::Pace;
use crate::assets::response;
use crate::http1::body::Incoming;
use crate::outcome::Fault;
use crate::routing::access::{self, Requester};
use crate::routing::affinity::Session;
use crate::routing::lookup::RouteLookup;
use crate::routing::pick::Exclusions;
use crate::routing::table::Route;
use crate::upstream::call::Call;
use crate::upstream::forwarded_headers::{insert_forwarding_headers, real_ip};
use crate::upstream::upload::Upload;
use crate::worker::{RouteDecision, Worker};

/// Handles one client request.
pub(crate) async fn serve(
    worker: Rc<Worker>,
    client: Rc<Client>,
    active_request: ActiveRequest,
    request: Request<Incoming>,
) -> Result<Response<OutgoingBody>, Infallible> {
    let mut request = request.map(|body| WatchedBody::wrap(body, &active_request));
    add_root_path(request.uri_mut());
    let (version, is_retiring) = (request.version(), active_request.is_connection_retiring());
    let context = RequestContext::new(&worker, &client, &request);
    let host = RequestedHost::from_request(&request)
        .map(|host| host.with_internal_host(client.internal_host.as_ref()));
    let uri = request.uri().clone();
    let lookup = RouteLookup::new(host.as_ref().map_or("", RequestedHost::name), uri.path());
    let negotiation = host.as_ref().ok().and_then(|_| compression::negotiate(&worker, &lookup, &request));
    let requester = Requester::from_client(&client, &request);
    let mut response = match (health::health_check_reply(&worker, &request, &host), &host) {
        (Some(reply), _) => discard_request(request, context.reply(&reply, "", active_request)),
        (None, Ok(host)) if webhooks::is_webhook(&request) => {
            Box::pin(webhooks::forward(&worker, &client, host, &context, active_request, request)).await
        }
        (None, Ok(host)) => match admit(&worker, &client, &requester, (host, &lookup), &request) {
            Err((reply, delay)) => {
                if let Some(delay) = delay {
                    Box::pin(tokio::time::sleep(delay)).await;
                }
                discard_request(request, context.reply(&reply, host.display_name(), active_request))
            }
            Ok(response_rules) => {
                let mut response = respond(
                    &worker,
                    &client,
                    (host, &lookup),
                    (&context, &requester),
                    active_request,
                    request,
                )
                .await;
                if let Some(response_rules) = response_rules {
                    response_rules.apply(host, &mut response);
                }
                response
            }
        },
        (None, Err(refusal)) => {
            discard_request(request, context.reply(&LocalReply::Refused(*refusal), "", active_request))
        }
    };
    if (is_retiring || worker.stopped_accepting_at.get().is_some())
        && version < Version::HTTP_2
        && response.status().as_u16() != 101
    {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    Ok(compression::compress(negotiation, context.attach_to_response(response)))
}

/// Decides whether to forward a request. If so, returns the rules for modifying its response. If not, returns
/// the edge's own reply and how long to delay that reply.
fn admit(
    worker: &Worker,
    client: &Client,
    requester: &Requester<'_>,
    (host, lookup): (&RequestedHost, &RouteLookup<'_>),
    request: &Request<Incoming>,
) -> Result<Option<ResponseRules>, (LocalReply, Option<Duration>)> {
    if let Some(reply) = tls::challenge_or_redirect(worker, client, lookup, request) {
        return Err((reply, None));
    }
    let admit_to = |route: &Route| {
        let delay = worker.shared.guess_limiter.check(route, client, requester, request.headers());
        match admission::redirect_or_deny(route, client, requester, host, request) {
            Some(LocalReply::Unauthorized) if requester.ignores_login.get() => {
                Err((LocalReply::TooManyGuesses, delay))
            }
            Some(reply) => Err((reply, delay)),
            None => Ok(ResponseRules::for_request(route, client, requester, request.headers())),
        }
    };
    worker.with_route(lookup, admit_to).unwrap_or(Ok(None))
}

/// Inserts the path `/` into a target that has a query but no path, such as `http://a.example?b`.
fn add_root_path(uri: &mut Uri) {
    let pathless_target = uri.path_and_query().filter(|path| path.as_str().starts_with('?'));
    let Some(path) =
        pathless_target.and_then(|path| PathAndQuery::try_from(format!("/{}", path.as_str())).ok())
    else {
        return;
    };
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(path);
    if let Ok(new_uri) = Uri::from_parts(parts) {
        *uri = new_uri;
    }
}

async fn respond(
    worker: &Rc<Worker>,
    client: &Client,
    (host, lookup): (&RequestedHost, &RouteLookup<'_>),
    (context, requester): (&RequestContext, &Requester<'_>),
    active_request: ActiveRequest,
    mut request: Request<Incoming>,
) -> Response<ResponseBody> {
    let upgrade = request.extensions_mut().remove::<hyper::upgrade::OnUpgrade>();
    let (parts, mut incoming) = request.into_parts();
    let mut headers = parts.headers;
    let mut options = sanitize_request(&mut headers, client);
    let origin = insert_forwarding_headers(&mut headers, client, &host.header, &context.id);
    let begin_buffering = |route: &Route| {
        let is_enabled = route.maintenance.is_none()
            && route.options.as_ref().is_some_and(|options| upload_buffer::is_wanted(&incoming, options))
            && access::authorize(route, requester, &headers).is_ok();
        is_enabled.then(|| PendingUpload::new(worker.counters_for(route)))
    };
    if !incoming.is_end_stream()
        && !is_grpc(&headers)
        && let Some(pending) = worker.with_route(lookup, begin_buffering).flatten()
    {
        let sender = real_ip(&headers).unwrap_or(client.ip);
        let (space, timeout) = (&worker.shared.spool_space, worker.limits.body_timeout);
        let read = upload_buffer::read((&mut headers, incoming), space, sender, timeout);
        incoming = match Box::pin(read).await {
            Ok(body) => body,
            Err(BufferError::Refused(refusal)) => {
                return context.reply(&LocalReply::Refused(refusal), host.display_name(), active_request);
            }
            Err(BufferError::NoSpace(rest)) => {
                let response =
                    context.reply(&LocalReply::LengthRequired, host.display_name(), active_request);
                return discard(parts.version, Upload::new(rest, false), response);
            }
        };
        pending.complete();
        options.expects_continue &= !matches!(incoming, Incoming::Buffered(_));
    }
    let lacks_length = matches!(incoming, Incoming::Buffered(_)) && incoming.size_hint().exact().is_none();
    let apply_route = |route: &Route| {
        let withheld_from = route.access.withhold_password(requester, &mut headers);
        let new_uri = admission::rewrite_uri(route, requester, &parts.uri, &mut headers);
        (withheld_from, new_uri, Session::from_request(route, &parts.uri, &headers))
    };
    let (withheld_from, new_uri, session) = worker.with_route(lookup, apply_route).unwrap_or_default();
    let uri = new_uri.as_ref().unwrap_or(&parts.uri);
    let mut call = Call::new(parts.method, uri, headers, incoming, &options, upgrade);
    call.origin = origin;
    call.password_withheld_from = withheld_from;
    call.client = session.map(|session| session.client);
    call.is_logged = session.is_some();
    if let Some(record) = &context.record {
        record.on_forward(&mut call);
    }
    // A gRPC call may be a stream in which the client pauses, so it has no body timeout.
    if let Some(upload) = call.upload.as_ref().filter(|_| !is_grpc(&call.headers)) {
        upload.set_read_timeout(worker.limits.body_timeout);
    }

    let mut attempts = Attempts::default();
    let hedge = Hedge { worker, requester, lookup };
    let upload = call.upload.clone();
    let mut pending = PendingRequest::new(&call, &parts.uri, &context.id, upload.as_deref());
    let local_response = loop {
        let upstream = match worker.choose(lookup, (&call, requester), &mut attempts.tried_targets) {
            RouteDecision::Denied(denial) => {
                break context.reply(&denial.into(), host.display_name(), active_request);
            }
            RouteDecision::NotReady => {
                break attempts.failure_response(
                    LocalReply::NotReady,
                    host,
                    (&call, &mut pending),
                    context,
                    active_request,
                );
            }
            RouteDecision::NoRoute => {
                break attempts.failure_response(
                    LocalReply::NoRoute,
                    host,
                    (&call, &mut pending),
                    context,
                    active_request,
                );
            }
            RouteDecision::Maintenance(settings) => {
                break maintenance::response(&settings, &call.headers, active_request);
            }
            RouteDecision::Unavailable(counters) => {
                pending.accept(&counters);
                let should_retry = attempts.failure.is_none()
                    && Box::pin(attempts.waiter.wait(worker, &counters, lookup)).await;
                attempts.counters = Some(counters);
                if should_retry {
                    // No application has received the request, and targets that refused it may have
                    // recovered.
                    attempts.tried_targets = Exclusions::default();
                    continue;
                }
                break attempts.failure_response(
                    LocalReply::NoInstance(String::new()),
                    host,
                    (&call, &mut pending),
                    context,
                    active_request,
                );
            }
            RouteDecision::Local(counters, lease) if lease.is_unsupported_upgrade(&call) => {
                pending.accept(&counters);
                pending.fail(Fault::Application, &LocalReply::UpgradeUnsupported, host.display_name());
                break context.reply(&LocalReply::UpgradeUnsupported, host.display_name(), active_request);
            }
            RouteDecision::Local(counters, lease) => {
                pending.accept(&counters);
                let instance = &lease.pool.instance;
                pending.target = Target { release: Some(instance.release), instance: Some(instance.id) };
                attempts.counters = Some(counters);
                hedge.try_instance(&mut attempts, lease, &call).await
            }
            RouteDecision::Remote(counters, forward) => {
                pending.accept(&counters);
                pending.target = Target { release: forward.selector.release(), instance: None };
                attempts.counters = Some(counters);
                Box::pin(hedge.try_peer(&mut attempts, forward, &call)).await
            }
        };
        let Some(mut upstream) = upstream else {
            if attempts.is_final {
                break attempts.failure_response(
                    LocalReply::NoInstance(String::new()),
                    host,
                    (&call, &mut pending),
                    context,
                    active_request,
                );
            }
            continue;
        };
        let counters = pending.respond(&upstream);
        // An application that succeeds without reading such a body has taken it for an empty one.
        if lacks_length
            && upstream.response.status() < StatusCode::BAD_REQUEST
            && upload.as_ref().is_some_and(|upload| !upload.is_complete())
        {
            break context.reply(&LocalReply::LengthRequired, host.display_name(), active_request);
        }
        let instance = session.and_then(|_| upstream.instance(worker));
        match &attempts.counters {
            Some(counters) if miss::is_file_missing(&call, &upstream.response) => {
                let miss = AssetMiss { worker, counters, requester, lookup };
                upstream = match Box::pin(miss.recover(&mut call, upstream)).await {
                    Recovery::Upstream(upstream) => *upstream,
                    Recovery::Archived(headers, body) => {
                        context.record.iter().for_each(|record| attempts.log_to(&call, record));
                        return response::build(&call, headers, body, active_request);
                    }
                };
            }
            Some(counters) => {
                // After a retry, keep the URL's recorded pace instead of marking it as slow, because the
                // measured time includes the failed attempt.
                let pace = match pending.pace() {
                    Pace::Slow if call.retries() > 0 => {
                        counters.recent_urls().pace(lookup.host, call.path()).unwrap_or(Pace::Slow)
                    }
                    pace => pace,
                };
                miss::record_served(worker, counters, lookup.host, &call, (&upstream, pace));
            }
            None => {}
        }
        if let Some(record) = &context.record {
            attempts.log_to(&call, record);
            upstream.log_to(worker, record);
        }
        let UpstreamResponse { mut response, remainder, connection, lease, .. } = upstream;
        if remainder != Remainder::Nothing {
            download_buffer::wrap(&mut response, worker, call.client_address().unwrap_or(client.ip));
        }
        let record = context.record.clone();
        let delivery = Delivery { response, remainder, connection, lease, counters, record, active_request };
        let cookie_params = session.map(|session| (session, call.is_plain_read()));
        break match deliver_response(worker, call, delivery) {
            Ok(mut response) => {
                if let Some((session, is_read)) = cookie_params {
                    session.set_cookies(instance, is_read, response.headers_mut());
                }
                return response;
            }
            Err(active_request) => {
                context.reply(&LocalReply::BadUpgrade, host.display_name(), active_request)
            }
        };
    };
    drop(pending);
    discard(parts.version, upload, local_response)
}

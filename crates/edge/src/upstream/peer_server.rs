//! Serves requests forwarded by peer edges, picking a local instance for each.
//!
//! Internal edge-to-edge headers are trusted only here, because mutual TLS has proved that the peer is a node
//! of this cluster. A forwarded request is never forwarded again.

use std::convert::Infallible;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONNECTION, HOST, HeaderMap, HeaderValue};
use http::{Request, Response, Version};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use temps_core::model::{EnvironmentId, NodeId, ReleaseId};
use temps_identity::tls::HTTP2;
use temps_identity::{CertSubject, cert_subject};
use temps_logs::requests::SLOW_REQUEST;
use tokio::net::TcpStream;
use tracing::{debug, warn};

use super::read_ahead::ReadAhead;
use crate::client::connections::socket::Socket;
use crate::client::connections::{ActiveRequest, Connection, Origin, drive, http1_builder};
use crate::client::headers::{
    ANSWERED_BY, CLIENT_HOST, ENVIRONMENT_HEADER, RELEASE_HEADER, RELEASE_LIST_PREFIX, sanitize_peer_request,
};
use crate::client::requests::request_id::REQUEST_ID;
use crate::client::requests::unread_body::discard;
use crate::client::responses::body::ResponseBody;
use crate::client::responses::deliver::{Delivery, deliver_response};
use crate::client::responses::local_reply::{
    LocalReply, final_failure_response, retry_elsewhere_response, retryable_failure_response, to_response,
};
use crate::names::relay;
use crate::outcome::{Ending, Fault, Outcome};
use crate::routing::access::{ForwardedAccess, PASSED_RULES, Requester};
use crate::routing::affinity;
use crate::routing::pick::{Exclusions, Selector};
use crate::upstream::call::Call;
use crate::upstream::instance::{self, SendResult};
use crate::upstream::lease::Lease;
use crate::upstream::peer_client::TLS_BUFFER_BYTES;
use crate::upstream::ping::LOST_AT;
use crate::upstream::write_batch::WriteBatch;
use crate::worker::Worker;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long to wait for an unknown peer to appear in the routing table. The peer may have only just joined.
const UNKNOWN_PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// hyper accepts 100 header lines from a client, and the first edge adds its own.
const MAX_REQUEST_HEADERS: usize = 128;

/// An accepted connection from a peer edge.
pub(crate) type PeerSocket = Socket<tokio_rustls::server::TlsStream<ReadAhead<TcpStream>>>;

/// Serves one connection from a peer edge.
pub(crate) async fn serve(worker: Rc<Worker>, stream: TcpStream) {
    let connection = Arc::new(Connection::new(Origin::Edge, worker.ticks.clone()));
    let _registration = worker.register(&connection);
    let handshake = worker.shared.tls.acceptor.accept(ReadAhead::new(stream, Bytes::new()));
    let mut stream = match tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => return debug!(%error, "a connection from another edge failed"),
        Err(_) => return debug!("the TLS handshake with another edge timed out"),
    };
    let session = stream.get_mut().1;
    session.set_buffer_limit(Some(TLS_BUFFER_BYTES));
    let Some(subject) = session.peer_certificates().and_then(<[_]>::first).and_then(cert_subject) else {
        return warn!("refused a cluster certificate that does not identify a node");
    };
    let node = subject.node;
    if !is_cluster_member(&worker, &subject).await {
        return warn!(%node, "refused a connection: the node is not in the cluster, or its key does not match");
    }
    let is_http2 = session.alpn_protocol() == Some(HTTP2);
    connection.is_http2.store(is_http2, Ordering::Relaxed);
    let service_connection = Arc::clone(&connection);
    let service_worker = Rc::clone(&worker);
    // Box the future, because hyper moves it several times.
    let service = service_fn(move |request| {
        Box::pin(handle_request(
            Rc::clone(&service_worker),
            node,
            ActiveRequest::begin(&service_connection),
            request,
        ))
    });
    let io = PeerSocket::for_edge(stream, Arc::clone(&connection));
    let result = if is_http2 {
        let io = TokioIo::new(WriteBatch::new(io));
        let serve_future = pin!(worker.peer_http2_builder().serve_connection(io, service));
        drive(serve_future, &connection, |conn| conn.graceful_shutdown()).await
    } else {
        // Edges use HTTP/1 only for tunnels, whose other direction stays in use after a shutdown.
        connection.flush_state.skip_linger();
        let serve_future = pin!(
            http1_builder()
                .max_headers(MAX_REQUEST_HEADERS)
                .serve_connection(TokioIo::new(io), service)
                .with_upgrades()
        );
        drive(serve_future, &connection, |conn| conn.graceful_shutdown()).await
    };
    if let Some(Err(error)) = result {
        debug!(%node, %error, "a connection from another edge closed with an error");
    }
}

/// Returns whether the certificate's key matches the one registered for its node. If the node is not in the
/// routing table, waits briefly for a newer table.
async fn is_cluster_member(worker: &Worker, subject: &CertSubject) -> bool {
    let deadline = tokio::time::Instant::now() + UNKNOWN_PEER_TIMEOUT;
    loop {
        let table_change = worker.table_changed.notified();
        if let Some(is_member) = worker.is_peer(subject) {
            return is_member;
        }
        if tokio::time::timeout_at(deadline, table_change).await.is_err() {
            return false;
        }
    }
}

/// Handles one forwarded request.
async fn handle_request(
    worker: Rc<Worker>,
    peer: NodeId,
    active_request: ActiveRequest,
    mut request: Request<Incoming>,
) -> Result<Response<ResponseBody>, Infallible> {
    if let Some(process) = relay::requested_process(request.headers()) {
        return Ok(relay::serve_peer(&worker, peer, active_request, process, request).await);
    }
    let Some((environment, selector, releases)) = parse_target(request.headers()) else {
        let mut response = retry_elsewhere_response(active_request);
        let lost_at = worker.with_table(|table| table.lost_peers.contains(&peer).then_some(table.index));
        response.headers_mut().extend(lost_at.flatten().map(|index| (LOST_AT, index.into())));
        return Ok(response);
    };
    let upgrade = request.extensions_mut().remove::<hyper::upgrade::OnUpgrade>();
    let version = request.version();
    let (parts, incoming) = request.into_parts();
    let mut headers = parts.headers;
    let host = headers.remove(CLIENT_HOST).unwrap_or_else(|| HeaderValue::from_static(""));
    let host_name = String::from_utf8_lossy(host.as_bytes()).into_owned();
    let client = affinity::AffinityClient::from_headers(&headers);
    let forwarded_access = ForwardedAccess {
        passed_rules: headers.remove(PASSED_RULES),
        releases,
        requester: Requester::forwarded(),
    };
    let is_logged = headers.contains_key(ANSWERED_BY);
    let options = sanitize_peer_request(&mut headers);
    headers.insert(HOST, host);
    let withheld_from =
        worker.with_table(|table| forwarded_access.withhold_password(table, environment, &mut headers));
    let mut call = Call::new(parts.method, &parts.uri, headers, incoming.into(), &options, upgrade);
    call.password_withheld_from = withheld_from.unwrap_or_default();

    let id = call.headers.get(REQUEST_ID).cloned();
    let mut exclusions = Exclusions::default();
    let mut previous_failure = None;
    let mut response = loop {
        let picked_lease = worker.choose_for_peer(
            environment,
            (selector, client),
            (&call.headers, &forwarded_access),
            &mut exclusions,
        );
        let Some(lease) = picked_lease else {
            break match previous_failure {
                // The request has failed exactly once, because a second failure would have ended the retry
                // loop.
                Some((reason, fault)) => {
                    retryable_failure_response(reason, fault, &host_name, id.as_ref(), active_request)
                }
                None => retry_elsewhere_response(active_request),
            };
        };
        if lease.is_unsupported_upgrade(&call) {
            break to_response(&LocalReply::UpgradeUnsupported, &host_name, id.as_ref(), active_request);
        }
        exclusions.instances.push(lease.pool.instance.uid);
        match instance::send(&lease, &call, &worker.shared.retries).await {
            SendResult::Response(response, connection) => {
                let (outcome, remainder) = lease.record_response(&call, &response);
                // The other edge measures a slightly longer wait.
                let may_be_logged = outcome != Outcome::Answered || lease.waited(&call) >= SLOW_REQUEST / 2;
                let report = (is_logged || may_be_logged).then(|| answered_by_value(&lease, &call));
                let delivery = Delivery {
                    response,
                    remainder,
                    connection,
                    lease: Some(lease),
                    counters: None,
                    record: None,
                    active_request,
                };
                let client_response =
                    deliver_response(&worker, call, delivery).unwrap_or_else(|active_request| {
                        final_failure_response(
                            &LocalReply::BadUpgrade,
                            Fault::Reset,
                            &host_name,
                            id.as_ref(),
                            active_request,
                        )
                    });
                break with_report(client_response, report);
            }
            SendResult::OverLimit(fault) => {
                let reply = LocalReply::for_failure(fault, String::new());
                let response = final_failure_response(&reply, fault, &host_name, id.as_ref(), active_request);
                let response = with_report(response, Some(answered_by_value(&lease, &call)));
                break discard(version, call.upload, response);
            }
            SendResult::Unsent(_) => _ = lease.record(&call, Ending::ConnectionRefused),
            SendResult::NoResponse(reason) => {
                let fault = lease.record_no_response(&call);
                if !call.can_replay() || Box::pin(lease.may_crash_last_instance(fault)).await {
                    let reply = LocalReply::NoResponse(reason);
                    let response =
                        final_failure_response(&reply, fault, &host_name, id.as_ref(), active_request);
                    break with_report(response, Some(answered_by_value(&lease, &call)));
                }
                call.mark_replayed();
                exclusions.releases.extend(lease.stopping_release());
                previous_failure = Some((reason, fault));
            }
        }
        worker.shared.retries.add(worker.index, 1);
        call.record_retry();
    };
    if worker.stopped_accepting_at.get().is_some()
        && version < Version::HTTP_2
        && response.status().as_u16() != 101
    {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    Ok(response)
}

fn with_report<B>(mut response: Response<B>, report: Option<String>) -> Response<B> {
    if let Some(Ok(report)) = report.map(HeaderValue::try_from) {
        response.headers_mut().insert(ANSWERED_BY, report);
    }
    response
}

/// Formats the release, instance and retry count for the forwarding edge's logs.
fn answered_by_value(lease: &Lease, call: &Call) -> String {
    let instance = &lease.pool.instance;
    format!("{} {} {}", instance.release.0, instance.id.0, call.retries())
}

/// Parses a forwarded request's environment, its selector, and the releases that [`Selector::Any`] is
/// restricted to.
fn parse_target(headers: &HeaderMap) -> Option<(EnvironmentId, Selector, Option<Vec<ReleaseId>>)> {
    let environment = EnvironmentId(headers.get(ENVIRONMENT_HEADER)?.to_str().ok()?.parse().ok()?);
    let parse_release = |number: &str| number.parse().ok().map(ReleaseId);
    let text = headers.get(RELEASE_HEADER)?.to_str().ok()?;
    Some(match text.strip_prefix(RELEASE_LIST_PREFIX) {
        Some(list) => {
            (environment, Selector::Any, Some(list.split(',').map(parse_release).collect::<Option<_>>()?))
        }
        None if text == "any" => (environment, Selector::Any, None),
        None => (environment, Selector::Release(parse_release(text)?), None),
    })
}

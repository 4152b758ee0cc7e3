//! Turns an upstream response into the response for the client.

use std::rc::Rc;

use http::header::{CONNECTION, CONTENT_LENGTH, HeaderMap, HeaderValue, UPGRADE};
use http::{Response, StatusCode, Version};

use super::body::ResponseBody;
use super::body_watch::{BodyWatch, Remainder};
use super::response_guard::ResponseGuard;
use crate::client::attempts::pending::PendingBody;
use crate::client::connections::ActiveRequest;
use crate::client::headers::{contains_token, sanitize_response};
use crate::client::monitoring::log_entry::LogRecord;
use crate::http1::body::Incoming;
use crate::outcome::Fault;
use crate::upstream::call::Call;
use crate::upstream::event_stream::EventStream;
use crate::upstream::lease::Lease;
use crate::upstream::pool::UpstreamConnection;
use crate::upstream::tunnel;
use crate::worker::Worker;

/// An upstream response and the resources tied to it.
#[derive(Debug)]
pub(crate) struct Delivery {
    pub(crate) response: Response<Incoming>,
    pub(crate) remainder: Remainder,
    pub(crate) connection: Option<UpstreamConnection>,
    pub(crate) lease: Option<Lease>,
    pub(crate) counters: Option<PendingBody>,
    /// The access log record. After a protocol upgrade, it lives as long as the tunnel.
    pub(crate) record: Option<Rc<LogRecord>>,
    pub(crate) active_request: ActiveRequest,
}

/// Builds the client's response. Returns `Err` if the application switched to a protocol that the client did
/// not request.
pub(crate) fn deliver_response(
    worker: &Rc<Worker>,
    call: Call,
    delivery: Delivery,
) -> Result<Response<ResponseBody>, ActiveRequest> {
    let Delivery { mut response, remainder, connection, lease, counters, record, active_request } = delivery;
    *response.version_mut() = Version::HTTP_11;
    if let Some(upload) = &call.upload {
        upload.clear_read_timeout();
    }
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let protocol =
            response.headers().get(UPGRADE).filter(|protocol| offers_upgrade(&call.headers, protocol));
        let (Some(client_upgrade), Some(protocol)) = (call.upgrade, protocol.cloned()) else {
            counters.into_iter().for_each(|mut counters| counters.fail(Fault::Reset));
            return Err(active_request);
        };
        let is_websocket = protocol.as_bytes().trim_ascii().eq_ignore_ascii_case(b"websocket");
        sanitize_response(response.headers_mut());
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("upgrade"));
        response.headers_mut().insert(UPGRADE, protocol);
        let upstream_upgrade = hyper::upgrade::on(&mut response);
        // The other direction of a tunnel stays in use after a shutdown.
        active_request.connection.flush_state.skip_linger();
        tunnel::open(
            worker,
            client_upgrade,
            upstream_upgrade,
            tunnel::TunnelResources { connection, lease, record, is_websocket },
        );
        return Ok(response.map(|_| ResponseBody::text(bytes::Bytes::new(), Some(active_request))));
    }
    sanitize_response(response.headers_mut());
    // A 204 has no body whatever its `Content-Length` says, and HTTP/2 clients treat a mismatch as an error.
    if response.status() == StatusCode::NO_CONTENT {
        response.headers_mut().remove(CONTENT_LENGTH);
    }
    // The client never received `100 Continue`. Close the connection so that the request body is not parsed
    // as the next request.
    if call.upload.as_ref().is_some_and(|upload| upload.is_gated()) {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    let events = lease.as_ref().and_then(|lease| EventStream::of(&call, &response, lease));
    let watch = (remainder != Remainder::Nothing)
        .then(|| BodyWatch::new(call.target().clone(), lease.as_ref().and_then(|_| call.client_address())));
    let guard = ResponseGuard {
        watch,
        connection,
        upload: call.upload,
        lease,
        counters,
        active_request: Some(active_request),
    };
    Ok(response.map(|incoming| ResponseBody::stream(incoming, guard, events)))
}

/// Whether the request's `Upgrade` header lists `protocol`.
fn offers_upgrade(request_headers: &HeaderMap, protocol: &HeaderValue) -> bool {
    let protocol = protocol.to_str().unwrap_or_default().trim();
    !protocol.is_empty()
        && request_headers.get(UPGRADE).is_some_and(|offered| contains_token(offered, protocol))
}

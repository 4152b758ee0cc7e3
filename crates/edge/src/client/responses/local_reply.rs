//! Responses that the edge generates itself instead of forwarding them from an application.

use bytes::Bytes;
use http::header::{
    CACHE_CONTROL, CONNECTION, CONTENT_TYPE, HeaderMap, HeaderValue, LOCATION, RETRY_AFTER, WWW_AUTHENTICATE,
};
use http::{Response, StatusCode};

use super::body::ResponseBody;
use crate::client::connections::ActiveRequest;
use crate::client::headers::{
    FAILED_HEADER, FAILED_ONCE, FAILURE_CAUSE, INSTANCE_STOPPED, NO_LOCAL_INSTANCE,
};
use crate::client::requests::requested_host::Refusal;
use crate::outcome::Fault;

/// The names that an edge uses to report a fault to a peer edge. A fault that is not listed here, or an
/// unknown name, is treated as `Fault::Reset`.
const FAULT_NAMES: [(Fault, &str); 3] = [
    (Fault::Interrupted, INSTANCE_STOPPED),
    (Fault::Overloaded, "overloaded"),
    (Fault::Unanswered, "unanswered"),
];

#[derive(Debug)]
pub(crate) enum LocalReply {
    /// The request is malformed or unsupported.
    Refused(Refusal),
    /// The request body has no length, does not fit into the buffer, and was not read by the application.
    LengthRequired,
    /// No routing table has been received yet.
    NotReady,
    /// The server of this node did not respond to a webhook.
    NoServer,
    /// No route matches the host and path.
    NoRoute,
    /// No instance is available; the request was not sent to an application.
    NoInstance(String),
    /// An application may have received the request but did not respond.
    NoResponse(String),
    /// The instance stayed at its concurrency limit; the request was not sent to it.
    Overloaded,
    /// The response timeout expired.
    TimedOut,
    /// The application switched to a protocol that the client did not request.
    BadUpgrade,
    /// Redirect to this URL.
    Redirect(HeaderValue),
    /// The client's address is not in an allowed network.
    Forbidden,
    /// A valid user name and password are required.
    Unauthorized,
    /// The client's address has sent too many wrong passwords.
    TooManyGuesses,
    /// The connection's certificate does not cover the requested host.
    Misdirected,
    /// The response to an ACME challenge or a cluster identity check.
    Challenge(String),
    /// The application uses HTTP/2, which does not support protocol upgrades.
    UpgradeUnsupported,
    /// Load balancer health check: this edge is serving.
    Serving,
    /// Load balancer health check: this edge is about to stop.
    Stopping,
    /// Load balancer health check: the node is draining, or cannot reach the nodes that run instances.
    OutOfService,
    /// Load balancer health check: the cluster considers this node lost, so its routes may be outdated.
    Outdated,
}

impl LocalReply {
    /// Returns the reply to a request that failed at an instance.
    pub(crate) fn for_failure(fault: Fault, reason: String) -> Self {
        match fault {
            Fault::Overloaded => Self::Overloaded,
            Fault::Unanswered => Self::TimedOut,
            _ => Self::NoResponse(reason),
        }
    }

    pub(crate) fn status(&self) -> StatusCode {
        match self {
            LocalReply::Refused(Refusal::Connect) => StatusCode::METHOD_NOT_ALLOWED,
            LocalReply::Refused(Refusal::UnsupportedCoding) | LocalReply::UpgradeUnsupported => {
                StatusCode::NOT_IMPLEMENTED
            }
            LocalReply::Refused(Refusal::BodyTimeout) => StatusCode::REQUEST_TIMEOUT,
            LocalReply::Refused(_) => StatusCode::BAD_REQUEST,
            LocalReply::LengthRequired => StatusCode::LENGTH_REQUIRED,
            LocalReply::NotReady
            | LocalReply::NoServer
            | LocalReply::NoInstance(_)
            | LocalReply::Stopping
            | LocalReply::Overloaded
            | LocalReply::Outdated
            | LocalReply::OutOfService => StatusCode::SERVICE_UNAVAILABLE,
            LocalReply::TimedOut => StatusCode::GATEWAY_TIMEOUT,
            LocalReply::NoRoute => StatusCode::NOT_FOUND,
            LocalReply::NoResponse(_) | LocalReply::BadUpgrade => StatusCode::BAD_GATEWAY,
            LocalReply::Redirect(_) => StatusCode::PERMANENT_REDIRECT,
            LocalReply::Forbidden => StatusCode::FORBIDDEN,
            LocalReply::Unauthorized => StatusCode::UNAUTHORIZED,
            LocalReply::TooManyGuesses => StatusCode::TOO_MANY_REQUESTS,
            LocalReply::Misdirected => StatusCode::MISDIRECTED_REQUEST,
            LocalReply::Challenge(_) | LocalReply::Serving => StatusCode::OK,
        }
    }

    pub(crate) fn message(&self, host: &str) -> String {
        match self {
            LocalReply::Refused(Refusal::NoHost) => "the request has no Host header".to_owned(),
            LocalReply::Refused(Refusal::MultipleHosts) => {
                "the request has more than one Host header".to_owned()
            }
            LocalReply::Refused(Refusal::BadHost) => "the request has an invalid host name".to_owned(),
            LocalReply::Refused(Refusal::Connect) => "the CONNECT method is not supported".to_owned(),
            LocalReply::Refused(Refusal::BadTarget) => "the request target is not a path".to_owned(),
            LocalReply::Refused(Refusal::UnsupportedCoding) => {
                "only the chunked transfer coding is supported".to_owned()
            }
            LocalReply::Refused(Refusal::BadBody) => "the request body cannot be read".to_owned(),
            LocalReply::Refused(Refusal::BodyTimeout) => "timed out waiting for the request body".to_owned(),
            LocalReply::LengthRequired => format!(
                "{host} has not read the request body, which has no length and does not fit into this node's \
                 buffer; send a Content-Length header"
            ),
            LocalReply::NotReady => "this node has just started and has no routing table yet".to_owned(),
            LocalReply::NoServer => {
                "the server of this node did not respond; the repository will be polled within a minute"
                    .to_owned()
            }
            LocalReply::Overloaded => format!("{host} is too busy; try again in a moment"),
            LocalReply::TimedOut => format!("the instance of {host} did not respond in time"),
            LocalReply::NoRoute => format!("no application is served at {host} for this path"),
            LocalReply::NoInstance(detail) if detail.is_empty() => format!("no instance of {host} is ready"),
            LocalReply::NoInstance(detail) => format!("no instance of {host} can be reached: {detail}"),
            LocalReply::NoResponse(detail) => {
                format!("the instance of {host} failed before responding: {detail}")
            }
            LocalReply::UpgradeUnsupported => {
                format!("{host} is served over HTTP/2, which does not support protocol upgrades")
            }
            LocalReply::BadUpgrade => {
                format!("the instance of {host} switched to a protocol that was not requested")
            }
            LocalReply::Redirect(location) => {
                format!("{host} is served at {}", String::from_utf8_lossy(location.as_bytes()))
            }
            LocalReply::Forbidden => format!("{host} does not allow requests from your network"),
            LocalReply::Unauthorized => format!("{host} requires a user name and password"),
            LocalReply::TooManyGuesses => {
                format!("too many wrong passwords for {host} came from your address; try again in a moment")
            }
            LocalReply::Misdirected => {
                format!("the TLS certificate of this connection does not cover {host}")
            }
            LocalReply::Challenge(authorization) => authorization.clone(),
            // Load balancers may match on this body.
            LocalReply::Serving => "this node serves".to_owned(),
            LocalReply::OutOfService => "this node is draining, or cannot reach other nodes".to_owned(),
            LocalReply::Outdated => {
                "this node's routes are outdated, because its server is silent".to_owned()
            }
            LocalReply::Stopping => "this node is about to stop".to_owned(),
        }
    }
}

/// Builds the response for a client. `id` is the request ID, which identifies the request in the access log.
pub(crate) fn to_response(
    reply: &LocalReply,
    host: &str,
    id: Option<&HeaderValue>,
    active_request: ActiveRequest,
) -> Response<ResponseBody> {
    let mut text = reply.message(host);
    if !matches!(reply, LocalReply::Challenge(_)) {
        text.push('\n');
        if let Some(id) = id.and_then(|id| id.to_str().ok()) {
            text.push_str(&format!("request {id}\n"));
        }
    }
    let mut response = Response::new(ResponseBody::text(Bytes::from(text), Some(active_request)));
    *response.status_mut() = reply.status();
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    match reply {
        LocalReply::NotReady
        | LocalReply::NoServer
        | LocalReply::NoInstance(_)
        | LocalReply::Overloaded
        | LocalReply::TooManyGuesses => {
            headers.insert(RETRY_AFTER, HeaderValue::from_static("1"));
        }
        // After a malformed request, the rest of the connection's data cannot be trusted.
        LocalReply::Refused(_) => {
            headers.insert(CONNECTION, HeaderValue::from_static("close"));
        }
        LocalReply::Redirect(location) => {
            headers.insert(LOCATION, location.clone());
        }
        LocalReply::Unauthorized => {
            headers.insert(
                WWW_AUTHENTICATE,
                HeaderValue::from_static("Basic realm=\"restricted\", charset=\"UTF-8\""),
            );
        }
        LocalReply::Serving | LocalReply::Stopping | LocalReply::OutOfService | LocalReply::Outdated => {
            headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        }
        LocalReply::NoRoute
        | LocalReply::NoResponse(_)
        | LocalReply::BadUpgrade
        | LocalReply::TimedOut
        | LocalReply::UpgradeUnsupported
        | LocalReply::Misdirected
        | LocalReply::Forbidden
        | LocalReply::LengthRequired
        | LocalReply::Challenge(_) => {}
    }
    response
}

/// Tells a peer edge that the request reached no application and should be retried elsewhere.
pub(crate) fn retry_elsewhere_response(active_request: ActiveRequest) -> Response<ResponseBody> {
    let mut response = Response::new(ResponseBody::text(Bytes::new(), Some(active_request)));
    *response.status_mut() = StatusCode::MISDIRECTED_REQUEST;
    response.headers_mut().insert(NO_LOCAL_INSTANCE, HeaderValue::from_static("1"));
    response
}

/// Tells a peer edge that the request failed without a response, and that at most one application may have
/// received it.
pub(crate) fn retryable_failure_response(
    reason: String,
    fault: Fault,
    host: &str,
    id: Option<&HeaderValue>,
    active_request: ActiveRequest,
) -> Response<ResponseBody> {
    let mut response = to_response(&LocalReply::NoResponse(reason), host, id, active_request);
    response.headers_mut().insert(FAILED_HEADER, HeaderValue::from_static(FAILED_ONCE));
    if fault == Fault::Interrupted {
        response.headers_mut().insert(FAILURE_CAUSE, HeaderValue::from_static(INSTANCE_STOPPED));
    }
    response
}

/// Returns the fault that a peer edge reported, or `None` if the response came from an application.
pub(crate) fn peer_fault(headers: &HeaderMap) -> Option<Fault> {
    let failed_header = headers.get(FAILED_HEADER)?;
    let cause = headers.get(FAILURE_CAUSE).unwrap_or(failed_header);
    Some(FAULT_NAMES.iter().find(|(_, name)| cause == name).map_or(Fault::Reset, |(fault, _)| *fault))
}

/// Tells a peer edge that an application may have received the request but will not respond.
pub(crate) fn final_failure_response(
    reply: &LocalReply,
    fault: Fault,
    host: &str,
    id: Option<&HeaderValue>,
    active_request: ActiveRequest,
) -> Response<ResponseBody> {
    let mut response = to_response(reply, host, id, active_request);
    let value = FAULT_NAMES.iter().find(|(named, _)| *named == fault).map_or("1", |(_, name)| *name);
    response.headers_mut().insert(FAILED_HEADER, HeaderValue::from_static(value));
    response
}

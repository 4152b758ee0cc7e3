//! A client request prepared for sending, and possibly resending, to an instance or a peer edge.
//!
//! Both HTTP paths send every request as a [`Call`], and follow one rule: **a request that may change
//! something is sent again only if its first copy provably cannot run.** That is the case if no byte was
//! written, if the receiver refused the HTTP/2 stream, or if a peer edge replied that it has no instance.
//!
//! A timeout, a closed connection or an exited instance proves nothing. The first copy may still wait in a
//! socket, a thread or a database, and run after the client's next write. An idempotent method such as DELETE
//! would then undo that write, so only methods that change nothing are replayed or hedged.

use std::borrow::Cow;
use std::cell::Cell;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use http::header::{AUTHORIZATION, CONTENT_LENGTH, HOST, HeaderMap, HeaderValue, TRANSFER_ENCODING};
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{Method, Request, Uri, Version};
use http_body::Body;
use hyper::upgrade::OnUpgrade;
use temps_core::model::{NodeId, ReleaseId};
use temps_core::routing::host;

use crate::client::headers::{
    ANSWERED_BY, CLIENT_HOST, ENVIRONMENT_HEADER, RELEASE_HEADER, RELEASE_LIST_PREFIX, RequestOptions,
};
use crate::client::requests::requested_host::Refusal;
use crate::http1::body::Incoming;
use crate::routing::access::PASSED_RULES;
use crate::routing::affinity;
use crate::routing::pick::Selector;
use crate::upstream::forwarded_headers::{DirectOrigin, real_ip};
use crate::upstream::upload::{ContinueGate, RequestBody, Upload};
use crate::worker::Forward;

/// A client request prepared for sending upstream.
#[derive(Debug)]
pub(crate) struct Call {
    method: Method,
    path: Uri,
    pub(crate) headers: HeaderMap,
    /// The client's address, scheme and host, if the request did not come through a trusted proxy. The
    /// `X-Forwarded-*` headers are then generated from this value, and are not in `headers`.
    pub(crate) origin: Option<DirectOrigin>,
    pub(crate) upload: Option<Rc<Upload>>,
    /// The client's connection, if it requested a protocol upgrade.
    pub(crate) upgrade: Option<OnUpgrade>,
    /// Whether the request changes nothing and has no body, so that two copies of it may run.
    pub(crate) is_replayable: bool,
    was_replayed: Cell<bool>,
    /// Number of failed attempts.
    retries: Cell<u32>,
    /// Whether the request is written to the access log. If so, a peer must report which instance served it.
    pub(crate) is_logged: bool,
    /// The client's identity, if the route uses session affinity.
    pub(crate) client: Option<affinity::AffinityClient>,
    /// Releases that must not get the `Authorization` header, while others do.
    pub(crate) password_withheld_from: Vec<ReleaseId>,
    /// Whether the current attempt goes to one of those releases.
    withholds_password: Cell<bool>,
}

impl Call {
    /// `headers` must already be sanitized.
    pub(crate) fn new(
        method: Method,
        uri: &Uri,
        mut headers: HeaderMap,
        incoming: Incoming,
        options: &RequestOptions,
        upgrade: Option<OnUpgrade>,
    ) -> Self {
        // Strip leading zeros from `Content-Length`, because parsers disagree about them.
        if let (Some(length), Some(exact_length)) =
            (headers.get(CONTENT_LENGTH), incoming.size_hint().exact())
            && length.as_bytes().starts_with(b"0")
        {
            headers.insert(CONTENT_LENGTH, HeaderValue::from(exact_length));
        }
        let upload = Upload::new(incoming, options.expects_continue);
        Self {
            is_replayable: method.is_safe() && upload.is_none(),
            was_replayed: Cell::new(false),
            retries: Cell::new(0),
            is_logged: false,
            client: None,
            password_withheld_from: Vec::new(),
            withholds_password: Cell::new(false),
            path: origin_form(uri),
            upgrade: upgrade.filter(|_| options.upgrade.is_some()),
            method,
            headers,
            origin: None,
            upload,
        }
    }

    /// Returns whether the request may be resent even though an application may have received it.
    pub(crate) fn can_replay(&self) -> bool {
        self.is_replayable && !self.was_replayed.get()
    }

    /// Returns a copy to send as a hedged request, if that is safe. The copy is never replayed.
    pub(crate) fn duplicate(&self) -> Option<Self> {
        (self.can_replay() && self.upgrade.is_none()).then(|| Self {
            method: self.method.clone(),
            path: self.path.clone(),
            headers: self.headers.clone(),
            origin: self.origin.clone(),
            upload: None,
            upgrade: None,
            is_replayable: true,
            was_replayed: Cell::new(true),
            retries: Cell::new(self.retries() + 1),
            is_logged: self.is_logged,
            client: self.client,
            password_withheld_from: self.password_withheld_from.clone(),
            withholds_password: Cell::new(false),
        })
    }

    /// Returns the error to respond with if the client aborted its upload or timed out. Such a failure is not
    /// the upstream's fault.
    pub(crate) fn client_error(&self) -> Option<Refusal> {
        let upload = self.upload.as_ref().filter(|upload| upload.has_failed())?;
        Some(if upload.has_timed_out() { Refusal::BodyTimeout } else { Refusal::BadBody })
    }

    /// Returns how long the request has been waiting for the application: the time since the edge last had to
    /// wait for the client's upload. Returns the request's `age` if there is no upload.
    pub(crate) fn time_since_sent(&self, age: Duration) -> Duration {
        self.upload.as_ref().map_or(age, |upload| upload.time_since_sent(age))
    }

    pub(crate) fn client_address(&self) -> Option<IpAddr> {
        real_ip(&self.headers)
    }

    pub(crate) fn mark_replayed(&self) {
        self.was_replayed.set(true);
    }

    pub(crate) fn record_retry(&self) {
        self.retries.set(self.retries() + 1);
    }

    pub(crate) fn retries(&self) -> u32 {
        self.retries.get()
    }

    pub(crate) fn method(&self) -> &Method {
        &self.method
    }

    /// Returns whether this is a GET or HEAD without a body or upgrade.
    pub(crate) fn is_plain_read(&self) -> bool {
        matches!(self.method, Method::GET | Method::HEAD) && self.upload.is_none() && self.upgrade.is_none()
    }

    pub(crate) fn target(&self) -> &Uri {
        &self.path
    }

    /// Returns the path without the query.
    pub(crate) fn path_only(&self) -> &str {
        self.path.path()
    }

    /// Returns the path and query.
    pub(crate) fn path(&self) -> &str {
        self.path.path_and_query().map_or("/", PathAndQuery::as_str)
    }

    /// Starts an attempt at a local instance of `release`.
    pub(crate) fn begin_attempt(&self, release: ReleaseId) {
        self.withholds_password.set(self.password_withheld_from.contains(&release));
    }

    /// Returns the headers for the instance of the current attempt.
    pub(crate) fn instance_headers(&self) -> Cow<'_, HeaderMap> {
        let mut headers = Cow::Borrowed(&self.headers);
        if self.withholds_password.get() {
            headers.to_mut().remove(AUTHORIZATION);
        }
        headers
    }

    /// Returns a new reader that starts at the beginning of the body.
    pub(crate) fn body(&self) -> RequestBody {
        self.upload.as_ref().map_or(RequestBody::Empty, Upload::new_reader)
    }

    /// Returns whether the request body is held back until the instance sends `100 Continue`. If so, starts a
    /// timer after which the body is sent anyway.
    pub(crate) fn begin_expect_continue(&self) -> bool {
        self.continue_gate().inspect(|gate| gate.open_after_timeout()).is_some()
    }

    /// Allows the request body to be sent, now that the instance has replied `100 Continue`.
    pub(crate) fn on_continue(&self) {
        if let Some(gate) = self.continue_gate() {
            gate.open();
        }
    }

    fn continue_gate(&self) -> Option<&Arc<ContinueGate>> {
        self.upload.as_ref()?.continue_gate.as_ref()
    }

    /// Builds an upgrade request for a local instance.
    pub(crate) fn to_instance_tunnel(&self) -> Request<RequestBody> {
        self.start_body();
        self.build_request(self.path.clone(), self.instance_headers().into_owned())
    }

    /// Builds a request for a local HTTP/2 instance. The start of the body is buffered for replay, because
    /// the instance may refuse the stream after part of it was sent.
    pub(crate) fn to_instance_http2(&self) -> Request<RequestBody> {
        self.start_body();
        let host = self.headers.get(HOST).map_or(&b""[..], HeaderValue::as_bytes);
        let authority = Authority::try_from(host).ok().or_else(|| {
            let normalized_host = host::normalise(std::str::from_utf8(host).ok()?).ok()?;
            Authority::try_from(normalized_host).ok()
        });
        let uri =
            authority.map_or_else(|| self.path.clone(), |name| absolute_uri(&self.path, Scheme::HTTP, &name));
        let mut request = self.build_request(uri, self.instance_headers().into_owned());
        request.headers_mut().remove(TRANSFER_ENCODING);
        request.headers_mut().remove(HOST);
        request
    }

    /// Allows the request body to be sent without waiting for `100 Continue`, and buffers its first bytes for
    /// replay.
    fn start_body(&self) {
        if let Some(upload) = &self.upload {
            upload.enable_replay();
            if let Some(gate) = &upload.continue_gate {
                gate.open();
            }
        }
    }

    /// Builds a request for a peer edge.
    pub(crate) fn to_peer(&self, authority: &Authority, forward: &Forward) -> Request<RequestBody> {
        self.start_body();
        let mut request =
            self.build_request(absolute_uri(&self.path, Scheme::HTTPS, authority), self.headers.clone());
        let headers = request.headers_mut();
        headers.remove(TRANSFER_ENCODING);
        if let Some(host) = headers.remove(HOST) {
            headers.insert(CLIENT_HOST, host);
        }
        headers.insert(ENVIRONMENT_HEADER, HeaderValue::from(forward.environment.0));
        let release = match (forward.selector, &forward.releases) {
            (Selector::Release(release), _) => HeaderValue::from(release.0),
            (Selector::Any, None) => HeaderValue::from_static("any"),
            (Selector::Any, Some(releases)) => {
                let numbers: Vec<_> = releases.iter().map(|release| release.0.to_string()).collect();
                HeaderValue::try_from(format!("{RELEASE_LIST_PREFIX}{}", numbers.join(",")))
                    .expect("digits are valid in a header value")
            }
        };
        headers.insert(RELEASE_HEADER, release);
        if let Some(passed_rules) = &forward.passed_rules {
            headers.insert(PASSED_RULES, passed_rules.clone());
        }
        if let Some(client) = self.client {
            client.insert_headers(headers);
        }
        if self.is_logged {
            headers.insert(ANSWERED_BY, HeaderValue::from_static("?"));
        }
        request
    }

    /// Builds an HTTP/1 upgrade request for a peer edge.
    pub(crate) fn to_peer_tunnel(&self, authority: &Authority, forward: &Forward) -> Request<RequestBody> {
        let mut request = self.to_peer(authority, forward);
        *request.uri_mut() = self.path.clone();
        if let Ok(host) = HeaderValue::from_str(authority.as_str()) {
            request.headers_mut().insert(HOST, host);
        }
        request
    }

    fn build_request(&self, uri: Uri, headers: HeaderMap) -> Request<RequestBody> {
        let body = self.body();
        let is_chunked = !body.is_end_stream() && body.size_hint().exact().is_none();
        let mut request = Request::new(body);
        *request.method_mut() = self.method.clone();
        *request.uri_mut() = uri;
        *request.version_mut() = Version::HTTP_11;
        *request.headers_mut() = headers;
        if let Some(origin) = &self.origin {
            origin.insert_into(request.headers_mut());
        }
        if is_chunked && self.upgrade.is_none() {
            request.headers_mut().insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
        }
        request
    }
}

/// Returns the DNS name in a node's certificate.
pub(crate) fn node_dns_name(node: NodeId) -> String {
    format!("node-{}.temps.internal", node.0)
}

/// Strips the scheme and authority, leaving the path and query.
fn origin_form(uri: &Uri) -> Uri {
    if uri.scheme().is_none() && uri.authority().is_none() {
        return uri.clone();
    }
    // Reparse the path. Otherwise, a path that is empty once its fragment is removed would be serialized as
    // an empty string.
    let path = uri.path_and_query().map_or("/", PathAndQuery::as_str);
    PathAndQuery::try_from(path).map_or_else(|_| Uri::from_static("/"), Uri::from)
}

fn absolute_uri(path: &Uri, scheme: Scheme, authority: &Authority) -> Uri {
    let mut parts = http::uri::Parts::default();
    parts.scheme = Some(scheme);
    parts.authority = Some(authority.clone());
    parts.path_and_query =
        Some(path.path_and_query().cloned().unwrap_or_else(|| PathAndQuery::from_static("/")));
    Uri::from_parts(parts).unwrap_or_else(|_| path.clone())
}

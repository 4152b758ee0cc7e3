//! A client's request, ready to be sent: to an instance or to another edge, again if need be.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use http::header::{CONTENT_LENGTH, HOST, HeaderMap, HeaderValue, TRANSFER_ENCODING};
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{Method, Request, Uri, Version};
use http_body::Body;
use hyper::upgrade::OnUpgrade;
use temps_core::host;
use temps_core::model::NodeId;

use crate::client::headers::{ANSWERED_BY, CLIENT_HOST, ENVIRONMENT, ONE_OF, RELEASE, Wishes};
use crate::client::requested_host::Refusal;
use crate::http1::body::Incoming;
use crate::process::worker::Forward;
use crate::routing::access::PASSED;
use crate::routing::affinity;
use crate::routing::pick::Ask;
use crate::upstream::upload::{Gate, RequestBody, Upload};

/// A client's request, ready to be sent.
#[derive(Debug)]
pub(crate) struct Call {
    method: Method,
    path: Uri,
    pub(crate) headers: HeaderMap,
    pub(crate) upload: Option<Rc<Upload>>,
    /// The client's connection, where it wants to change the protocol.
    pub(crate) upgrade: Option<OnUpgrade>,
    /// An application that receives it twice is in the state of one that receives it once.
    pub(crate) repeatable: bool,
    repeated: Cell<bool>,
    /// Tries that failed.
    retries: Cell<u32>,
    /// Whoever answers is to be told.
    pub(crate) is_logged: bool,
    /// Who asks, where clients keep their instance.
    pub(crate) client: Option<affinity::Client>,
}

impl Call {
    /// `headers` must have been cleaned.
    pub(crate) fn new(
        method: Method,
        uri: &Uri,
        mut headers: HeaderMap,
        incoming: Incoming,
        wishes: &Wishes,
        upgrade: Option<OnUpgrade>,
    ) -> Self {
        // A length with zeros in front is read in more than one way.
        if let (Some(length), Some(exact)) = (headers.get(CONTENT_LENGTH), incoming.size_hint().exact())
            && length.as_bytes().starts_with(b"0")
        {
            headers.insert(CONTENT_LENGTH, HeaderValue::from(exact));
        }
        let upload = Upload::new(incoming, wishes.expects);
        let safe_twice = matches!(
            method,
            Method::GET | Method::HEAD | Method::OPTIONS | Method::PUT | Method::DELETE | Method::TRACE
        );
        Self {
            repeatable: safe_twice && upload.is_none(),
            repeated: Cell::new(false),
            retries: Cell::new(0),
            is_logged: false,
            client: None,
            path: origin_form(uri),
            upgrade: upgrade.filter(|_| wishes.upgrade.is_some()),
            method,
            headers,
            upload,
        }
    }

    /// Whether it may be sent once more though an application may have received it.
    pub(crate) fn may_repeat(&self) -> bool {
        self.repeatable && !self.repeated.get()
    }

    /// A second copy to send elsewhere while this one waits, if that does no harm. The copy is not repeated again.
    pub(crate) fn duplicate(&self) -> Option<Self> {
        (self.may_repeat() && self.upgrade.is_none()).then(|| Self {
            method: self.method.clone(),
            path: self.path.clone(),
            headers: self.headers.clone(),
            upload: None,
            upgrade: None,
            repeatable: true,
            repeated: Cell::new(true),
            retries: Cell::new(self.retries() + 1),
            is_logged: self.is_logged,
            client: self.client,
        })
    }

    /// The client broke off its request, or never ended it: then nobody else is to blame.
    pub(crate) fn broken_by_client(&self) -> Option<Refusal> {
        let upload = self.upload.as_ref().filter(|upload| upload.failed())?;
        Some(if upload.stopped() { Refusal::SlowBody } else { Refusal::BadBody })
    }

    pub(crate) fn note_repeat(&self) {
        self.repeated.set(true);
    }

    pub(crate) fn note_retry(&self) {
        self.retries.set(self.retries() + 1);
    }

    pub(crate) fn retries(&self) -> u32 {
        self.retries.get()
    }

    pub(crate) fn method(&self) -> &Method {
        &self.method
    }

    /// Whether it only reads: GET or HEAD without a body.
    pub(crate) fn is_read(&self) -> bool {
        matches!(self.method, Method::GET | Method::HEAD) && self.upload.is_none() && self.upgrade.is_none()
    }

    /// The path without the query.
    pub(crate) fn path_only(&self) -> &str {
        self.path.path()
    }

    /// Path and query.
    pub(crate) fn path(&self) -> &str {
        self.path.path_and_query().map_or("/", PathAndQuery::as_str)
    }

    /// Its body, from the beginning.
    pub(crate) fn body(&self) -> RequestBody {
        self.upload.as_ref().map_or(RequestBody::Empty, Upload::read)
    }

    /// Whether the instance is asked for the body before it gets it. One that does not say gets it after a while.
    pub(crate) fn asks_first(&self) -> bool {
        self.gate().inspect(|gate| gate.open_later()).is_some()
    }

    /// The instance wants the body.
    pub(crate) fn is_asked(&self) {
        if let Some(gate) = self.gate() {
            gate.open();
        }
    }

    fn gate(&self) -> Option<&Arc<Gate>> {
        self.upload.as_ref()?.gate.as_ref()
    }

    /// For an instance of this node, on a connection that changes its protocol.
    pub(crate) fn to_instance_tunnel(&self) -> Request<RequestBody> {
        self.send_at_once();
        self.request(self.path.clone())
    }

    /// For an instance of this node that speaks HTTP/2. It may refuse it after some of the body was sent.
    pub(crate) fn to_instance_in_http2(&self) -> Request<RequestBody> {
        self.send_at_once();
        let host = self.headers.get(HOST).map_or(&b""[..], HeaderValue::as_bytes);
        let authority = Authority::try_from(host).ok().or_else(|| {
            let normal = host::normalise(std::str::from_utf8(host).ok()?).ok()?;
            Authority::try_from(normal).ok()
        });
        let uri =
            authority.map_or_else(|| self.path.clone(), |name| absolute(&self.path, Scheme::HTTP, &name));
        let mut request = self.request(uri);
        request.headers_mut().remove(TRANSFER_ENCODING);
        request.headers_mut().remove(HOST);
        request
    }

    /// The body is not held back, and its beginning is remembered.
    fn send_at_once(&self) {
        if let Some(upload) = &self.upload {
            upload.remember();
            if let Some(gate) = &upload.gate {
                gate.open();
            }
        }
    }

    /// For the edge of another node.
    pub(crate) fn to_peer(&self, name: &Authority, forward: &Forward) -> Request<RequestBody> {
        self.send_at_once();
        let mut request = self.request(absolute(&self.path, Scheme::HTTPS, name));
        let headers = request.headers_mut();
        headers.remove(TRANSFER_ENCODING);
        if let Some(host) = headers.remove(HOST) {
            headers.insert(CLIENT_HOST, host);
        }
        headers.insert(ENVIRONMENT, HeaderValue::from(forward.environment.0));
        let release = match (forward.ask, &forward.releases) {
            (Ask::Release(release), _) => HeaderValue::from(release.0),
            (Ask::Any, None) => HeaderValue::from_static("any"),
            (Ask::Any, Some(releases)) => {
                let numbers: Vec<_> = releases.iter().map(|release| release.0.to_string()).collect();
                HeaderValue::try_from(format!("{ONE_OF}{}", numbers.join(",")))
                    .expect("numbers are visible ASCII")
            }
        };
        headers.insert(RELEASE, release);
        if let Some(passed) = &forward.passed {
            headers.insert(PASSED, passed.clone());
        }
        if let Some(client) = self.client {
            client.forward(headers);
        }
        if self.is_logged {
            headers.insert(ANSWERED_BY, HeaderValue::from_static("?"));
        }
        request
    }

    /// For the edge of another node, on a connection of HTTP/1 that changes its protocol.
    pub(crate) fn to_peer_tunnel(&self, name: &Authority, forward: &Forward) -> Request<RequestBody> {
        let mut request = self.to_peer(name, forward);
        *request.uri_mut() = self.path.clone();
        if let Ok(host) = HeaderValue::from_str(name.as_str()) {
            request.headers_mut().insert(HOST, host);
        }
        request
    }

    fn request(&self, uri: Uri) -> Request<RequestBody> {
        let body = self.body();
        let chunked = !body.is_end_stream() && body.size_hint().exact().is_none();
        let mut request = Request::new(body);
        *request.method_mut() = self.method.clone();
        *request.uri_mut() = uri;
        *request.version_mut() = Version::HTTP_11;
        *request.headers_mut() = self.headers.clone();
        if chunked && self.upgrade.is_none() {
            request.headers_mut().insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
        }
        request
    }
}

/// The name in the certificate of a node.
pub(crate) fn name_of(node: NodeId) -> String {
    format!("node-{}.temps.internal", node.0)
}

/// Path and query alone.
fn origin_form(uri: &Uri) -> Uri {
    if uri.scheme().is_none() && uri.authority().is_none() {
        return uri.clone();
    }
    // A path that a fragment cut to nothing is written as nothing unless it is read anew.
    let path = uri.path_and_query().map_or("/", PathAndQuery::as_str);
    PathAndQuery::try_from(path).map_or_else(|_| Uri::from_static("/"), Uri::from)
}

fn absolute(path: &Uri, scheme: Scheme, name: &Authority) -> Uri {
    let mut parts = http::uri::Parts::default();
    parts.scheme = Some(scheme);
    parts.authority = Some(name.clone());
    parts.path_and_query =
        Some(path.path_and_query().cloned().unwrap_or_else(|| PathAndQuery::from_static("/")));
    Uri::from_parts(parts).unwrap_or_else(|_| path.clone())
}

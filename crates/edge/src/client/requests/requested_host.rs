//! Extracts and validates the host of a request.

use http::header::{HOST, HeaderValue, TRANSFER_ENCODING};
use http::{Method, Request, Version};
use temps_core::routing::host;

#[derive(Debug)]
pub(crate) struct RequestedHost {
    /// The value that the client sent, which is passed on to applications unchanged.
    pub(crate) header: HeaderValue,
    /// The name used for routing.
    name: String,
    is_internal: bool,
}

/// Why a request is rejected as malformed or unsupported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    NoHost,
    MultipleHosts,
    BadHost,
    /// The request uses the `CONNECT` method.
    Connect,
    /// The request target is neither a path nor a URL.
    BadTarget,
    /// The body uses an unsupported transfer coding.
    UnsupportedCoding,
    /// The body does not match its framing headers.
    BadBody,
    /// The client stalled while sending the body.
    BodyTimeout,
}

impl RequestedHost {
    /// Returns the name to look up in the routing table.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Returns the name to show in messages.
    pub(crate) fn display_name(&self) -> &str {
        if self.is_internal { std::str::from_utf8(self.header.as_bytes()).unwrap_or("") } else { self.name() }
    }

    /// Routes by `internal_host`, if given, instead of the host that the container sent.
    pub(crate) fn with_internal_host(self, internal_host: Option<&String>) -> Self {
        match internal_host {
            Some(internal_host) => Self { name: internal_host.clone(), is_internal: true, ..self },
            None => self,
        }
    }

    pub(crate) fn from_request<B>(request: &Request<B>) -> Result<Self, Refusal> {
        if request.method() == Method::CONNECT {
            return Err(Refusal::Connect);
        }
        if request.uri().scheme().is_none() && request.uri().authority().is_some() {
            return Err(Refusal::BadTarget);
        }
        // The `*` target is valid only for `OPTIONS`.
        if request.uri().path() == "*" && request.method() != Method::OPTIONS {
            return Err(Refusal::BadTarget);
        }
        // Reject multiple transfer codings, because only the last one was decoded.
        let mut codings = request.headers().get_all(TRANSFER_ENCODING).iter();
        let is_supported =
            codings.next().is_none_or(|coding| coding.as_bytes().eq_ignore_ascii_case(b"chunked"));
        if !is_supported || codings.next().is_some() {
            return Err(Refusal::UnsupportedCoding);
        }
        let mut hosts = request.headers().get_all(HOST).iter();
        let host_header = hosts.next();
        if hosts.next().is_some() {
            return Err(Refusal::MultipleHosts);
        }
        if request.version() == Version::HTTP_11 && host_header.is_none() {
            return Err(Refusal::NoHost);
        }
        // The `Host` header must be valid even if the request target overrides it.
        let parsed_host = host_header.map(|host_header| Self::parse(host_header.clone())).transpose()?;
        match request.uri().authority() {
            Some(authority) => {
                HeaderValue::from_str(authority.as_str()).map_or(Err(Refusal::BadHost), Self::parse)
            }
            None => parsed_host.ok_or(Refusal::NoHost),
        }
    }

    fn parse(header: HeaderValue) -> Result<Self, Refusal> {
        let text = std::str::from_utf8(header.as_bytes()).map_err(|_| Refusal::BadHost)?;
        let name = if is_normalized(text.as_bytes()) { Ok(text.to_owned()) } else { host::normalise(text) };
        Ok(Self { name: name.map_err(|_| Refusal::BadHost)?, header, is_internal: false })
    }
}

/// Fast check, without allocation, that a host name is already normalized. May return false negatives.
fn is_normalized(name: &[u8]) -> bool {
    let mut previous_byte = b'.';
    for &byte in name {
        match byte {
            b'a'..=b'z' | b'0'..=b'9' => {}
            // Consecutive hyphens may be an IDNA label, which needs the full check.
            b'-' if previous_byte != b'-' => {}
            b'.' if previous_byte != b'.' => {}
            _ => return false,
        }
        previous_byte = byte;
    }
    previous_byte != b'.'
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::{Refusal, RequestedHost};

    fn parse_host(uri: &str, hosts: &[&str]) -> Result<String, Refusal> {
        let mut request = Request::builder().uri(uri);
        for host in hosts {
            request = request.header("host", *host);
        }
        RequestedHost::from_request(&request.body(()).unwrap()).map(|requested| requested.name().to_owned())
    }

    #[test]
    fn normalizes_host() {
        for host in ["a.test", "A.TEST", "a.test:8080", "a.test.", "a.test.:80"] {
            assert_eq!(parse_host("/", &[host]).as_deref(), Ok("a.test"), "{host}");
        }
        assert_eq!(parse_host("/", &["[::1]:80"]).as_deref(), Ok("[::1]"));
        assert_eq!(parse_host("http://b.test/", &["a.test"]).as_deref(), Ok("b.test"));
        assert_eq!(parse_host("/", &["xn--bcher-kva.example"]).as_deref(), Ok("xn--bcher-kva.example"));
    }

    #[test]
    fn rejects_missing_or_invalid_host() {
        assert_eq!(parse_host("/", &[]), Err(Refusal::NoHost));
        assert_eq!(parse_host("http://b.test/", &[]), Err(Refusal::NoHost));
        assert_eq!(parse_host("/", &["a.test", "b.test"]), Err(Refusal::MultipleHosts));
        assert_eq!(parse_host("http://b.test/", &["a.test", "b.test"]), Err(Refusal::MultipleHosts));
        for host in ["", ".", "a..test", "a.test,b.test", "a.test b", "a.test:x", "user@a.test"] {
            assert_eq!(parse_host("/", &[host]), Err(Refusal::BadHost), "{host:?}");
        }
        assert_eq!(parse_host("http://user@b.test/", &["a.test"]), Err(Refusal::BadHost));
    }
}

//! Sets the forwarding headers that give applications the client's address and the original scheme, host and
//! port.
//!
//! Each header is sent as a single line. Values supplied by a client are dropped. A trusted proxy supplies
//! the scheme and the client's address, which is the last one in `X-Forwarded-For` that is not a trusted proxy.
//! Proxies pass `X-Forwarded-Host` and `-Port` on from their visitors, so both always come from `Host`.

use std::net::{IpAddr, SocketAddr};

use http::header::{HOST, HeaderMap, HeaderName, HeaderValue};

use crate::client::connections::Client;
use crate::client::network::Network;
use crate::client::requests::request_id::REQUEST_ID;

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
pub(crate) const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
pub(crate) const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");
/// Headers in which other proxies pass the client's address. Some frameworks read them.
const ADDRESS_HEADERS: [&str; 5] =
    ["client-ip", "x-client-ip", "true-client-ip", "x-cluster-client-ip", "cf-connecting-ip"];
/// The `X-Forwarded-` headers of proxies that log visitors in. No framework reads them unless it is told to, and
/// such a proxy overwrites them.
const LOGIN_HEADERS: [&str; 6] =
    ["user", "email", "groups", "preferred-username", "access-token", "client-cert"];

/// Returns whether applications assume that this header was set by a proxy. The request ID header counts as
/// one.
pub(crate) fn is_forwarding_header(name: &str) -> bool {
    name.starts_with("x-forwarded-")
        || matches!(name, "forwarded" | "x-real-ip" | "x-request-id")
        || ADDRESS_HEADERS.contains(&name)
}

/// Returns whether a trusted proxy's forwarding header is passed on, or left for [`insert_forwarding_headers`] to
/// rewrite.
pub(crate) fn is_accepted_from_proxy(name: &str) -> bool {
    matches!(name, "x-forwarded-for" | "x-forwarded-proto" | "x-request-id")
        || ADDRESS_HEADERS.contains(&name)
        || name.strip_prefix("x-forwarded-").is_some_and(|name| LOGIN_HEADERS.contains(&name))
}

/// The values of a request's `X-Forwarded-*` headers.
///
/// Without a trusted proxy, they are written straight to the request where possible, because only the
/// application reads them. Bypassing the header map saves about 6 % of the work for a small request.
#[derive(Clone, Debug)]
pub(crate) struct DirectOrigin {
    address: HeaderValue,
    scheme: &'static str,
    host: HeaderValue,
}

impl DirectOrigin {
    /// Appends the headers to the head of an HTTP/1 request.
    pub(crate) fn write_to(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(b"x-forwarded-for: ");
        out.extend_from_slice(self.address.as_bytes());
        out.extend_from_slice(b"\r\nx-forwarded-proto: ");
        out.extend_from_slice(self.scheme.as_bytes());
        out.extend_from_slice(b"\r\nx-forwarded-host: ");
        out.extend_from_slice(self.host.as_bytes());
        out.extend_from_slice(b"\r\nx-forwarded-port: ");
        out.extend_from_slice(requested_port(&self.host, self.scheme).as_bytes());
        out.extend_from_slice(b"\r\n");
    }

    pub(crate) fn insert_into(&self, headers: &mut HeaderMap) {
        headers.insert(FORWARDED_FOR, self.address.clone());
        headers.insert(FORWARDED_PROTO, HeaderValue::from_static(self.scheme));
        headers.insert(FORWARDED_HOST, self.host.clone());
        headers.insert(FORWARDED_PORT, port_value(&self.host, self.scheme));
    }
}

/// Inserts the forwarding headers and the request ID. If the client is not a trusted proxy, returns the
/// `X-Forwarded-*` values as a `DirectOrigin` instead of inserting them. The caller must already have removed
/// the headers that this client is not allowed to set.
#[must_use]
pub(crate) fn insert_forwarding_headers(
    headers: &mut HeaderMap,
    client: &Client,
    host: &HeaderValue,
    id: &HeaderValue,
) -> Option<DirectOrigin> {
    if headers.get(HOST) != Some(host) {
        headers.insert(HOST, host.clone());
    }
    headers.insert(REQUEST_ID, id.clone());
    let Some(trusted_networks) = &client.trusted_proxies else {
        headers.insert(REAL_IP, client.address.clone());
        return Some(DirectOrigin {
            address: client.address.clone(),
            scheme: client.scheme,
            host: host.clone(),
        });
    };
    let hops: Vec<_> = trusted_hops(headers, trusted_networks).map(|ip| ip.to_string()).collect();
    let to_value =
        |text: &str| HeaderValue::from_str(text).expect("IP addresses are valid in a header value");
    let address = hops.last().map_or_else(|| client.address.clone(), |ip| to_value(ip));
    // Each proxy overwrites at most one of these headers, and passes the others on from its visitors.
    for name in ADDRESS_HEADERS {
        if headers.contains_key(name) {
            headers.insert(name, address.clone());
        }
    }
    headers.insert(REAL_IP, address);
    let chain: Vec<_> = hops.into_iter().rev().chain([client.ip.to_string()]).collect();
    let scheme = forwarded_scheme(headers).unwrap_or(client.scheme);
    DirectOrigin { address: to_value(&chain.join(", ")), scheme, host: host.clone() }.insert_into(headers);
    None
}

/// Returns the client's address, using `X-Forwarded-For` if the peer is a trusted proxy.
pub(crate) fn client_address(headers: &HeaderMap, client: &Client) -> IpAddr {
    client
        .trusted_proxies
        .as_ref()
        .and_then(|trusted_networks| trusted_hops(headers, trusted_networks).last())
        .unwrap_or(client.ip)
}

/// Returns whether the client used TLS, either to this edge or to a trusted proxy in front of it.
pub(crate) fn is_secure(headers: &HeaderMap, client: &Client) -> bool {
    let forwarded_https =
        || headers.get(FORWARDED_PROTO).is_some_and(|proto| matches!(proto.as_bytes(), b"https" | b"wss"));
    client.cert.is_some() || client.trusted_proxies.is_some() && forwarded_https()
}

/// Returns the client's address. The forwarding headers must already have been set by this edge or a peer.
pub(crate) fn real_ip(headers: &HeaderMap) -> Option<IpAddr> {
    headers.get(REAL_IP)?.to_str().ok()?.parse().ok()
}

/// Returns the port of the requested URL.
fn requested_port<'a>(host: &'a HeaderValue, scheme: &str) -> &'a str {
    let colon = host.as_bytes().iter().rposition(|byte| *byte == b':');
    let port = colon.and_then(|colon| host.to_str().ok()?.get(colon + 1..));
    port.filter(|port| is_port(port)).unwrap_or(if scheme == "https" { "443" } else { "80" })
}

fn port_value(host: &HeaderValue, scheme: &str) -> HeaderValue {
    match requested_port(host, scheme) {
        "80" => HeaderValue::from_static("80"),
        "443" => HeaderValue::from_static("443"),
        port => HeaderValue::from_str(port).expect("digits are valid in a header value"),
    }
}

fn is_port(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit()) && text.parse::<u16>().is_ok_and(|port| port > 0)
}

/// Returns the scheme in `X-Forwarded-Proto`, if that header occurs exactly once and is valid.
fn forwarded_scheme(headers: &HeaderMap) -> Option<&'static str> {
    let mut values = headers.get_all(FORWARDED_PROTO).iter();
    // Some proxies send `ws` or `wss` for WebSocket requests.
    match values.next().filter(|_| values.next().is_none())?.as_bytes() {
        b"http" | b"ws" => Some("http"),
        b"https" | b"wss" => Some("https"),
        _ => None,
    }
}

/// Returns the addresses that trusted proxies have appended to `X-Forwarded-For`, from the nearest hop back to
/// the client. The client itself has written whatever precedes its address, or an unparsable entry.
fn trusted_hops(headers: &HeaderMap, trusted_networks: &[Network]) -> impl Iterator<Item = IpAddr> {
    let lines = headers.get_all(FORWARDED_FOR).into_iter().rev();
    let entries = lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b','));
    let addresses = entries.map_while(|entry| parse_address(std::str::from_utf8(entry).ok()?.trim()));
    let mut is_from_proxy = true;
    addresses.take_while(move |address| {
        std::mem::replace(
            &mut is_from_proxy,
            trusted_networks.iter().any(|network| network.contains(*address)),
        )
    })
}

/// Parses an address, ignoring the port that some proxies append.
fn parse_address(entry: &str) -> Option<IpAddr> {
    let address = entry.parse().ok().or_else(|| entry.parse::<SocketAddr>().ok().map(|socket| socket.ip()));
    address.map(|address: IpAddr| address.to_canonical())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use http::header::{HeaderMap, HeaderName, HeaderValue};

    use super::insert_forwarding_headers;
    use crate::client::connections::Client;
    use crate::client::headers::sanitize_request;
    use crate::client::network::Network;

    /// Returns the headers that the application receives when `peer` sends `sent_headers`.
    fn upstream_headers(
        peer: &str,
        host: &'static str,
        sent_headers: &[(&'static str, &'static str)],
    ) -> Vec<String> {
        let trusted_networks: Arc<[Network]> =
            Arc::from(["10.0.0.0/8".parse().unwrap(), "fd00::/8".parse().unwrap()]);
        let client = Client::new(peer.parse().unwrap(), "http", &trusted_networks);
        let to_header =
            |(n, v): &(&'static str, &'static str)| (HeaderName::from_static(n), HeaderValue::from_static(v));
        let mut headers: HeaderMap = sent_headers.iter().map(to_header).collect();
        sanitize_request(&mut headers, &client);
        let (host, id) = (HeaderValue::from_static(host), HeaderValue::from_static("id"));
        if let Some(origin) = insert_forwarding_headers(&mut headers, &client, &host, &id) {
            origin.insert_into(&mut headers);
            let mut head = Vec::new();
            origin.write_to(&mut head);
            let head = String::from_utf8(head).unwrap();
            let written: Vec<_> = head.lines().map(|line| line.split_once(": ").unwrap()).collect();
            assert!(written.len() == 4 && written.iter().all(|(name, value)| headers[*name] == *value));
        }
        let lines = headers.iter().map(|(n, v)| format!("{n}: {}", v.to_str().unwrap()));
        let mut lines: Vec<String> =
            lines.filter(|line| !line.starts_with("host: ") && line != "x-request-id: id").collect();
        lines.sort();
        lines
    }

    const SENT_HEADERS: &[(&str, &str)] = &[
        ("x-forwarded-for", "192.0.2.1, 198.51.100.7"),
        ("x-forwarded-for", "10.9.9.9"),
        ("x-forwarded-proto", "https"),
        ("x-forwarded-host", "public.test:8443"),
        ("x-forwarded-prefix", "/app"),
        ("x-forwarded-user", "ada"),
        ("x-real-ip", "192.0.2.2"),
        ("client-ip", "192.0.2.3"),
        ("forwarded", "for=192.0.2.1"),
        ("x_forwarded_for", "9.9.9.9"),
        ("x-forwarded_for", "9.9.9.8"),
        ("content_length", "5"),
        ("transfer_encoding", "chunked"),
        ("proxy", "evil.test"),
        ("temps-environment", "1"),
        ("x-request-id", "evil"),
        ("x_request_id", "evil"),
        ("connection", "x-forwarded-for, x-secret, host"),
        ("x-secret", "1"),
        ("accept", "*/*"),
    ];

    #[test]
    fn replaces_forwarding_headers_from_untrusted_client() {
        let expected = [
            "accept: */*",
            "x-forwarded-for: 203.0.113.5",
            "x-forwarded-host: a.test",
            "x-forwarded-port: 80",
            "x-forwarded-proto: http",
            "x-real-ip: 203.0.113.5",
        ];
        assert_eq!(upstream_headers("203.0.113.5", "a.test", SENT_HEADERS), expected);
    }

    #[test]
    fn takes_the_address_and_the_scheme_but_not_the_host_from_trusted_proxy() {
        let expected = [
            "accept: */*",
            "client-ip: 198.51.100.7",
            "x-forwarded-for: 198.51.100.7, 10.9.9.9, 10.0.0.1",
            "x-forwarded-host: a.test",
            "x-forwarded-port: 443",
            "x-forwarded-proto: https",
            "x-forwarded-user: ada",
            "x-real-ip: 198.51.100.7",
        ];
        assert_eq!(upstream_headers("::ffff:10.0.0.1", "a.test", SENT_HEADERS), expected);
    }

    #[test]
    fn maps_websocket_schemes_to_http_schemes() {
        for (sent_proto, scheme) in [("wss", "https"), ("ws", "http")] {
            let headers = upstream_headers("10.0.0.1", "a.test", &[("x-forwarded-proto", sent_proto)]);
            assert!(headers.contains(&format!("x-forwarded-proto: {scheme}")), "{headers:?}");
        }
    }

    #[test]
    fn ignores_invalid_forwarded_values() {
        let sent_headers =
            &[("x-forwarded-for", "192.0.2.1, unknown, [fd00::1]:80"), ("x-forwarded-proto", "https, http")];
        let expected = [
            "x-forwarded-for: fd00::1, fd00::2",
            "x-forwarded-host: [::1]:81",
            "x-forwarded-port: 81",
            "x-forwarded-proto: http",
            "x-real-ip: fd00::1",
        ];
        assert_eq!(upstream_headers("fd00::2", "[::1]:81", sent_headers), expected);
        let expected = [
            "x-forwarded-for: fd00::2",
            "x-forwarded-host: [::1]",
            "x-forwarded-port: 443",
            "x-forwarded-proto: https",
            "x-real-ip: fd00::2",
        ];
        let sent_headers =
            &[("forwarded", "for=_x"), ("x-forwarded-for", ""), ("x-forwarded-proto", "https")];
        assert_eq!(upstream_headers("fd00::2", "[::1]", sent_headers), expected);
    }
}

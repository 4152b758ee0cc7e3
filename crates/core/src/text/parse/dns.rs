//! Parses the settings of DNS providers.

use std::net::{Ipv6Addr, SocketAddr};

use super::duration;
use crate::model::Millis;
use crate::routing::host;

/// Longest wait for a record to propagate. Let's Encrypt names an hour for the slowest providers.
pub const MAX_WAIT: Millis = 3_600_000;
const DNS_PORT: u16 = 53;

/// Parses a propagation time: a duration such as `2m`, or a number of seconds.
///
/// # Errors
/// Fails if `text` is neither.
pub fn wait(text: &str) -> Result<Millis, String> {
    match text.parse::<Millis>() {
        Ok(seconds) => Ok(seconds.saturating_mul(1_000)),
        Err(_) => duration::parse(text).map_err(|error| error.to_string()),
    }
}

/// Parses a host name or IP address with an optional port, and returns it as `HOST:PORT`.
///
/// # Errors
/// Fails if the host or the port is malformed.
pub fn server(text: &str) -> Result<String, String> {
    if text.parse::<SocketAddr>().is_ok() {
        return Ok(text.to_owned());
    }
    let with_port = text.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?)));
    // `::1:53` is a valid address too, but stored settings use that form for an address and a port.
    for (host, port) in with_port.into_iter().chain([(text, DNS_PORT)]) {
        let literal = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host);
        if let Ok(ip) = literal.parse::<Ipv6Addr>() {
            return Ok(format!("[{ip}]:{port}"));
        }
        if name(host).is_ok() {
            return Ok(format!("{host}:{port}"));
        }
    }
    Err(format!(
        "{text:?} is not a server; use a form such as ns.example.com, 192.0.2.1:5353 or [2001:db8::1]:53"
    ))
}

/// Parses a DNS name, and returns it in lower-case ASCII without a final dot.
///
/// # Errors
/// Fails if `text` is not a DNS name.
pub fn name(text: &str) -> Result<String, String> {
    let name = host::normalise(text).ok().filter(|_| !text.contains(':'));
    name.ok_or_else(|| format!("{text:?} is not a DNS name; use a form such as example.com"))
}

/// Whether a setting of the `command` DNS provider is passed to the user's program as an environment
/// variable. That is the case if its name has only uppercase letters, digits and underscores.
#[must_use]
pub fn is_variable(setting: &str) -> bool {
    setting.bytes().all(|b| b.is_ascii_uppercase() || b.is_ascii_digit() || b == b'_')
}

#[cfg(test)]
mod tests {
    use super::{server, wait};

    #[test]
    fn parses_waits_with_and_without_unit() {
        assert_eq!(["90", "90s", "1m30s"].map(wait), [Ok(90_000), Ok(90_000), Ok(90_000)]);
        assert!(wait("2 minutes").is_err());
    }

    #[test]
    fn parses_servers() {
        for (text, expected) in [
            ("ns.example.com", "ns.example.com:53"),
            ("ns.example.com.:5353", "ns.example.com.:5353"),
            ("192.0.2.1", "192.0.2.1:53"),
            ("192.0.2.1:5353", "192.0.2.1:5353"),
            ("::1", "[::1]:53"),
            ("2001:db8::53", "[2001:db8::53]:53"),
            ("[2001:db8::1:53]", "[2001:db8::1:53]:53"),
            ("[::1]:5353", "[::1]:5353"),
            ("::1:5353", "[::1]:5353"),
        ] {
            assert_eq!(server(text).as_deref(), Ok(expected), "{text}");
        }
        for text in ["ns.example.com:dns", "ns:70000", "ns:", "tcp://ns", "a b", "[::1"] {
            assert!(server(text).is_err(), "{text}");
        }
    }
}

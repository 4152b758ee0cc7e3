//! Normalises host names, so that configured names and names sent by clients compare equal.

use std::collections::BTreeSet;

use thiserror::Error;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum HostError {
    #[error("the host name is empty")]
    Empty,
    /// The name has an invalid character or form.
    #[error("not a valid host name")]
    Malformed,
    #[error("the port is not a number from 0 to 65535")]
    Port,
}

/// Normalises a host name: lower case, no port, no trailing dot, IDNA form. An IPv6 address keeps its
/// brackets.
///
/// # Errors
/// [`HostError`] if `authority` is not a host with an optional port.
pub fn normalise(authority: &str) -> Result<String, HostError> {
    if authority.is_empty() {
        return Err(HostError::Empty);
    }
    if let Some(rest) = authority.strip_prefix('[') {
        let (literal, suffix) = rest.split_once(']').ok_or(HostError::Malformed)?;
        if let Some(port) = suffix.strip_prefix(':') {
            check_port(port)?;
        } else if !suffix.is_empty() {
            return Err(HostError::Malformed);
        }
        let address: std::net::Ipv6Addr = literal.parse().map_err(|_| HostError::Malformed)?;
        return Ok(format!("[{address}]"));
    }
    let name = match authority.split_once(':') {
        Some((name, port)) => {
            check_port(port)?;
            name
        }
        None => authority,
    };
    let name = name.strip_suffix('.').unwrap_or(name);
    if name.is_empty() {
        return Err(HostError::Empty);
    }
    // Fast path: skip IDNA for plain ASCII names.
    if name.bytes().all(|b| matches!(b, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.' | b'_'))
        && !name.contains("xn--")
    {
        return check_labels(name).map(|()| name.to_owned());
    }
    if name
        .bytes()
        .any(|b| b.is_ascii() && !matches!(b, b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'.' | b'_'))
    {
        return Err(HostError::Malformed);
    }
    let name = idna::domain_to_ascii(name).map_err(|_| HostError::Malformed)?;
    check_labels(&name).map(|()| name)
}

/// Like [`normalise`], but accepts a leading `*.`, which matches all direct subdomains.
///
/// # Errors
/// [`HostError`] if the text after the wildcard is not a valid host name.
pub fn normalise_pattern(text: &str) -> Result<String, HostError> {
    let (wildcard, base) = text.strip_prefix("*.").map_or(("", text), |base| ("*.", base));
    Ok(format!("{wildcard}{}", normalise(base)?))
}

/// Converts a normalised name for display: `münchen.test` for `xn--mnchen-3ya.test`.
#[must_use]
pub fn to_unicode(name: &str) -> String {
    if name.contains("xn--") { idna::domain_to_unicode(name).0 } else { name.to_owned() }
}

fn check_port(port: &str) -> Result<(), HostError> {
    let is_digits = port.bytes().all(|b| b.is_ascii_digit());
    if is_digits && (port.is_empty() || port.parse::<u16>().is_ok()) { Ok(()) } else { Err(HostError::Port) }
}

fn check_labels(name: &str) -> Result<(), HostError> {
    let is_valid = name.len() <= 253 && name.split('.').all(|label| !label.is_empty() && label.len() <= 63);
    if is_valid { Ok(()) } else { Err(HostError::Malformed) }
}

/// Whether any of the normalised names or wildcards in `patterns` matches `host`. A `*` matches exactly one
/// DNS label.
pub(crate) fn any_matches(patterns: &BTreeSet<String>, host: &str) -> bool {
    patterns.contains(host) || host.contains('.') && patterns.contains(&format!("*.{}", parent(host)))
}

/// Whether clients would interpret a normalised name as an IP address.
pub(crate) fn is_ip_address(name: &str) -> bool {
    name.starts_with('[') || name.rsplit('.').next().unwrap_or(name).bytes().all(|b| b.is_ascii_digit())
}

/// Returns a host without its first label.
pub(crate) fn parent(host: &str) -> &str {
    host.split_once('.').map_or("", |(_, rest)| rest)
}

/// Whether `path` equals `prefix` or is a subpath of it.
pub(crate) fn covers_path(prefix: &str, path: &str) -> bool {
    path.strip_prefix(prefix.trim_end_matches('/'))
        .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

#[cfg(test)]
mod tests {
    use super::{HostError, normalise, normalise_pattern, to_unicode};

    #[test]
    fn equivalent_names_normalise_to_same_form() {
        for input in ["a.test", "A.TEST", "a.test:8080", "a.test.", "a.test.:80", "a.test:"] {
            assert_eq!(normalise(input).as_deref(), Ok("a.test"), "{input}");
        }
        assert_eq!(normalise("Bücher.example").as_deref(), Ok("xn--bcher-kva.example"));
        assert_eq!(normalise("[::1]:80").as_deref(), Ok("[::1]"));
        assert_eq!(normalise("127.0.0.1:80").as_deref(), Ok("127.0.0.1"));
        assert_eq!(normalise_pattern("*.A.Test.").as_deref(), Ok("*.a.test"));
        assert!(normalise_pattern("*.*.test").is_err() && normalise("*.a.test").is_err());
    }

    #[test]
    fn displays_punycode_as_unicode() {
        assert_eq!(to_unicode("xn--bcher-kva.example"), "bücher.example");
        assert_eq!(to_unicode("*.xn--mnchen-3ya.test"), "*.münchen.test");
        assert_eq!(to_unicode("shop.test"), "shop.test");
    }

    #[test]
    fn rejects_invalid_hosts() {
        for input in [
            "a.test,b.test",
            "a.test b",
            "a..test",
            ".",
            "a.test:80x",
            "a.test:99999",
            "[::1",
            "[::1]x",
            "[zz]",
            "a/b",
            "a@b",
            "a\u{0}b",
        ] {
            assert!(normalise(input).is_err(), "{input:?}");
        }
        assert_eq!(normalise(""), Err(HostError::Empty));
    }
}

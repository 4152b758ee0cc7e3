//! Reads `ports` and `expose`.

use crate::import::node::Node;
use crate::import::{placeholder, values};

/// Maximum number of ports in a range. A process cannot have more.
const MAX_RANGE_LEN: usize = 20;

/// Who could connect to a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Audience {
    OtherServices,
    /// The port is published at one address of the host, such as `127.0.0.1`.
    OneAddress,
    Everybody,
}

/// A TCP port inside a container.
#[derive(Clone, Copy, Debug)]
pub(super) struct Port {
    pub(super) number: u16,
    pub(super) audience: Audience,
}

pub(super) fn read(service: &Node) -> Vec<Port> {
    let mut ports = Vec::new();
    for (key, audience) in [("ports", Audience::Everybody), ("expose", Audience::OtherServices)] {
        for item in service[key].items() {
            item.template();
            item.mark_keys_used(&["target", "published", "host_ip", "protocol", "mode", "name"]);
            match Entry::new(item, audience).ports() {
                Ok(parsed) => ports.extend(parsed),
                Err(reason) => item.skip(reason),
            }
        }
    }
    ports
}

/// Returns the narrowest audience of the TCP entries in `ports` that [`read`] skips.
pub(super) fn unknown_audience(service: &Node) -> Option<Audience> {
    let entries = service["ports"].items().iter().map(|item| Entry::new(item, Audience::Everybody));
    entries.filter(|entry| entry.is_tcp && entry.ports().is_err()).map(|entry| entry.audience).min()
}

/// An item of `ports` or `expose`.
struct Entry<'a> {
    target: &'a str,
    is_tcp: bool,
    audience: Audience,
}

impl<'a> Entry<'a> {
    /// Parses the long form, or `[[ADDRESS:]PUBLISHED:]TARGET[/PROTOCOL]`.
    fn new(item: &'a Node, audience: Audience) -> Self {
        let (target, protocol, address) = match item.peek() {
            Some(text) => {
                let (mapping, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
                let mut parts = mapping.rsplitn(3, ':');
                (parts.next(), Some(protocol), parts.nth(1))
            }
            None => (item["target"].peek(), item["protocol"].peek(), item["host_ip"].peek()),
        };
        let is_everywhere = matches!(address, None | Some("" | "0.0.0.0" | "::" | "[::]"));
        Self {
            target: target.unwrap_or_default(),
            is_tcp: protocol.is_none_or(|protocol| protocol.eq_ignore_ascii_case("tcp")),
            audience: if is_everywhere { audience } else { audience.min(Audience::OneAddress) },
        }
    }

    fn ports(&self) -> Result<Vec<Port>, String> {
        let Self { target, is_tcp, audience } = *self;
        if !is_tcp {
            return Err("Temps forwards only TCP".to_owned());
        }
        if let Some(name) = placeholder::first(target) {
            return Err(format!("the port depends on {name}, which has no value"));
        }
        let (first, last) = target.split_once('-').unwrap_or((target, target));
        let range = values::port(first).zip(values::port(last)).map(|(first, last)| first..=last);
        let range = range.filter(|range| (1..=MAX_RANGE_LEN).contains(&range.len()));
        let range =
            range.ok_or_else(|| format!("it is neither a port nor a range of at most {MAX_RANGE_LEN}"))?;
        Ok(range.map(|number| Port { number, audience }).collect())
    }
}

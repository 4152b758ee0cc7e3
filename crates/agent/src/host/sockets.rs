//! Finds listening TCP sockets through `/proc`.
//!
//! This is only used to explain to the user why an application is unreachable, so it is best effort: sockets
//! that cannot be inspected are omitted. Health checks themselves are made elsewhere.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use temps_core::model::RuntimeKind;

use super::proc;

/// Docker's embedded DNS server, which listens in every container's network namespace.
const DOCKER_DNS: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 11));
/// The `LISTEN` state in `/proc/net/tcp`.
const LISTEN_STATE: &str = "0A";
const MAX_LISTED_ADDRESSES: usize = 3;

/// Returns the addresses that the descendants of `pid` listen on.
pub(crate) fn descendant_listeners(pid: i32) -> BTreeSet<SocketAddr> {
    let inodes: BTreeSet<u64> = proc::descendants(pid).into_iter().flat_map(socket_inodes).collect();
    listening_sockets(pid)
        .into_iter()
        .filter(|(_, inode)| inodes.contains(inode))
        .map(|(address, _)| address)
        .collect()
}

/// Returns all listening addresses in the network namespace of `pid`. Returns an empty set if `address` is
/// not configured in that namespace.
pub(crate) fn namespace_listeners(pid: i32, address: IpAddr) -> BTreeSet<SocketAddr> {
    // Verify the namespace first: the PID may belong to another machine or may have been reused.
    let fib_trie = std::fs::read_to_string(format!("/proc/{pid}/net/fib_trie")).unwrap_or_default();
    let address_text = address.to_string();
    if !fib_trie.split_ascii_whitespace().any(|word| word == address_text) {
        return BTreeSet::new();
    }
    let listeners = listening_sockets(pid).into_iter().map(|(address, _)| address);
    listeners.filter(|address| address.ip() != DOCKER_DNS).collect()
}

/// Explains why the application is unreachable on `port`, given the addresses that it listens on, and
/// suggests a fix. Returns `None` if `listeners` is empty.
pub(crate) fn explain_wrong_address(
    port: u16,
    process: &str,
    listeners: &BTreeSet<SocketAddr>,
    kind: RuntimeKind,
) -> Option<String> {
    let listeners_on_port: BTreeSet<_> =
        listeners.iter().filter(|address| address.port() == port).copied().collect();
    if !listeners_on_port.is_empty() {
        let advice = match kind {
            RuntimeKind::Docker => {
                "which is unreachable from outside the container; make it listen on 0.0.0.0"
            }
            RuntimeKind::Process => "not on 127.0.0.1; make it listen on 127.0.0.1 or 0.0.0.0",
        };
        return Some(format!(
            "the application listens on {}, {advice}",
            format_addresses(&listeners_on_port)
        ));
    }
    if listeners.is_empty() {
        return None;
    }
    let addresses = format_addresses(listeners);
    Some(match kind {
        RuntimeKind::Docker if listeners.iter().all(|address| address.ip().is_loopback()) => format!(
            "the application listens on {addresses}; make it listen on 0.0.0.0 and on $PORT, which is {port}"
        ),
        RuntimeKind::Docker => format!(
            "the application listens on {addresses}; make it listen on $PORT, which is {port}, or set its port \
             under [processes.{process}] in temps.toml"
        ),
        RuntimeKind::Process => format!(
            "the application listens on {addresses}; make it listen on $PORT, which differs for each instance ({port} for this one)"
        ),
    })
}

/// Formats addresses as a list. An entry reads `127.0.0.1:8080`, or `port 3000` for the wildcard address.
fn format_addresses(listeners: &BTreeSet<SocketAddr>) -> String {
    let format_address = |address: &SocketAddr| match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => format!("port {}", address.port()),
        IpAddr::V4(_) | IpAddr::V6(_) => address.to_string(),
    };
    let mut names: Vec<String> = listeners.iter().take(MAX_LISTED_ADDRESSES).map(format_address).collect();
    if listeners.len() > MAX_LISTED_ADDRESSES {
        names.push("others".to_owned());
    }
    let last_name = names.pop().unwrap_or_default();
    if names.is_empty() { last_name } else { format!("{} and {last_name}", names.join(", ")) }
}

/// Returns the inodes of the sockets that `pid` has open.
fn socket_inodes(pid: i32) -> Vec<u64> {
    let Ok(files) = std::fs::read_dir(format!("/proc/{pid}/fd")) else { return Vec::new() };
    let socket_inode = |file: std::fs::DirEntry| {
        let target = std::fs::read_link(file.path()).ok()?;
        target.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()
    };
    files.flatten().filter_map(socket_inode).collect()
}

/// Returns the listening sockets in the network namespace of `pid`, with their inodes.
fn listening_sockets(pid: i32) -> Vec<(SocketAddr, u64)> {
    let read_table = |name| std::fs::read_to_string(format!("/proc/{pid}/net/{name}")).unwrap_or_default();
    [read_table("tcp"), read_table("tcp6")]
        .iter()
        .flat_map(|text| text.lines().filter_map(parse_row))
        .collect()
}

/// Parses a line of `/proc/net/tcp` or `tcp6`. Returns `None` unless it describes a listening socket.
fn parse_row(line: &str) -> Option<(SocketAddr, u64)> {
    let fields: Vec<&str> = line.split_ascii_whitespace().collect();
    if *fields.get(3)? != LISTEN_STATE {
        return None;
    }
    let (address, port) = fields.get(1)?.split_once(':')?;
    let ip = match address.len() {
        8 => IpAddr::V4(Ipv4Addr::from(parse_hex_word(address)?)),
        32 => {
            let mut bytes = [0; 16];
            for (i, part) in bytes.as_chunks_mut::<4>().0.iter_mut().enumerate() {
                *part = parse_hex_word(address.get(i * 8..i * 8 + 8)?)?;
            }
            // Treat an IPv4-mapped address as IPv4.
            Ipv6Addr::from(bytes).to_canonical()
        }
        _ => return None,
    };
    Some((SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?), fields.get(9)?.parse().ok()?))
}

/// Parses four bytes of an address, which the kernel prints as a native-endian hex number.
fn parse_hex_word(text: &str) -> Option<[u8; 4]> {
    u32::from_str_radix(text, 16).ok().map(u32::to_ne_bytes)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::net::{SocketAddr, TcpListener};

    use temps_core::model::RuntimeKind;

    use super::{explain_wrong_address, listening_sockets, namespace_listeners, parse_row, socket_inodes};

    fn assert_explanation(port: u16, listeners: &[&str], kind: RuntimeKind, expected: &str) {
        let listeners: BTreeSet<SocketAddr> =
            listeners.iter().map(|a| a.parse().expect("an address")).collect();
        assert_eq!(explain_wrong_address(port, "web", &listeners, kind).unwrap_or_default(), expected);
    }

    #[test]
    fn explains_wrong_listen_address_and_how_to_fix_it() {
        use RuntimeKind::{Docker, Process};
        assert_explanation(8080, &[], Docker, "");
        assert_explanation(
            8080,
            &["127.0.0.1:8080", "0.0.0.0:9229"],
            Docker,
            "the application listens on 127.0.0.1:8080, which is unreachable from outside the container; make it listen on 0.0.0.0",
        );
        assert_explanation(
            8080,
            &["0.0.0.0:3000"],
            Docker,
            "the application listens on port 3000; make it listen on $PORT, which is 8080, or set its port \
             under [processes.web] in temps.toml",
        );
        assert_explanation(
            8080,
            &["127.0.0.1:3000", "[::1]:3000"],
            Docker,
            "the application listens on 127.0.0.1:3000 and [::1]:3000; make it listen on 0.0.0.0 and on \
             $PORT, which is 8080",
        );
        assert_explanation(
            20_001,
            &["[::1]:20001"],
            Process,
            "the application listens on [::1]:20001, not on 127.0.0.1; make it listen on 127.0.0.1 or \
             0.0.0.0",
        );
        assert_explanation(
            20_001,
            &["0.0.0.0:3000"],
            Process,
            "the application listens on port 3000; make it listen on $PORT, which differs for each instance (20001 for this one)",
        );
    }

    fn own_pid() -> i32 {
        i32::try_from(std::process::id()).expect("the PID fits in i32")
    }

    fn assert_listener_is_found(bind_address: &str) {
        let listener = TcpListener::bind(bind_address).expect("the machine has this loopback address");
        let address = listener.local_addr().expect("local address");
        let socket = listening_sockets(own_pid()).into_iter().find(|(socket, _)| *socket == address);
        let (_, inode) = socket.expect("the listener is listed");
        assert!(socket_inodes(own_pid()).contains(&inode), "{address}");
    }

    #[test]
    #[ignore = "needs IPv6"]
    fn parses_proc_net_table_of_ipv6() {
        assert_listener_is_found("[::1]:0");
    }

    #[test]
    fn parses_proc_net_tables() {
        assert_listener_is_found("127.0.0.1:0");
        assert!(
            namespace_listeners(own_pid(), "192.0.2.77".parse().expect("an address")).is_empty(),
            "the address belongs to another namespace"
        );
        let established_row =
            "0: 0100007F:1F90 0100007F:D431 01 00000000:00000000 00:00000000 00000000 0 0 5 1";
        for line in ["", "x", "sl local_address rem_address st", established_row, "0: 1:1 1:1 0A 0 0 0 0 0 5"]
        {
            assert_eq!(parse_row(line), None, "{line:?}");
        }
    }
}

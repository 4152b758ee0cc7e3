//! Reads the machine's routes. Nothing here needs a privilege or sends a packet.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

use ipnet::Ipv4Net;
use rustix::net::sockopt;

/// Stand-ins for an arbitrary internet host, used to look up the route to the internet. These addresses are
/// reserved for documentation, so only a default route matches them.
pub(crate) const INTERNET_V4: IpAddr = IpAddr::V4(Ipv4Addr::new(203, 0, 113, 1));
pub(crate) const INTERNET_V6: IpAddr = IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0xffff, 0, 0, 0, 0, 1));
/// Minimum prefix length of the routes to consider. Shorter prefixes are ignored, because they act as default
/// routes. For example, a VPN may replace the default route with two /1 routes.
const MIN_PREFIX_LEN: u8 = 8;
/// The flag of a route that the kernel has learned from a router advertisement.
const RTF_ADDRCONF: u32 = 0x4_0000;

/// Returns the MTU of the route to an address, or `None` if there is no route.
pub(crate) fn mtu_to(address: IpAddr) -> Option<u32> {
    let source: IpAddr =
        if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((source, 0)).ok()?;
    // This sends no packet: connecting a UDP socket only makes the kernel look up the route.
    socket.connect((address, 9)).ok()?;
    match socket.local_addr().ok()?.ip() {
        IpAddr::V4(_) => sockopt::ip_mtu(&socket).ok(),
        IpAddr::V6(source) if source.is_unicast_link_local() => None,
        IpAddr::V6(_) => sockopt::ipv6_mtu(&socket).ok(),
    }
}

/// Returns the machine's IPv4 addresses and name servers, and the destinations in all of its routing tables.
pub(crate) fn destinations() -> Vec<Ipv4Net> {
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    let resolvers = ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"].map(read).join("\n");
    let servers =
        resolvers.lines().filter_map(|line| line.strip_prefix("nameserver")?.trim().parse::<Ipv4Addr>().ok());
    servers.map(Ipv4Net::from).chain(parse_destinations(&read("/proc/net/fib_trie"))).collect()
}

/// Returns an interface that would lose its routes if IPv6 forwarding were enabled. With forwarding on, the
/// kernel ignores router advertisements unless `accept_ra` is 2.
pub(crate) fn interface_endangered_by_forwarding() -> Option<String> {
    fs::read_to_string("/proc/net/ipv6_route").unwrap_or_default().lines().find_map(|route| {
        let mut fields = route.split_whitespace();
        let flags = u32::from_str_radix(fields.nth(8)?, 16).ok()?;
        let interface = fields.next()?;
        let keeps_accepting = || {
            fs::read_to_string(format!("/proc/sys/net/ipv6/conf/{interface}/accept_ra"))
                .is_ok_and(|value| value.trim() == "2")
        };
        (flags & RTF_ADDRCONF != 0 && !keeps_accepting()).then(|| interface.to_owned())
    })
}

/// Parses `/proc/net/fib_trie`. Each leaf is a line with an address, followed by one line per prefix length.
fn parse_destinations(trie: &str) -> Vec<Ipv4Net> {
    let mut address = None;
    let networks = trie.lines().map(str::trim).filter_map(|line| {
        if let Some(leaf) = line.strip_prefix("|-- ") {
            address = leaf.parse().ok();
        }
        Ipv4Net::new(address?, line.strip_prefix('/')?.split(' ').next()?.parse().ok()?).ok()
    });
    networks.filter(|network| network.prefix_len() >= MIN_PREFIX_LEN).collect()
}

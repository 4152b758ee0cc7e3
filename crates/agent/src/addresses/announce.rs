//! Tells the Ethernet segment which machine has an address, and hears when another machine claims it: by gratuitous ARP for
//! IPv4 (RFC 5227, section 3), and by unsolicited neighbor advertisements for IPv6 (RFC 4861, section 7.2.6).

use std::io::{self, Read};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV6};
use std::os::fd::AsRawFd;

use socket2::{Domain, Protocol, Socket, Type};

use super::interface::Interface;

type Mac = [u8; 6];

const ETHERTYPE_ARP: u16 = 0x0806;
const NEIGHBOR_ADVERTISEMENT: u8 = 136;
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
/// The most packets that are read at once, so that a flood holds nothing up.
const BATCH: usize = 1_000;

/// Announces one address on one interface.
#[derive(Debug)]
pub(super) struct Announcer {
    socket: Socket,
    ip: IpAddr,
    mac: Mac,
    index: u32,
}

impl Announcer {
    pub(super) fn open(ip: IpAddr, interface: &Interface) -> io::Result<Self> {
        let mac =
            interface.link.addr().ok_or_else(|| io::Error::other("the interface has no MAC address"))?;
        let index = u32::try_from(interface.link.ifindex()).map_err(io::Error::other)?;
        let socket = if ip.is_ipv4() {
            let socket =
                Socket::new(Domain::PACKET, Type::RAW, Some(i32::from(ETHERTYPE_ARP.to_be()).into()))?;
            nix::sys::socket::bind(socket.as_raw_fd(), &interface.link)?;
            socket
        } else {
            let socket = Socket::new(Domain::IPV6, Type::RAW, Some(Protocol::ICMPV6))?;
            socket.bind_device(Some(interface.name.as_bytes()))?;
            // Receivers drop neighbor discovery with any other hop limit.
            socket.set_multicast_hops_v6(255)?;
            socket.set_multicast_loop_v6(false)?;
            socket
        };
        socket.set_nonblocking(true)?;
        Ok(Self { socket, ip, mac, index })
    }

    pub(super) fn announce(&self) -> io::Result<()> {
        match self.ip {
            IpAddr::V4(ip) => self.socket.send(&arp(ip, self.mac)),
            IpAddr::V6(ip) => {
                let all = SocketAddrV6::new(ALL_NODES, 0, 0, self.index);
                self.socket.send_to(&advertisement(ip, self.mac), &all.into())
            }
        }
        .map(drop)
    }

    /// Whether another machine has claimed the address since the last call.
    pub(super) fn is_contested(&self) -> bool {
        let mut packet = [0; 128];
        let packets = std::iter::from_fn(|| {
            let length = (&self.socket).read(&mut packet).ok()?;
            Some(claimant(self.ip, &packet[..length]))
        });
        packets.take(BATCH).flatten().filter(|mac| *mac != self.mac).count() > 0
    }
}

/// An Ethernet frame with an ARP request from and for `ip`.
fn arp(ip: Ipv4Addr, mac: Mac) -> Vec<u8> {
    // Ethernet and IPv4, the lengths of their addresses, and a request.
    let kind = [0, 1, 8, 0, 6, 4, 0, 1];
    [&[0xff; 6][..], &mac, &ETHERTYPE_ARP.to_be_bytes(), &kind, &mac, &ip.octets(), &[0; 6], &ip.octets()]
        .concat()
}

/// An ICMPv6 message that overrides cached entries. The kernel fills in the checksum.
fn advertisement(ip: Ipv6Addr, mac: Mac) -> Vec<u8> {
    let (header, link_layer_option) = ([NEIGHBOR_ADVERTISEMENT, 0, 0, 0, 0x20, 0, 0, 0], [2, 1]);
    [&header[..], &ip.octets(), &link_layer_option, &mac].concat()
}

/// The machine that claims `ip` in a packet, if the packet is such a claim.
fn claimant(ip: IpAddr, packet: &[u8]) -> Option<Mac> {
    let mac = match ip {
        IpAddr::V4(ip) => packet.get(22..28).filter(|_| packet.get(28..32) == Some(&ip.octets())),
        IpAddr::V6(ip) => {
            let is_claim =
                packet.first() == Some(&NEIGHBOR_ADVERTISEMENT) && packet.get(8..24) == Some(&ip.octets());
            packet.get(26..32).filter(|_| is_claim)
        }
    };
    mac?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::{advertisement, arp, claimant};

    #[test]
    fn an_announcement_claims_its_address_and_no_other() {
        let mac = [2, 0, 0, 0, 0, 7];
        let v4 = arp("192.0.2.10".parse().unwrap(), mac);
        let v6 = advertisement("2001:db8::10".parse().unwrap(), mac);
        for (packet, own, other) in [(v4, "192.0.2.10", "192.0.2.11"), (v6, "2001:db8::10", "2001:db8::11")] {
            assert_eq!(claimant(own.parse().unwrap(), &packet), Some(mac));
            assert_eq!(claimant(other.parse().unwrap(), &packet), None);
            assert!((0..32).all(|length| claimant(own.parse().unwrap(), &packet[..length]).is_none()));
        }
    }
}

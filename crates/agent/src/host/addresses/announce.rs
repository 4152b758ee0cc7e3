//! Announces an address on the Ethernet segment, and finds other machines that have it. Uses ARP announcements and
//! probes for IPv4 (RFC 5227), and neighbor advertisements and solicitations for IPv6 (RFC 4861, section 7.2).

use std::io::{self, Read};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV6};
use std::os::fd::AsRawFd;
use std::time::Duration;

use socket2::{Domain, Protocol, Socket, Type};

use super::interface::Interface;

pub(super) type MacAddress = [u8; 6];

const ETHERTYPE_ARP: u16 = 0x0806;
const NEIGHBOR_SOLICITATION: u8 = 135;
const NEIGHBOR_ADVERTISEMENT: u8 = 136;
const SOLICITED_FLAG: u8 = 0x40;
const ALL_NODES_MULTICAST: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
/// Maximum number of packets read at a time, so that a packet flood cannot stall the helper.
const MAX_PACKETS_PER_CHECK: usize = 1_000;
/// How many probes look for the previous holder, and how long each waits. The replies come from its kernel, so they
/// are fast even on a busy machine. If it is dead, the wait delays the failover.
const PROBE_ATTEMPTS: usize = 2;
const PROBE_WAIT: Duration = Duration::from_millis(20);

/// A packet from another machine about the address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Message {
    pub(super) kind: MessageKind,
    pub(super) sender: MacAddress,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MessageKind {
    /// The sender has been assigned the address.
    Announcement,
    /// The sender has the address on its interface, which is also true of the previous holder.
    Use,
    /// The sender asks who has the address.
    Probe,
}

/// Announces one address on one interface.
#[derive(Debug)]
pub(super) struct Announcer {
    socket: Socket,
    ip: IpAddr,
    mac: MacAddress,
    ifindex: u32,
}

impl Announcer {
    pub(super) fn open(ip: IpAddr, interface: &Interface) -> io::Result<Self> {
        let mac =
            interface.link.addr().ok_or_else(|| io::Error::other("the interface has no MAC address"))?;
        let ifindex = u32::try_from(interface.link.ifindex()).map_err(io::Error::other)?;
        let socket = if ip.is_ipv4() {
            let socket =
                Socket::new(Domain::PACKET, Type::RAW, Some(i32::from(ETHERTYPE_ARP.to_be()).into()))?;
            nix::sys::socket::bind(socket.as_raw_fd(), &interface.link)?;
            socket
        } else {
            let socket = Socket::new(Domain::IPV6, Type::RAW, Some(Protocol::ICMPV6))?;
            socket.bind_device(Some(interface.name.as_bytes()))?;
            // Receivers drop neighbor discovery packets with any other hop limit.
            socket.set_multicast_hops_v6(255)?;
            socket.set_multicast_loop_v6(false)?;
            socket
        };
        socket.set_nonblocking(true)?;
        Ok(Self { socket, ip, mac, ifindex })
    }

    pub(super) fn announce(&self) {
        self.broadcast(&announcement(self.ip, self.mac));
    }

    /// Asks which other machines have the address. Their replies appear in [`Self::receive`].
    pub(super) fn probe(&self) {
        self.broadcast(&probe(self.ip, self.mac));
    }

    /// Sending fails while the link is down. Callers repeat their packets, which can also be lost.
    fn broadcast(&self, packet: &[u8]) {
        let _ = match self.ip {
            IpAddr::V4(_) => self.socket.send(packet),
            IpAddr::V6(_) => {
                let multicast_address = SocketAddrV6::new(ALL_NODES_MULTICAST, 0, 0, self.ifindex);
                self.socket.send_to(packet, &multicast_address.into())
            }
        };
    }

    /// Returns the messages that have arrived since the last call.
    pub(super) fn receive(&self) -> Vec<Message> {
        let mut packet = [0; 128];
        let packets = std::iter::from_fn(|| {
            let length = (&self.socket).read(&mut packet).ok()?;
            Some(parse_message(self.ip, &packet[..length]))
        });
        packets.take(MAX_PACKETS_PER_CHECK).flatten().filter(|message| message.sender != self.mac).collect()
    }

    /// Returns another machine that has the address, if one replies at once.
    pub(super) fn find_other_holder(&self) -> Option<MacAddress> {
        (0..PROBE_ATTEMPTS).find_map(|_| {
            self.probe();
            std::thread::sleep(PROBE_WAIT);
            let reply = self.receive().into_iter().find(|message| message.kind != MessageKind::Probe)?;
            Some(reply.sender)
        })
    }
}

fn announcement(ip: IpAddr, mac: MacAddress) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => arp_request(ip, ip, mac),
        IpAddr::V6(ip) => {
            let (override_flag, target_mac_option) = (0x20, 2);
            neighbor_message(NEIGHBOR_ADVERTISEMENT, override_flag, ip, target_mac_option, mac)
        }
    }
}

/// Builds a question about `ip` that does not change where the neighbors send its packets.
fn probe(ip: IpAddr, mac: MacAddress) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => arp_request(Ipv4Addr::UNSPECIFIED, ip, mac),
        IpAddr::V6(ip) => {
            let source_mac_option = 1;
            neighbor_message(NEIGHBOR_SOLICITATION, 0, ip, source_mac_option, mac)
        }
    }
}

/// Builds an Ethernet frame with an ARP request.
fn arp_request(sender: Ipv4Addr, target: Ipv4Addr, mac: MacAddress) -> Vec<u8> {
    // Hardware type Ethernet, protocol type IPv4, their address lengths, and opcode "request".
    let arp_header = [0, 1, 8, 0, 6, 4, 0, 1];
    [
        &[0xff; 6][..],
        &mac,
        &ETHERTYPE_ARP.to_be_bytes(),
        &arp_header,
        &mac,
        &sender.octets(),
        &[0; 6],
        &target.octets(),
    ]
    .concat()
}

/// Builds an ICMPv6 neighbor discovery message with one option, which holds `mac`. The kernel fills in the checksum.
fn neighbor_message(kind: u8, flags: u8, target: Ipv6Addr, option: u8, mac: MacAddress) -> Vec<u8> {
    [&[kind, 0, 0, 0, flags, 0, 0, 0][..], &target.octets(), &[option, 1], &mac].concat()
}

fn parse_message(ip: IpAddr, packet: &[u8]) -> Option<Message> {
    let (kind, sender) = match ip {
        IpAddr::V4(ip) => {
            let (source, target) = (packet.get(28..32)?, packet.get(38..42)?);
            let kind = match (source == ip.octets(), target == ip.octets()) {
                (true, true) => MessageKind::Announcement,
                (true, false) => MessageKind::Use,
                (false, true) if source == [0; 4] => MessageKind::Probe,
                (false, _) => return None,
            };
            (kind, &packet[22..28])
        }
        IpAddr::V6(ip) => {
            let sender = packet.get(26..32).filter(|_| packet[8..24] == ip.octets())?;
            let kind = match packet[0] {
                NEIGHBOR_ADVERTISEMENT if packet[4] & SOLICITED_FLAG == 0 => MessageKind::Announcement,
                NEIGHBOR_ADVERTISEMENT => MessageKind::Use,
                NEIGHBOR_SOLICITATION => MessageKind::Probe,
                _ => return None,
            };
            (kind, sender)
        }
    };
    Some(Message { kind, sender: sender.try_into().ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAC: MacAddress = [2, 0, 0, 0, 0, 7];

    #[test]
    fn announcement_claims_only_its_address() {
        for (ip, other_ip) in [("192.0.2.10", "192.0.2.11"), ("2001:db8::10", "2001:db8::11")] {
            let ip = ip.parse().unwrap();
            let packet = announcement(ip, MAC);
            assert_eq!(
                parse_message(ip, &packet),
                Some(Message { kind: MessageKind::Announcement, sender: MAC })
            );
            assert_eq!(parse_message(other_ip.parse().unwrap(), &packet), None);
            assert!((0..packet.len()).all(|length| parse_message(ip, &packet[..length]).is_none()));
            assert_eq!(
                parse_message(ip, &probe(ip, MAC)),
                Some(Message { kind: MessageKind::Probe, sender: MAC })
            );
        }
    }

    /// Otherwise a new holder that has lost its quorum would give the address up to the previous holder.
    #[test]
    fn other_uses_of_the_address_are_not_announcements() {
        let (v4, v6) = ("192.0.2.10".parse().unwrap(), "2001:db8::10".parse().unwrap());
        for (ip, packet) in [
            (IpAddr::V4(v4), arp_request(v4, "192.0.2.1".parse().unwrap(), MAC)),
            (IpAddr::V6(v6), neighbor_message(NEIGHBOR_ADVERTISEMENT, SOLICITED_FLAG | 0x20, v6, 2, MAC)),
        ] {
            assert_eq!(parse_message(ip, &packet), Some(Message { kind: MessageKind::Use, sender: MAC }));
        }
    }
}

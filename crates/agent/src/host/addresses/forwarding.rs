//! Keeps connections alive while a virtual IP moves.
//!
//! Neighbors send all packets for the address to one machine, which would reset the connections that the other one
//! has. So while both have the address, each passes on the packets of connections that it does not know. Replies go
//! directly to the client. A packet that opens a connection is never passed on, so new connections do not depend on
//! the other machine.
//!
//! The new holder sends its packets with a TTL of 2, which is enough to reach a container, and no rule touches such a
//! packet. So nothing circles, and the previous holder resets a connection that neither machine has.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Instant;

use tracing::warn;

use super::RENEW_INTERVAL;
use super::announce::MacAddress;
use super::interface::{run_ip_command, run_program, to_bits};

/// The rules stop matching if they are not renewed, so nothing is forwarded once the helper is gone.
const RULE_LIFETIME: &str = "10s";

/// The other machine in a handover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Partner {
    Previous(MacAddress),
    Next(MacAddress),
}

/// The forwarding rules of one address, which are removed when this is dropped.
pub(super) struct Forwarding {
    ip: IpAddr,
    interface: String,
    /// The partner and time of the last attempt to install the rules.
    attempt: Option<(Partner, Instant)>,
    is_active: bool,
}

impl Forwarding {
    pub(super) fn new(ip: IpAddr, interface: &str) -> Self {
        Self { ip, interface: interface.to_owned(), attempt: None, is_active: false }
    }

    pub(super) fn is_active(&self) -> bool {
        self.is_active
    }

    /// Installs, renews or removes the rules. A failure is only logged, because the address must move in any case.
    pub(super) fn set(&mut self, partner: Option<Partner>, now: Instant) {
        let Some(partner) = partner else { return self.remove() };
        if self.attempt.is_some_and(|(last, at)| last == partner && now < at + RENEW_INTERVAL) {
            return;
        }
        let result = self.install(partner);
        if let Err(reason) = &result {
            warn!(ip = %self.ip, reason, "cannot forward packets, so the move of the address resets open connections");
            // The rules of an earlier phase may point to another machine.
            self.remove();
        }
        (self.attempt, self.is_active) = (Some((partner, now)), result.is_ok());
    }

    fn install(&self, partner: Partner) -> Result<(), String> {
        let (Partner::Previous(mac) | Partner::Next(mac)) = partner;
        let (mac, hop) = (mac.map(|byte| format!("{byte:02x}")).join(":"), next_hop(self.ip).to_string());
        run_ip_command(&["route", "replace", &hop, "dev", &self.interface])?;
        run_ip_command(&["neighbor", "replace", &hop, "dev", &self.interface, "lladdr", &mac])?;
        run_program("nft", "nftables", &[&ruleset(self.ip, &self.interface, partner)?])
    }

    fn remove(&mut self) {
        if self.attempt.take().is_some() {
            remove_rules(self.ip);
        }
        self.is_active = false;
    }
}

impl Drop for Forwarding {
    fn drop(&mut self) {
        self.remove();
    }
}

/// Removes the table, neighbor entry and route of an address, if it has them.
pub(super) fn remove_rules(ip: IpAddr) {
    let _ = run_program("nft", "nftables", &[&format!("delete table {}", table(ip))]);
    let hop = next_hop(ip).to_string();
    let _ = run_ip_command(&["neighbor", "flush", "to", &hop, "nud", "all"]);
    let _ = run_ip_command(&["route", "del", &hop]);
}

fn table(ip: IpAddr) -> String {
    format!("{} temps_handover_{:x}", if ip.is_ipv4() { "ip" } else { "ip6" }, to_bits(ip))
}

/// nftables sends a packet to an IP address, but the partner may have no other on this segment than the one that is
/// moving. So a made-up address stands for its MAC address. It is in 240.0.0.0/8, which is reserved, or
/// in 100::/64, which is for discarding packets, and never appears in a packet.
fn next_hop(ip: IpAddr) -> IpAddr {
    match ip {
        IpAddr::V4(ip) => {
            let [a, b, c, d] = ip.octets();
            Ipv4Addr::new(240, a ^ b, c, d).into()
        }
        IpAddr::V6(ip) => {
            let bits = ip.to_bits();
            Ipv6Addr::from_bits(0x100 << 112 | (bits >> 64 ^ bits) & u128::from(u64::MAX)).into()
        }
    }
}

/// Returns the commands that replace the table of an address in one transaction. The chain runs after connection
/// tracking and before NAT, so the published ports of containers are covered too.
fn ruleset(ip: IpAddr, interface: &str, partner: Partner) -> Result<String, String> {
    if interface.contains(['"', '\\', '*']) {
        return Err(format!("nftables cannot match the interface name `{interface}`"));
    }
    let (table, hop) = (table(ip), next_hop(ip));
    let (family, ttl, address_type) =
        if ip.is_ipv4() { ("ip", "ip ttl", "ipv4_addr") } else { ("ip6", "ip6 hoplimit", "ipv6_addr") };
    let set_ttl = match partner {
        // `dup` decrements the TTL.
        Partner::Previous(_) => format!("{ttl} set 3"),
        Partner::Next(_) => String::new(),
    };
    Ok(format!(
        "add table {table}; delete table {table}; add table {table}; \
         add set {table} address {{ type {address_type}; flags timeout; }}; \
         add element {table} address {{ {ip} timeout {RULE_LIFETIME} }}; \
         add chain {table} handover {{ type filter hook prerouting priority -160; }}; \
         add rule {table} handover iifname \"{interface}\" {family} daddr @address {ttl} > 2 ct state new,invalid \
         tcp flags & syn == 0 {set_ttl} dup to {hop} device \"{interface}\" drop"
    ))
}

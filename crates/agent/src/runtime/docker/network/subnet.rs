//! Chooses the IPv4 subnet of a new network. Performs no I/O.
//!
//! A network cannot be resized later, so it gets a larger subnet than it needs where possible. Such oversized
//! subnets come only from the lower half of an address range. This leaves the upper half for subnets of the
//! minimum size.

use std::net::Ipv4Addr;
use std::str::FromStr;

use ipnet::Ipv4Net;

/// Prefix length with room for 1,021 containers. A larger subnet would be useless, because a Linux bridge has
/// only 1,023 ports.
pub(super) const LARGE: u8 = 22;
pub(super) const MEDIUM: u8 = 24;
/// Prefix length with room for 61 containers.
pub(super) const SMALL: u8 = 26;
/// Rarely used private ranges. They are the fallback if the engine's built-in ranges are full or routed
/// elsewhere.
const SPARE_RANGES: [Ipv4Net; 3] = [
    Ipv4Net::new_assert(Ipv4Addr::new(10, 213, 0, 0), 16),
    Ipv4Net::new_assert(Ipv4Addr::new(192, 168, 192, 0), 18),
    Ipv4Net::new_assert(Ipv4Addr::new(100, 127, 0, 0), 16),
];

/// An IPv4 address range that an operator has set aside for container networks.
#[derive(Clone, Copy, Debug)]
pub struct AddressRange(pub(in crate::runtime::docker) Ipv4Net);

/// The preferred size and the required size of a network, as prefix lengths.
#[derive(Clone, Copy)]
pub(super) struct Size {
    pub(super) preferred: u8,
    pub(super) needed: u8,
}

impl FromStr for AddressRange {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_usable = |range: &Ipv4Net| {
            let is_unicast = matches!(range.addr().octets()[0], 1..=126 | 128..=223);
            *range == range.trunc() && (8..=MEDIUM).contains(&range.prefix_len()) && is_unicast
        };
        text.parse().ok().filter(is_usable).map(Self).ok_or_else(|| {
            format!(
                "must be an IPv4 network from /8 to /{MEDIUM} (such as \"{}\"), not {text:?}",
                SPARE_RANGES[0]
            )
        })
    }
}

/// Returns the default ranges. The engine's built-in pools come first, because operators keep them free and
/// expect them in firewall rules. 172.31.0.0/16 is left out, because it is the default VPC of AWS.
pub(super) fn default_ranges() -> impl Iterator<Item = Ipv4Net> {
    (18..31).map(|octet| Ipv4Net::new_assert(Ipv4Addr::new(172, octet, 0, 0), 16)).chain(SPARE_RANGES)
}

/// Returns the prefix length of the smallest subnet that fits this many containers.
pub(super) fn prefix_len_for(containers: usize) -> u8 {
    (LARGE..=SMALL).rev().find(|len| (1_usize << (32 - len)) - 3 >= containers).unwrap_or(LARGE)
}

/// Returns a subnet within `ranges` that does not overlap `taken`. As a last resort, returns a subnet smaller
/// than `size.needed`. That may still suffice, because other nodes may run some of the instances.
pub(super) fn choose(ranges: &[Ipv4Net], taken: &[Ipv4Net], size: Size) -> Option<Ipv4Net> {
    let is_free =
        |subnet: &Ipv4Net| !taken.iter().any(|other| other.contains(subnet) || subnet.contains(other));
    let find = |range: Ipv4Net, len: u8| range.subnets(len).ok()?.find(is_free);
    let find_in = |range: &Ipv4Net, needed: u8| {
        let mut halves = range.subnets(range.prefix_len() + 1).ok()?;
        let lower = halves.next()?;
        let upper = halves.next()?;
        let with_spare = (size.preferred..needed).find_map(|len| find(lower, len));
        with_spare.or_else(|| find(upper, needed)).or_else(|| find(*range, needed))
    };
    (size.needed..=SMALL).find_map(|needed| ranges.iter().find_map(|range| find_in(range, needed)))
}

#[cfg(test)]
mod tests {
    use super::{LARGE, SMALL, SPARE_RANGES, Size, choose, prefix_len_for};

    #[test]
    fn subnet_fits_the_instances_and_avoids_routes() {
        for (taken, preferred, containers, expected) in [
            ("10.0.0.0/16", LARGE, 2, "10.213.0.0/22"),
            ("10.213.1.5/32", LARGE, 2, "10.213.4.0/22"),
            ("10.0.0.0/16", SMALL, 2, "10.213.128.0/26"),
            ("10.213.0.0/17", LARGE, 61, "10.213.128.0/26"),
            ("10.213.0.0/17", LARGE, 62, "10.213.128.0/25"),
            ("10.213.0.0/17", SMALL, 4_000, "10.213.128.0/22"),
            ("10.0.0.0/8", LARGE, 2, "192.168.192.0/22"),
        ] {
            let size = Size { preferred, needed: prefix_len_for(containers) };
            assert_eq!(choose(&SPARE_RANGES, &[taken.parse().unwrap()], size).unwrap().to_string(), expected);
        }
    }

    #[test]
    fn subnet_range_holds_hundreds_of_environments() {
        let (mut taken, mut count) = (Vec::new(), 0);
        while let Some(subnet) = choose(&SPARE_RANGES[..1], &taken, Size { preferred: LARGE, needed: SMALL })
        {
            taken.push(subnet);
            (taken, count) = (ipnet::Ipv4Net::aggregate(&taken), count + 1);
        }
        assert_eq!(count, 32 + 512);
    }
}

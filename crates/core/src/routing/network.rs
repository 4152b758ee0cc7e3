//! The entries of an allowlist: an address, or a network such as `10.0.0.0/8`.

use std::net::IpAddr;

use crate::sort;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Network {
    is_ipv4: bool,
    /// The network address, left-aligned in 128 bits.
    value: u128,
    prefix_len: u32,
}

impl Network {
    /// Returns `None` if the text is malformed or host bits are set.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (address, prefix_len) =
            text.split_once('/').map_or((text, None), |(address, prefix_len)| (address, Some(prefix_len)));
        let address = address.parse::<IpAddr>().ok()?;
        let (value, max_bits) = match address {
            IpAddr::V4(address) => (u128::from(address.to_bits()) << 96, 32),
            IpAddr::V6(address) => (address.to_bits(), 128),
        };
        let prefix_len = prefix_len.map_or(Some(max_bits), |prefix_len| prefix_len.parse().ok())?;
        (prefix_len <= max_bits && value.checked_shl(prefix_len).unwrap_or(0) == 0).then_some(Self {
            is_ipv4: address.is_ipv4(),
            value,
            prefix_len,
        })
    }

    pub(crate) fn contains(self, other: Self) -> bool {
        self.is_ipv4 == other.is_ipv4
            && self.prefix_len <= other.prefix_len
            && (self.value ^ other.value).leading_zeros() >= self.prefix_len
    }
}

/// The networks of an allowlist, sorted. A network that lies inside another network of the list is omitted.
pub(crate) struct Networks(Vec<Network>);

impl Networks {
    pub(crate) fn new(mut networks: Vec<Network>) -> Self {
        sort::ascending(&mut networks);
        networks.dedup_by(|later, earlier| earlier.contains(*later));
        Self(networks)
    }

    pub(crate) fn contains(&self, other: Network) -> bool {
        let end = self.0.partition_point(|network| *network <= other);
        end.checked_sub(1).and_then(|last| self.0.get(last)).is_some_and(|network| network.contains(other))
    }
}

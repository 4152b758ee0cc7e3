//! The addresses at which visitors reach this machine.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use anyhow::{Result, ensure};

/// The most addresses of one machine.
const ADDRESSES_MAX: usize = 8;

/// Those that were given, or else the address of `advertise` if that is a public one.
pub(super) fn addresses(given: Option<BTreeSet<IpAddr>>, advertise: &str) -> Result<BTreeSet<IpAddr>> {
    let Some(given) = given else {
        return Ok(advertise
            .parse::<SocketAddr>()
            .map(|at| at.ip())
            .into_iter()
            .filter(|ip| is_public(*ip))
            .collect());
    };
    ensure!(given.len() <= ADDRESSES_MAX, "edge.public has more than {ADDRESSES_MAX} addresses");
    for ip in &given {
        ensure!(
            !ip.is_unspecified() && !ip.is_multicast(),
            "edge.public has {ip}, to which visitors cannot connect"
        );
    }
    Ok(given.into_iter().map(|ip| ip.to_canonical()).collect())
}

fn is_public(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => {
            // 100.64.0.0/10, which carriers and Tailscale use.
            let is_shared = ip.octets()[0] == 100 && ip.octets()[1] & 0xc0 == 64;
            !(ip.is_private() || ip.is_loopback() || ip.is_link_local() || ip.is_unspecified() || is_shared)
        }
        // 2000::/3.
        IpAddr::V6(ip) => ip.segments()[0] & 0xe000 == 0x2000,
    }
}

#[cfg(test)]
mod tests {
    use super::addresses;

    #[test]
    fn a_private_address_is_published_only_on_request() {
        for (advertise, count) in [
            ("203.0.113.5:7400", 1),
            ("[2001:db8::5]:7400", 1),
            ("10.0.0.1:7400", 0),
            ("100.101.1.2:7400", 0),
            ("[fd00::1]:7400", 0),
            ("n1.example.com:7400", 0),
        ] {
            assert_eq!(addresses(None, advertise).unwrap().len(), count, "{advertise}");
        }
        let given = |ip: &str| addresses(Some([ip.parse().unwrap()].into()), "203.0.113.5:7400");
        assert_eq!(given("10.0.0.1").unwrap(), ["10.0.0.1".parse().unwrap()].into());
        assert!(given("0.0.0.0").is_err());
    }
}

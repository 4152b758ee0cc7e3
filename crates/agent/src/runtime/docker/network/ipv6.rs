//! Gives containers outgoing IPv6. Each network gets a private prefix, which the engine translates to the
//! machine's address (NAT).

use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::Ipv6Addr;

use bollard::models::IpamConfig;
use serde_json::Value;

use crate::host::routes;
use crate::runtime::docker::engine::Engine;
use crate::runtime::docker::engine::advice::Advice;

/// The path and content of a file that makes glibc prefer IPv4. Other resolvers already do so when the IPv6
/// address is private. Without the file, a server that binds to its own host name, such as Next.js, would
/// listen only on IPv6. The edge connects over IPv4, so it could not reach that server.
pub(super) const RESOLVER_FILE: (&str, &str) = ("/etc/gai.conf", "precedence ::ffff:0:0/96 100\n");
/// Minimum Docker version for enabling IPv6. Earlier versions either do not apply NAT to IPv6 by default, or
/// let other machines route packets directly to containers.
const MIN_ENGINE_VERSION: u32 = 28;
/// Engine settings that Temps requires before it enables IPv6. If one is off, IPv6 traffic is either not
/// routed, or can reach the networks of other environments.
const REQUIRED_SETTINGS: [&str; 4] = ["iptables", "ip6tables", "ip-forward", "ip-masq"];

pub(in crate::runtime::docker) fn has_route() -> bool {
    routes::mtu_to(routes::INTERNET_V6).is_some()
}

/// Returns the reason why IPv6 cannot safely be enabled on a network, if there is one.
pub(in crate::runtime::docker) async fn obstacle(
    engine: &Engine,
    daemon_settings: &io::Result<Value>,
) -> Option<Advice> {
    if engine.major_version().await < Some(MIN_ENGINE_VERSION) {
        return Some(Advice::new(
            format!("Docker is older than version {MIN_ENGINE_VERSION}"),
            "upgrade Docker",
        ));
    }
    let settings = match daemon_settings {
        Ok(settings) => settings,
        Err(error) => {
            return Some(Advice::new(
                format!("Docker's settings cannot be read ({error})"),
                "let the server's user read /etc/docker/daemon.json and see the process of dockerd",
            ));
        }
    };
    if let Some(name) = REQUIRED_SETTINGS.into_iter().find(|name| settings[*name].as_bool() == Some(false)) {
        return Some(Advice::new(
            format!("Docker's setting `{name}` is off"),
            "switch it on and restart Docker",
        ));
    }
    let interface = routes::interface_endangered_by_forwarding()?;
    Some(Advice::new(
        format!("forwarding would make {interface} lose the routes that its router advertises"),
        format!(
            "write `net/ipv6/conf/{interface}/accept_ra = 2` to /etc/sysctl.d/60-temps.conf and run `sysctl --system`"
        ),
    ))
}

/// Returns a random unique local prefix (RFC 4193).
pub(super) fn new_subnet() -> IpamConfig {
    let prefix = u128::from((RandomState::new().hash_one(()) >> 8) | (0xfd << 56)) << 64;
    IpamConfig {
        subnet: Some(format!("{}/64", Ipv6Addr::from_bits(prefix))),
        gateway: Some(Ipv6Addr::from_bits(prefix + 1).to_string()),
        ..IpamConfig::default()
    }
}

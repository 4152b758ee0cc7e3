//! Chooses the MTU of container networks. It must not exceed the path MTU, because downloads hang if
//! oversized packets are dropped without an ICMP error.

use std::net::IpAddr;

use bollard::models::Network;
use serde_json::Value;

use super::default_bridge;
use crate::host::routes;

pub(super) const OPTION: &str = "com.docker.network.driver.mtu";
pub(in crate::runtime::docker) const ENGINE_DEFAULT: u32 = 1_500;

pub(in crate::runtime::docker) fn of_network(network: &Network) -> u32 {
    network.options.as_ref().and_then(|options| options.get(OPTION)?.parse().ok()).unwrap_or(ENGINE_DEFAULT)
}

/// Returns the smallest of these MTUs: that of each route to `destinations`, that of the engine's default
/// bridge, and `ENGINE_DEFAULT`. `networks` lists all of the engine's networks.
pub(in crate::runtime::docker) fn of_paths(networks: &[Network], destinations: &[IpAddr]) -> u32 {
    let of_routes = destinations.iter().copied().filter_map(routes::mtu_to);
    of_routes.chain(default_bridge(networks).map(of_network)).fold(ENGINE_DEFAULT, u32::min)
}

/// Returns the MTU that an operator has made the engine's default for new networks.
pub(super) fn configured(daemon_settings: &Value) -> Option<u32> {
    daemon_settings["default-network-opts"]["bridge"][OPTION].as_str()?.parse().ok()
}

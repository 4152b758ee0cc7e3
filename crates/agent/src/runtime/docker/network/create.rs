//! Creates an environment's network. Chooses a subnet and an MTU that suit the machine, and decides whether
//! to enable IPv6.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::time::Duration;

use bollard::models::{Ipam, IpamConfig, NetworkCreateRequest};
use futures_util::future::join_all;
use ipnet::Ipv4Net;
use temps_core::model::ClusterState;
use temps_core::nodes::assignment::InstanceTask;
use temps_core::text::docker::DockerMessage;

use super::subnet::Size;
use super::{daemon_settings, ipv6, is_confined, list_all, mtu, network_labels, subnet, subnets_of};
use crate::host::routes;
use crate::runtime::docker::DockerRuntime;
use crate::runtime::docker::engine::{EngineError, SLOW_TIMEOUT};

/// Maximum number of subnets to try. Another program, such as a second node on the same engine, can take the
/// chosen subnet first.
const MAX_ATTEMPTS: usize = 64;
pub(super) const IPV6_MODE: &str = "com.docker.network.bridge.gateway_mode_ipv6";
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// Extra addresses in each network, for jobs and one-off commands.
const SPARE_ADDRESSES: usize = 16;

pub(super) async fn create(runtime: &DockerRuntime, task: &InstanceTask) -> Result<(), EngineError> {
    let engine = &runtime.engine;
    let state = runtime.ledger.as_ref().map(|ledger| ledger.state());
    let state = state.as_deref();
    let networks = list_all(engine).await?;
    let mut destinations = resolve_control_addresses(state).await;
    let mut taken: Vec<_> = networks.iter().flat_map(subnets_of).collect();
    let mut foreign = routes::destinations();
    // Keep the new subnet from overlapping the other nodes' addresses. Add them explicitly, because in some
    // clouds they are reached through the default route and so do not appear in the routing table.
    foreign.extend(destinations.iter().filter_map(|address| match address {
        IpAddr::V4(address) => Some(Ipv4Net::from(*address)),
        IpAddr::V6(_) => None,
    }));
    foreign.retain(|destination| !taken.iter().any(|subnet| subnet.contains(destination)));
    taken = Ipv4Net::aggregate(&[taken, foreign.clone()].concat());

    let settings = daemon_settings::read(engine).await;
    let wants_ipv6 = runtime.network_options.ipv6.unwrap_or(true) && !is_confined(runtime, task);
    let has_ipv6 = wants_ipv6 && ipv6::has_route() && ipv6::obstacle(engine, &settings).await.is_none();
    let mut ipv6_subnet = has_ipv6.then(ipv6::new_subnet);
    let mut ipv6_error = None;
    destinations.push(routes::INTERNET_V4);
    destinations.extend(has_ipv6.then_some(routes::INTERNET_V6));
    let configured_mtu = settings.as_ref().ok().and_then(mtu::configured);
    let mtu = mtu::of_paths(&networks, &destinations).min(configured_mtu.unwrap_or(u32::MAX));

    let ranges = ranges(runtime, &foreign).await?;
    for _ in 0..MAX_ATTEMPTS {
        let Some(subnet) = subnet::choose(&ranges, &taken, size(state, task)) else { break };
        let request = request(runtime, task, (subnet, ipv6_subnet.clone()), mtu);
        match engine.call(SLOW_TIMEOUT, |docker| async move { docker.create_network(request).await }).await {
            Err(error) if DockerMessage::SubnetOverlaps.matches(&error.to_string()) => taken.push(subnet),
            Err(EngineError::Refused(reason)) if ipv6_subnet.is_some() => {
                tracing::warn!(reason, "the engine refused a network with IPv6; creating one without");
                ipv6_subnet = None;
                ipv6_error = Some(reason);
            }
            // A conflict means that the network was created concurrently.
            Ok(_) | Err(EngineError::Conflict(_)) => {
                if has_ipv6 {
                    *runtime.ipv6_refusal.lock() = ipv6_error;
                }
                return Ok(());
            }
            Err(error) => return Err(error),
        }
    }
    let ranges: Vec<_> = ranges.iter().map(ToString::to_string).collect();
    Err(EngineError::Refused(format!(
        "the environment needs a network, but other networks and the machine's routes leave no subnet in {}; set `address_range` under [docker] in server.toml to a free range, or remove unused environments",
        ranges.join(", ")
    )))
}

/// Returns the address ranges to choose a subnet from, in order of preference. `foreign` lists the addresses
/// that are in use outside the engine.
async fn ranges(runtime: &DockerRuntime, foreign: &[Ipv4Net]) -> Result<Vec<Ipv4Net>, EngineError> {
    if let Some(range) = runtime.network_options.address_range {
        return Ok(vec![range.0]);
    }
    // Prefer the address pools that an operator has configured in the engine. `default_address_pools` lists
    // only configured pools, not the engine's built-in ones.
    let info = runtime.engine.info().await?;
    let pools = info.default_address_pools.iter().flatten();
    let mut ranges: Vec<Ipv4Net> = pools.filter_map(|pool| pool.base.as_ref()?.parse().ok()).collect();
    let pool_count = ranges.len();
    ranges.extend(subnet::default_ranges());
    // Try a default range last if part of it is in use outside the engine. Such a range probably belongs to a
    // private network, which may have more subnets than this machine's routes show.
    ranges[pool_count..].sort_by_key(|range| foreign.iter().any(|other| range.contains(other)));
    Ok(ranges)
}

fn size(state: Option<&ClusterState>, task: &InstanceTask) -> Size {
    let instances = state.and_then(|state| {
        let environment = state.environments.get(&task.instance.environment)?;
        let spec = &state.release(Some(task.instance.release))?.spec;
        Some(
            spec.processes
                .keys()
                .map(|process| environment.instance_count(spec, process) as usize)
                .sum::<usize>(),
        )
    });
    // Double the instance count, because two releases run during a deployment.
    let containers = 2 * instances.unwrap_or(1) + task.link_names.len() + SPARE_ADDRESSES;
    let preferred = match (task.is_database, task.preview) {
        (true, _) => subnet::SMALL,
        (false, true) => subnet::MEDIUM,
        (false, false) => subnet::LARGE,
    };
    // Cap the subnet size for previews, so that a branch with many instances cannot use up the address range.
    let largest = if task.preview { subnet::MEDIUM } else { subnet::LARGE };
    Size { preferred, needed: subnet::prefix_len_for(containers).max(largest) }
}

/// Resolves the control addresses of all nodes. Skips names that do not resolve in time.
async fn resolve_control_addresses(state: Option<&ClusterState>) -> Vec<IpAddr> {
    let mut lookups = Vec::new();
    for node in state.iter().flat_map(|state| state.nodes.values()) {
        lookups
            .push(tokio::time::timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host(node.control_addr.clone())));
    }
    join_all(lookups)
        .await
        .into_iter()
        .filter_map(|result| result.ok()?.ok())
        .flatten()
        .map(|address| address.ip())
        .collect()
}

fn request(
    runtime: &DockerRuntime,
    task: &InstanceTask,
    (subnet, ipv6_subnet): (Ipv4Net, Option<IpamConfig>),
    mtu: u32,
) -> NetworkCreateRequest {
    let names = (task.project.as_str(), task.environment.as_str());
    let mut options = HashMap::from([("com.docker.network.bridge.name".to_owned(), new_bridge_name())]);
    if mtu < mtu::ENGINE_DEFAULT {
        options.insert(mtu::OPTION.to_owned(), mtu.to_string());
    }
    if ipv6_subnet.is_some() {
        // Request NAT explicitly, because an operator may have changed the engine's default mode.
        options.insert(IPV6_MODE.to_owned(), "nat".to_owned());
    }
    let subnet = IpamConfig {
        subnet: Some(subnet.to_string()),
        // Set the gateway explicitly. Without it, some engines older than Docker 24 fail to start if a power
        // loss interrupts the network's removal.
        gateway: subnet.hosts().next().map(|address| address.to_string()),
        ..IpamConfig::default()
    };
    NetworkCreateRequest {
        name: runtime.owner.network_name(names),
        driver: Some("bridge".to_owned()),
        labels: Some(network_labels(&runtime.owner, names)),
        options: Some(options),
        // The edge still reaches the containers of an internal network, and they reach their links through it.
        internal: Some(is_confined(runtime, task)),
        // Enable IPv6 if there is an IPv6 subnet, and disable it if server.toml has `ipv6 = false`. In all
        // other cases, use the engine's default.
        enable_ipv6: ipv6_subnet
            .is_some()
            .then_some(true)
            .or(runtime.network_options.ipv6.filter(|is_on| !is_on)),
        ipam: Some(Ipam {
            config: Some([subnet].into_iter().chain(ipv6_subnet).collect()),
            ..Ipam::default()
        }),
        ..NetworkCreateRequest::default()
    }
}

/// Returns a random name for a bridge, with the 15 characters that Linux allows for an interface name. The
/// prefix `br-temps` lets two sets of firewall rules match: those of `packaging/temps-firewall`, and any that
/// an operator has written for Docker bridges (`br-*`).
fn new_bridge_name() -> String {
    format!("br-temps{:07x}", RandomState::new().hash_one(()) >> 36)
}

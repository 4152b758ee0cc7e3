//! To which nodes a public address should lead. How a provider or a network learns of that is not known here.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::host;
use crate::model::{AddressMethod, ClusterState, Millis, Node, NodeId, PublicAddress};
use crate::reach::accepts_visitors;

/// The TTL of the records of a DNS name, where the provider allows one that short.
const DNS_TTL: Millis = 30_000;
/// How long a load balancer is given to notice that a node is out of service.
pub const BALANCER_DELAY: Millis = 15_000;

/// How long resolvers may cache an address record at a DNS provider.
#[must_use]
pub fn ttl(provider: &str) -> Millis {
    if matches!(provider, "cloudflare" | "hetzner") { 2 * DNS_TTL } else { DNS_TTL }
}

/// The form in which an IP address or a DNS name is stored.
///
/// # Errors
/// It is neither.
pub fn normalise(text: &str) -> Result<String, String> {
    if let Ok(ip) = text.parse::<IpAddr>() {
        return Ok(ip.to_canonical().to_string());
    }
    let is_name = |name: &String| {
        let top = name.rsplit_once('.').map(|(_, top)| top);
        !text.contains(':') && top.is_some_and(|top| !top.bytes().all(|b| b.is_ascii_digit()))
    };
    host::normalise(text).ok().filter(is_name).ok_or_else(|| {
        format!("{text:?} is no IP address or DNS name; write it without a port or prefix length, such as 192.0.2.10 or lb.example.com")
    })
}

/// Whether an address could lead to a node now.
pub(crate) fn is_eligible(state: &ClusterState, address: &PublicAddress, node: &Node) -> bool {
    accepts_visitors(state, node)
        && match address.method {
            AddressMethod::Virtual { .. } => address.offers.get(&node.id) == Some(&Ok(())),
            AddressMethod::Dns(_) => !node.facts.public.is_empty(),
            AddressMethod::Floating(_) | AddressMethod::Balancer => true,
        }
}

/// The nodes to which an address should lead. `silent` are those that the leader has just stopped hearing.
///
/// An IP address stays with its holder for as long as that can serve. Without a node that can, nothing changes: a doubtful
/// address is better than none.
#[must_use]
pub fn wanted(
    state: &ClusterState,
    address: &PublicAddress,
    silent: &BTreeSet<NodeId>,
    now: Millis,
) -> BTreeSet<NodeId> {
    let eligible = || state.nodes.values().filter(|node| is_eligible(state, address, node));
    let is_current = |node: &Node| address.nodes.contains(&node.id);
    let is_stable = |node: &Node| node.stability.stable_at <= now;
    let wanted: BTreeSet<_> = match address.method {
        AddressMethod::Virtual { .. } | AddressMethod::Floating(_) => {
            let heard = eligible().filter(|node| !silent.contains(&node.id));
            let best = heard.min_by_key(|node| (!is_current(node), node.cordoned, !is_stable(node), node.id));
            best.map(|node| node.id).into_iter().collect()
        }
        AddressMethod::Dns(_) => {
            // A record outlives a failure by its TTL, so a node that has just returned waits, if there are others.
            let is_needed = !eligible().any(is_current);
            eligible()
                .filter(|node| is_needed || is_current(node) || is_stable(node))
                .map(|node| node.id)
                .collect()
        }
        AddressMethod::Balancer => eligible().map(|node| node.id).collect(),
    };
    if wanted.is_empty() { address.nodes.clone() } else { wanted }
}

/// The A and AAAA records that a DNS name should have.
#[must_use]
pub fn records(state: &ClusterState, address: &PublicAddress) -> BTreeSet<IpAddr> {
    let nodes = address.nodes.iter().filter_map(|id| state.nodes.get(id));
    nodes.flat_map(|node| node.facts.public.iter().copied()).collect()
}

/// The addresses that still send visitors to a node, although another one could take them.
pub(crate) fn leaving(state: &ClusterState, node: NodeId) -> impl Iterator<Item = &String> {
    let can_leave = move |address: &PublicAddress| {
        state.nodes.values().any(|other| other.id != node && is_eligible(state, address, other))
    };
    state
        .addresses
        .iter()
        .filter(move |(_, address)| address.leads_to(node) && can_leave(address))
        .map(|(name, _)| name)
}

/// Why an address does not lead to a node that serves, for a person.
#[must_use]
pub fn problem(state: &ClusterState, address: &PublicAddress) -> Option<String> {
    if address.failure.is_some() {
        return address.failure.clone();
    }
    let serves = |id: &NodeId| state.nodes.get(id).is_some_and(|node| is_eligible(state, address, node));
    if address.nodes.iter().any(serves) {
        return None;
    }
    let reasons = obstacles(state, address);
    let reasons = if reasons.is_empty() { String::new() } else { format!(" ({})", reasons.join("; ")) };
    Some(format!("it leads to no node that serves{reasons}"))
}

/// The live nodes to which an address cannot lead because of their setup, each with the reason.
#[must_use]
pub fn obstacles(state: &ClusterState, address: &PublicAddress) -> Vec<String> {
    let obstacle = |node: &Node| match address.method {
        AddressMethod::Virtual { .. } => address.offers.get(&node.id)?.clone().err(),
        AddressMethod::Dns(_) => node
            .facts
            .public
            .is_empty()
            .then(|| "it has no public address; set `public` in [edge] of its server.toml".to_owned()),
        AddressMethod::Floating(_) | AddressMethod::Balancer => None,
    };
    state.up().filter_map(|node| Some(format!("{}: {}", node.name, obstacle(node)?))).collect()
}

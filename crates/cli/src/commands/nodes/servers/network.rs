//! Chooses the addresses at which the nodes reach each other, and tests them.

use std::net::IpAddr;

use futures_util::future::try_join_all;
use ipnet::IpNet;
use temps_core::nodes::public_addresses::is_public;

use super::machine::Machine;
use super::{API_PORT, EDGE_PEER_PORT, Problems};
use crate::exit::Failure;

/// A special port number: probing it sends a ping instead of opening a connection.
const PING: u16 = 0;
/// Two private addresses count as being in the same network if they share at least this many leading bits.
/// This tells ranges such as 10.0.0.0/8 and 192.168.0.0/16 apart.
const MIN_PRIVATE_PREFIX: u32 = 8;

/// Chooses the address that each machine advertises to the other nodes. If the machines join an existing
/// cluster, `anchor` is the address of one of its nodes.
pub(super) async fn choose(
    machines: &[Machine],
    network: Option<IpNet>,
    anchor: Option<IpAddr>,
    problems: &mut Problems,
) -> Result<Vec<IpAddr>, Failure> {
    let mut options: Vec<_> = machines.iter().map(|machine| possible_addresses(machine, network)).collect();
    if let ([machine], None) = (machines, anchor) {
        // For a single machine, prefer its SSH address. A private address may be internal to the provider,
        // and there is no second machine yet to test whether other nodes could reach it.
        options[0].sort_by_key(|ip| Some(*ip) != machine.network.ssh_address);
    }
    let candidates = candidates(&options, anchor);
    if candidates.is_empty() {
        for (machine, options) in machines.iter().zip(&options) {
            let addresses: Vec<_> = machine.network.addresses.iter().map(IpAddr::to_string).collect();
            match network {
                Some(network) if options.is_empty() => {
                    problems.add(
                        machine.ssh.describe(&format!(
                            "it has no address in {network}, only {}",
                            addresses.join(", ")
                        )),
                    );
                }
                _ => {
                    problems.add("the machines share no network; connect them, or name theirs with --network")
                }
            }
        }
    }
    let (mut unproven, mut first_blocked) = (None, None);
    for addresses in candidates {
        let nodes: Vec<_> = machines.iter().zip(addresses.iter().copied()).collect();
        // Test machines that run the ufw firewall by ping or on their SSH port, because ufw still blocks the
        // Temps ports.
        let (closed, open): (Vec<_>, Vec<_>) =
            nodes.iter().copied().partition(|(machine, _)| machine.network.has_ufw);
        let blocked = blocked_ports(&nodes, &open).await?;
        if !blocked.is_empty() {
            first_blocked.get_or_insert(blocked);
        } else if are_reachable(&nodes, &closed).await? {
            return Ok(addresses);
        } else {
            unproven.get_or_insert(addresses);
        }
    }
    for problem in first_blocked.filter(|_| unproven.is_none()).into_iter().flatten() {
        problems.add(problem);
    }
    Ok(unproven.unwrap_or_default())
}

/// Tests the API port and the edge peer port from each source to each destination, and describes the blocked
/// connections.
pub(super) async fn blocked_ports(
    sources: &[(&Machine, IpAddr)],
    destinations: &[(&Machine, IpAddr)],
) -> Result<Vec<String>, Failure> {
    let test = async |(source, own): &(&Machine, IpAddr)| {
        let others = destinations.iter().filter(|(_, address)| address != own);
        let ports: Vec<_> =
            others.flat_map(|(_, address)| [(*address, API_PORT), (*address, EDGE_PEER_PORT)]).collect();
        describe_blocked(source, &ports).await
    };
    Ok(try_join_all(sources.iter().map(test)).await?.into_iter().flatten().collect())
}

/// Returns a message that names the `ports` that `source` cannot reach, or `None` if it reaches them all.
pub(super) async fn describe_blocked(
    source: &Machine,
    ports: &[(IpAddr, u16)],
) -> Result<Option<String>, Failure> {
    let reached = probe(source, ports).await?;
    let blocked = ports.iter().filter(|port| !reached.contains(port));
    let blocked: Vec<_> = blocked.map(|port| std::net::SocketAddr::from(*port).to_string()).collect();
    let advice = "allow that in the firewalls of the machines and the provider, or choose another --network";
    Ok((!blocked.is_empty())
        .then(|| source.ssh.describe(&format!("it cannot reach {}; {advice}", blocked.join(", ")))))
}

/// Returns whether every destination responds to a ping or on its SSH port. Each destination is probed from
/// only one source, because SSH servers ban addresses that keep connecting without logging in.
async fn are_reachable(
    sources: &[(&Machine, IpAddr)],
    destinations: &[(&Machine, IpAddr)],
) -> Result<bool, Failure> {
    for (destination, address) in destinations {
        if let Some((source, _)) = sources.iter().find(|(_, own)| own != address)
            && probe(source, &[(*address, PING)]).await?.is_empty()
            && probe(source, &[(*address, destination.network.ssh_port)]).await?.is_empty()
        {
            return Ok(false);
        }
    }
    Ok(true)
}

async fn probe(source: &Machine, ports: &[(IpAddr, u16)]) -> Result<Vec<(IpAddr, u16)>, Failure> {
    if ports.is_empty() {
        return Ok(Vec::new());
    }
    let targets: Vec<_> = ports.iter().map(|(address, port)| format!("{address} {port}")).collect();
    let reply = source
        .ssh
        .run(&["probe"].into_iter().chain(targets.iter().map(String::as_str)).collect::<Vec<_>>())
        .await?;
    let reached =
        ports.iter().zip(&targets).filter(|(_, target)| reply.all("reached").any(|line| line == *target));
    Ok(reached.map(|(port, _)| *port).collect())
}

/// Returns the addresses that a machine could advertise, the preferred ones first.
fn possible_addresses(machine: &Machine, network: Option<IpNet>) -> Vec<IpAddr> {
    if let Some(configured) =
        machine.temps.config.address("advertise").filter(|_| machine.is_member() || network.is_none())
    {
        return vec![configured.ip()];
    }
    let mut addresses = machine.network.addresses.clone();
    addresses.extend(machine.network.public.iter().filter(|ip| !machine.network.addresses.contains(ip)));
    addresses.retain(|ip| network.is_none_or(|network| network.contains(ip)));
    addresses.sort_by_key(|ip| (is_public(*ip), ip.is_ipv6()));
    addresses
}

/// Returns the ways to choose one address per machine so that all chosen addresses could be in the same
/// network. `options` lists the possible addresses of each machine.
fn candidates(options: &[Vec<IpAddr>], anchor: Option<IpAddr>) -> Vec<Vec<IpAddr>> {
    let anchors = anchor.map_or_else(|| options.first().cloned().unwrap_or_default(), |anchor| vec![anchor]);
    let nearest = |anchor: IpAddr, own: &[IpAddr]| {
        let is_near = |ip: &&IpAddr| {
            let is_same_kind = ip.is_ipv4() == anchor.is_ipv4() && is_public(**ip) == is_public(anchor);
            own.len() == 1
                || is_same_kind && (is_public(anchor) || common_prefix(anchor, **ip) >= MIN_PRIVATE_PREFIX)
        };
        // Among public addresses, choose the machine's first, because the later ones may be floating IPs that
        // can move to another machine.
        let distance = |ip: &&IpAddr| if is_public(anchor) { 0 } else { 128 - common_prefix(anchor, **ip) };
        own.iter().filter(is_near).min_by_key(distance).copied()
    };
    let sets = anchors
        .into_iter()
        .filter_map(|anchor| options.iter().map(|own| nearest(anchor, own)).collect::<Option<Vec<_>>>());
    sets.filter(|set| (1..set.len()).all(|index| !set[..index].contains(&set[index]))).collect()
}

fn common_prefix(a: IpAddr, b: IpAddr) -> u32 {
    match (a, b) {
        (IpAddr::V4(a), IpAddr::V4(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
        (IpAddr::V6(a), IpAddr::V6(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::candidates;

    fn parse(text: &str) -> Vec<Vec<IpAddr>> {
        text.split(", ").map(|set| set.split(' ').map(|ip| ip.parse().unwrap()).collect()).collect()
    }

    #[test]
    fn addresses_of_one_network_are_tried_together() {
        for (machines, anchor, expected) in [
            (
                "10.0.0.1 203.0.113.1, 10.0.0.2 198.51.100.2",
                None,
                "10.0.0.1 10.0.0.2, 203.0.113.1 198.51.100.2",
            ),
            (
                "10.19.0.5 10.114.0.2, 10.114.0.3 10.19.0.6",
                None,
                "10.19.0.5 10.19.0.6, 10.114.0.2 10.114.0.3",
            ),
            ("10.0.0.1 203.0.113.1, 192.168.0.2 203.0.113.2", None, "203.0.113.1 203.0.113.2"),
            ("10.0.0.4 203.0.113.1, 10.0.0.4 203.0.113.2", None, "203.0.113.1 203.0.113.2"),
            ("10.0.0.4 203.0.113.4 2001:db8::4", Some("2001:db8::1"), "2001:db8::4"),
        ] {
            assert_eq!(
                candidates(&parse(machines), anchor.map(|ip| ip.parse().unwrap())),
                parse(expected),
                "{machines}"
            );
        }
    }
}

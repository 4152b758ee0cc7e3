//! Checks how well applications are isolated: whether the container firewall runs, and whether an IP
//! allowlist or a list of trusted proxies includes a node's address. These checks give only warnings.

use std::net::IpAddr;
use std::time::Duration;

use futures_util::future::join_all;
use ipnet::IpNet;
use temps_core::model::{ClusterState, Node, RuntimeKind};
use temps_core::problems::Area;
use temps_wire::proto::Diagnosis;

use super::CheckFindings;
use super::machines::NodeReport;
use crate::peer::firewall;
use crate::views;

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// A node's name, and an address from which its applications reach other nodes.
type NodeAddress<'a> = (&'a str, IpAddr);

pub(super) fn check_firewalls(reports: &[NodeReport<'_>]) -> Vec<Diagnosis> {
    let states = reports.iter().filter_map(|NodeReport { node, response, .. }| {
        let state = response.as_ref().ok()?.container_firewall.as_str();
        Some((node.name.as_str(), node.facts.runtime == Some(RuntimeKind::Docker), state))
    });
    firewall_findings(states)
}

/// Returns the findings about container firewalls. Each item of `nodes` is (name, runs containers, firewall
/// state).
fn firewall_findings<'a>(nodes: impl IntoIterator<Item = (&'a str, bool, &'a str)>) -> Vec<Diagnosis> {
    let mut check = CheckFindings::new(Area::Firewall);
    let mut protected = Vec::new();
    let mut unprotected = Vec::new();
    let mut exposed = Vec::new();
    let mut protects_containers = false;
    for (name, runs_containers, state) in nodes {
        if state == firewall::ON {
            protected.push(name);
            protects_containers |= runs_containers;
        } else if runs_containers {
            // Count every state other than `ON` as unprotected. That includes nodes whose operator has masked
            // the firewall service.
            unprotected.push(name);
            exposed.extend((state == firewall::OFF).then_some(name));
        }
    }
    let summary = format!("the firewall for containers runs on {}", protected.join(", "));
    if protects_containers && !unprotected.is_empty() {
        check.add_warning(
            format!("{summary} but not on {}, so an application that uses an instance role or a service on its machine can fail when it moves", unprotected.join(", ")),
            "run temps-firewall on all nodes with the same /etc/temps/firewall.conf, or on none: `systemctl disable --now temps-firewall && systemctl mask temps-firewall`",
        );
    }
    if !exposed.is_empty() {
        check.add_warning(
            format!("containers and builds on {} can reach a cloud's metadata service and all ports of their machine", exposed.join(", ")),
            "run `systemctl enable --now temps-firewall` there. If applications use an instance role or a service on the machine, first allow that in /etc/temps/firewall.conf. To decline, run `systemctl mask temps-firewall`",
        );
    }
    if protected.is_empty() {
        return check.findings;
    }
    check.findings_or_ok(summary)
}

pub(super) async fn node_addresses(state: &ClusterState) -> Vec<NodeAddress<'_>> {
    let lookups: Vec<_> = state.nodes.values().map(addresses_of).collect();
    join_all(lookups).await.concat()
}

async fn addresses_of(node: &Node) -> Vec<NodeAddress<'_>> {
    let mut addresses = node.facts.public_ips.clone();
    for host in [&node.control_addr, &node.edge_peer] {
        // Skip a host name that does not resolve, because the port check already reports it.
        if let Ok(Ok(resolved)) = tokio::time::timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host(host)).await {
            addresses.extend(resolved.map(|address| address.ip()));
        }
    }
    addresses.into_iter().map(|address| (node.name.as_str(), address)).collect()
}

pub(super) fn check_allowlists(
    state: &ClusterState,
    reports: &[NodeReport<'_>],
    nodes: &[NodeAddress<'_>],
) -> Vec<Diagnosis> {
    let mut check = CheckFindings::new(Area::Allowlists);
    for environment in state.environments.values() {
        let release = state.release(environment.current);
        if let Some(overlap) =
            release.and_then(|release| describe_overlap(&release.spec.routes.options.allow, nodes))
        {
            let (project, name) = views::project_and_environment(state, Some(environment));
            check.add_warning(
                format!("{project} ({name}): `allow` {overlap}, so every application, preview and build there passes it"),
                "list only the visitors' networks in `allow`, or add `basic_auth`",
            );
        }
    }
    for NodeReport { node, response, .. } in reports {
        if let Some(overlap) =
            response.as_ref().ok().and_then(|response| describe_overlap(&response.trusted_proxies, nodes))
        {
            check.add_warning(
                format!("{}: `trusted` {overlap}, so every application, preview and build there can claim any client address", node.name),
                "list only the proxies' own addresses in `trusted` under [edge] in that node's server.toml",
            );
        }
    }
    check.findings
}

/// Finds the first of `networks` that contains a node's address, and returns text for a warning, such as "has
/// 10.0.0.0/8, which covers node-1".
fn describe_overlap(networks: &[String], nodes: &[NodeAddress<'_>]) -> Option<String> {
    networks.iter().find_map(|text| {
        let network = text.parse::<IpNet>().or_else(|_| text.parse::<IpAddr>().map(IpNet::from)).ok()?;
        let mut names: Vec<_> =
            nodes.iter().filter(|(_, address)| network.contains(address)).map(|(name, _)| *name).collect();
        names.dedup();
        (!names.is_empty()).then(|| format!("has {text}, which covers {}", names.join(", ")))
    })
}

#[cfg(test)]
mod tests {
    use super::firewall_findings;

    #[test]
    fn names_nodes_whose_firewalls_differ() {
        let findings = |old, new| firewall_findings([("old", true, old), ("new", true, new)]);
        for state in ["off", "declined", ""] {
            let finding = &findings(state, "on")[0];
            assert_eq!(finding.level, "warning");
            assert!(finding.text.contains("runs on new but not on old"), "{finding:?}");
        }
        assert!(findings("declined", "declined").is_empty());
        let finding = &findings("on", "on")[0];
        assert!(finding.level == "ok" && finding.text.ends_with("runs on old, new"), "{finding:?}");
    }
}

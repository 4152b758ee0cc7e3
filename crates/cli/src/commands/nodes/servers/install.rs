//! Installs the software on new nodes, and starts them.

use std::net::IpAddr;
use std::time::Duration;

use serde_json::json;
use temps_identity::token::ApiToken;
use temps_wire::client::{Api, Client};
use temps_wire::proto::CreateJoinTokenRequest;

use super::api::{NodeApi, wait_until};
use super::machine::Machine;
use super::packages::Packages;
use super::plan::{NewNode, Step};
use super::server_config::Start;
use super::{network, run_all};
use crate::commands::nodes::addresses::{fetch_addresses, wait_until_settled};
use crate::exit::Failure;
use crate::screen::escape;

const JOIN_TOKEN_TTL_MS: u64 = 10 * 60 * 1000;
const JOIN_TIMEOUT: Duration = Duration::from_secs(180);

/// Opens and tests the nodes' ports, and installs Docker and Temps. If `nodes` will join an existing cluster,
/// `peer` is a node of that cluster.
pub(super) async fn prepare(
    nodes: &[NewNode],
    peer: Option<(&Machine, IpAddr)>,
    packages: &Packages,
) -> Result<(), Failure> {
    run_all(nodes.iter().filter(|node| node.needs(Step::OpenPorts)).map(open_ports)).await?;
    let destinations: Vec<_> = nodes.iter().map(|node| (&node.machine, node.address)).collect();
    let sources: Vec<_> = destinations.iter().copied().chain(peer).collect();
    let blocked = network::blocked_ports(&sources, &destinations).await?;
    if !blocked.is_empty() {
        let failure = Failure::other("the machines cannot reach each other");
        return Err(blocked.iter().fold(failure, |failure, line| failure.help(escape(line))));
    }
    let peers: Vec<_> = sources.iter().map(|(_, address)| *address).collect();
    run_all(nodes.iter().map(|node| install(node, &peers, packages))).await
}

async fn open_ports(node: &NewNode) -> Result<(), Failure> {
    node.machine.ssh.report("opening ports 80, 443, 7400 and 7401 in ufw");
    // Behind NAT, open the ports for any destination address, because incoming packets are not addressed to
    // the node's advertised address.
    let is_local = node.machine.network.addresses.contains(&node.address);
    let address = if is_local { node.address.to_string() } else { "any".to_owned() };
    node.machine.ssh.run(&["open_ports", &address]).await.map(drop)
}

async fn install(node: &NewNode, peers: &[IpAddr], packages: &Packages) -> Result<(), Failure> {
    let Machine { ssh, network, .. } = &node.machine;
    if node.needs(Step::InstallDocker) {
        ssh.report("installing Docker");
        ssh.run(&[
            "install_docker",
            &engine_config(network.mtu, peers.iter().copied().chain(network.ssh_client)),
        ])
        .await?;
    }
    packages.save_signer_on(&node.machine).await?;
    if node.needs(Step::InstallTemps) {
        packages.upload(&node.machine).await?;
        ssh.report(&format!("installing Temps {}", packages.version));
        ssh.run(&["install_package"]).await?;
    }
    Ok(())
}

/// Returns the content of Docker's `daemon.json`. `needed` lists the addresses that the machine must be able
/// to reach. If one of them is in Docker's default bridge range, 172.17.0.0/16, the file selects another
/// range, so that the bridge does not make that address unreachable.
fn engine_config(mtu: Option<u32>, mut needed: impl Iterator<Item = IpAddr>) -> String {
    let mut config = json!({ "live-restore": true });
    if let Some(mtu) = mtu.filter(|mtu| *mtu < 1500) {
        config["mtu"] = json!(mtu);
    }
    if needed.any(|ip| begins_with(ip, [172, 17])) {
        config["bip"] = json!("198.18.0.1/20");
    }
    format!("{config:#}\n")
}

fn begins_with(ip: IpAddr, prefix: [u8; 2]) -> bool {
    matches!(ip, IpAddr::V4(ip) if ip.octets().starts_with(&prefix))
}

pub(super) async fn configure(node: &NewNode, start: &Start, join_token: &str) -> Result<(), Failure> {
    let Machine { ssh, network, temps, .. } = &node.machine;
    let mut config = temps.config.clone();
    // Use another address range for containers if the SSH client or the node has an address in the default
    // range. The overlap would make that address unreachable.
    if network.ssh_client.into_iter().chain([node.address]).any(|ip| begins_with(ip, [172, 18])) {
        config.set_default("docker.address_range", "10.213.0.0/16");
    }
    let config = config.render(&node.name, node.address, &network.public, start);
    ssh.run(&["configure", &config, join_token]).await.map(drop)
}

/// Joins `node` to the cluster through `endpoint`, unless it is already a member. If the existing node
/// `model` is given, its container firewall settings are copied to the new node first.
pub(super) async fn join(
    node: &NewNode,
    model: Option<&Machine>,
    cluster: &Client,
    token: &ApiToken,
    endpoint: &str,
) -> Result<(), Failure> {
    let ssh = &node.machine.ssh;
    if !node.machine.is_member() {
        ssh.report(&format!("joining as {}, at {}", node.name, node.address));
        if let Some(Machine { temps, .. }) = model {
            ssh.run(&["copy_firewall", &temps.firewall_state, &temps.firewall_config]).await?;
        }
        let request = CreateJoinTokenRequest { ttl_ms: JOIN_TOKEN_TTL_MS, uses: 1 };
        let join_token = cluster.send(&request, Api::create_join_token).await?.token;
        configure(node, &Start::Join { endpoint: endpoint.to_owned() }, &join_token).await?;
    }
    ssh.run(&["start_server"]).await?;
    wait_until_ready(node, cluster, token).await
}

pub(super) async fn wait_until_ready(
    node: &NewNode,
    cluster: &Client,
    token: &ApiToken,
) -> Result<(), Failure> {
    let (ssh, api) = (&node.machine.ssh, NodeApi::open(&node.machine, token).await?);
    wait_until(ssh, JOIN_TIMEOUT, async || api.check_is_current(cluster).await.map(drop)).await?;
    ssh.report(&format!("{} is ready", node.name));
    Ok(())
}

/// Returns whether this kind of public address must be assigned to a node's own network interface.
pub(super) fn needs_address_helper(method: &str, provider: &str) -> bool {
    method == "virtual" || (method, provider) == ("floating", "hetzner")
}

pub(super) async fn start_address_helpers(nodes: &[NewNode]) -> Result<(), Failure> {
    run_all(
        nodes.iter().map(|node| async { node.machine.ssh.run(&["start_address_helper"]).await.map(drop) }),
    )
    .await
}

/// Prepares the new nodes to serve the cluster's existing public addresses.
pub(super) async fn support_addresses(nodes: &[NewNode], cluster: &Client) -> Result<(), Failure> {
    let addresses = fetch_addresses(cluster).await?;
    if addresses.iter().any(|address| needs_address_helper(&address.method, &address.provider)) {
        start_address_helpers(nodes).await?;
    }
    // Wait until each public address points to a node, but do not fail if one has a problem. `temps doctor`
    // runs next, and reports such problems.
    for address in addresses {
        wait_until_settled(cluster, &address.address).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::engine_config;

    #[test]
    fn bridge_of_the_engine_leaves_the_user_connected() {
        let config = |client: &str| engine_config(None, [client.parse().unwrap()].into_iter());
        assert!(config("172.17.3.4").contains("bip") && !config("172.18.3.4").contains("bip"));
    }
}

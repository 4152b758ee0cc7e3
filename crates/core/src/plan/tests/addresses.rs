//! Tests that public addresses move to the nodes that serve traffic.

use std::collections::BTreeSet;

use super::{Cluster, web_spec};
use crate::command::{AddressCommand, Command, Reboot};
use crate::model::{AddressMethod, NodeId, Provider, Redacted};
use crate::nodes::drain::may_power_off;
use crate::nodes::public_addresses::{address_problem, desired_nodes, desired_records};

const IP: &str = "192.0.2.10";
const DNS_NAME: &str = "lb.example.com";
const VIRTUAL_IP: AddressMethod = AddressMethod::Virtual { interface: None };

fn add_address(address: &str, method: AddressMethod) -> Command {
    Command::Addresses(AddressCommand::Add { address: address.to_owned(), method, basis: None })
}

fn dns_method() -> AddressMethod {
    AddressMethod::Dns(Provider { name: "rfc2136".to_owned(), secret: Redacted("sealed".to_owned()) })
}

impl Cluster {
    fn report_offer(&mut self, node: u64, offer: Result<(), String>) {
        self.write(Command::Addresses(AddressCommand::Offer {
            address: IP.to_owned(),
            node: NodeId(node),
            offer,
        }));
    }

    /// Reassigns an address the way the leader would if `silent_nodes` were unresponsive. Returns the nodes
    /// that the address now points to.
    fn reassign(&mut self, name: &str, silent_nodes: &[u64]) -> Vec<u64> {
        let (address, entry) = (name.to_owned(), &self.state.addresses[name]);
        let nodes =
            desired_nodes(&self.state, entry, &silent_nodes.iter().copied().map(NodeId).collect(), self.now);
        self.write(Command::Addresses(AddressCommand::Assign {
            address: address.clone(),
            epoch: entry.epoch,
            nodes,
        }));
        let entry = &self.state.addresses[name];
        let outcome = Ok(desired_records(&self.state, entry));
        self.write(Command::Addresses(AddressCommand::Applied { address, epoch: entry.epoch, outcome }));
        self.state.addresses[name].nodes.iter().map(|node| node.0).collect()
    }
}

#[test]
fn virtual_ip_moves_off_silent_or_draining_node_without_failback() {
    let mut cluster = Cluster::with_deployment(web_spec(3));
    cluster.write(add_address(IP, VIRTUAL_IP));
    cluster.report_offer(1, Err("its address helper is not running".to_owned()));
    assert_eq!(cluster.reassign(IP, &[]), [0; 0]);
    assert!(
        address_problem(&cluster.state, &cluster.state.addresses[IP])
            .unwrap()
            .contains("n1: its address helper")
    );
    (1..=3).for_each(|node| cluster.report_offer(node, Ok(())));
    assert_eq!(cluster.reassign(IP, &[]), [1]);
    assert_eq!(cluster.reassign(IP, &[1]), [2]);
    assert_eq!(cluster.reassign(IP, &[]), [2]);
    assert_eq!(cluster.reassign(IP, &[1, 2, 3]), [2], "the holder stays if all nodes are silent");
    cluster.write(Command::Reboot(Reboot::Shutdown { node: NodeId(2) }));
    cluster.advance(0);
    assert!(!may_power_off(&cluster.state, NodeId(2)));
    assert_eq!(cluster.reassign(IP, &[]), [1]);
    assert!(may_power_off(&cluster.state, NodeId(2)));
}

#[test]
fn deposed_leader_cannot_move_address() {
    let mut cluster = Cluster::with_deployment(web_spec(1));
    cluster.write(add_address(IP, VIRTUAL_IP));
    cluster.report_offer(1, Ok(()));
    let epoch = cluster.state.addresses[IP].epoch;
    cluster.reassign(IP, &[]);
    let stale_assignment =
        AddressCommand::Assign { address: IP.to_owned(), epoch, nodes: BTreeSet::from([NodeId(3)]) };
    assert!(cluster.try_write(Command::Addresses(stale_assignment)).is_err());
}

#[test]
fn dns_records_list_serving_nodes_and_drain_waits_for_ttl() {
    let mut cluster = Cluster::with_deployment(web_spec(3));
    for node in 1..=3 {
        cluster.update_facts(node, |facts| {
            facts.public_ips = [format!("203.0.113.{node}").parse().unwrap()].into()
        });
    }
    cluster.write(add_address(DNS_NAME, dns_method()));
    assert_eq!(cluster.reassign(DNS_NAME, &[]), [1, 2, 3]);
    cluster.mark_node_lost(1);
    assert_eq!(cluster.reassign(DNS_NAME, &[]), [2, 3]);
    cluster.boot_node(1);
    assert_eq!(cluster.reassign(DNS_NAME, &[]), [2, 3], "n1 came back too recently");
    cluster.advance(30_000);
    assert_eq!(cluster.reassign(DNS_NAME, &[]), [1, 2, 3]);
    cluster.write(Command::DrainNode { node: NodeId(3) });
    for (elapsed, is_drained) in [(0, false), (29_000, false), (1_000, true)] {
        cluster.advance(elapsed);
        assert_eq!(cluster.reassign(DNS_NAME, &[]), [1, 2]);
        assert_eq!(may_power_off(&cluster.state, NodeId(3)), is_drained);
    }
}

#[test]
fn rejects_invalid_addresses() {
    let on_interface = |name: &str| AddressMethod::Virtual { interface: Some(name.to_owned()) };
    let mut cluster = Cluster::new();
    for (address, method, expected) in [
        ("10.0.0.2", VIRTUAL_IP, "the address of node n2"),
        ("224.0.0.1", VIRTUAL_IP, "unicast"),
        ("192.0.2.10/24", VIRTUAL_IP, "without a port or prefix length"),
        (DNS_NAME, VIRTUAL_IP, "is a host name"),
        (IP, dns_method(), "need a name"),
        (IP, on_interface("eth0; reboot"), "not a valid network interface name"),
    ] {
        let refusal = cluster.rejection_message(add_address(address, method));
        assert!(refusal.contains(expected), "{refusal}");
    }
}

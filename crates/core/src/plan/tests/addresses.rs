//! Public addresses follow the nodes that serve.

use std::collections::BTreeSet;

use super::{Cluster, web};
use crate::command::{Addresses, Command, Reboot};
use crate::drain::may_power_off;
use crate::model::{AddressMethod, NodeId, Opaque, Provider};
use crate::public_addresses::{problem, records, wanted};

const IP: &str = "192.0.2.10";
const NAME: &str = "lb.example.com";
const VIRTUAL: AddressMethod = AddressMethod::Virtual { interface: None };

fn add(address: &str, method: AddressMethod) -> Command {
    Command::Addresses(Addresses::Add { address: address.to_owned(), method })
}

fn dns() -> AddressMethod {
    AddressMethod::Dns(Provider { name: "rfc2136".to_owned(), secret: Opaque("sealed".to_owned()) })
}

impl Cluster {
    fn offer(&mut self, node: u64, offer: Result<(), String>) {
        self.write(Command::Addresses(Addresses::Offer {
            address: IP.to_owned(),
            node: NodeId(node),
            offer,
        }));
    }

    /// Does what the leader does with an address while it does not hear `silent`, and returns where it leads.
    fn follow(&mut self, name: &str, silent: &[u64]) -> Vec<u64> {
        let (address, known) = (name.to_owned(), &self.state.addresses[name]);
        let nodes = wanted(&self.state, known, &silent.iter().copied().map(NodeId).collect(), self.now);
        self.write(Command::Addresses(Addresses::Assign {
            address: address.clone(),
            epoch: known.epoch,
            nodes,
        }));
        let known = &self.state.addresses[name];
        let outcome = Ok(records(&self.state, known));
        self.write(Command::Addresses(Addresses::Applied { address, epoch: known.epoch, outcome }));
        self.state.addresses[name].nodes.iter().map(|node| node.0).collect()
    }
}

#[test]
fn a_virtual_ip_leaves_a_silent_or_draining_node_and_does_not_move_back() {
    let mut cluster = Cluster::deployed(web(3));
    cluster.write(add(IP, VIRTUAL));
    cluster.offer(1, Err("its address helper is not running".to_owned()));
    assert_eq!(cluster.follow(IP, &[]), [0; 0]);
    assert!(
        problem(&cluster.state, &cluster.state.addresses[IP]).unwrap().contains("n1: its address helper")
    );
    (1..=3).for_each(|node| cluster.offer(node, Ok(())));
    assert_eq!(cluster.follow(IP, &[]), [1]);
    assert_eq!(cluster.follow(IP, &[1]), [2]);
    assert_eq!(cluster.follow(IP, &[]), [2]);
    assert_eq!(cluster.follow(IP, &[1, 2, 3]), [2], "a doubtful holder is better than none");
    cluster.write(Command::Reboot(Reboot::Shutdown { node: NodeId(2) }));
    cluster.pass(0);
    assert!(!may_power_off(&cluster.state, NodeId(2)));
    assert_eq!(cluster.follow(IP, &[]), [1]);
    assert!(may_power_off(&cluster.state, NodeId(2)));
}

#[test]
fn a_deposed_leader_moves_no_address() {
    let mut cluster = Cluster::deployed(web(1));
    cluster.write(add(IP, VIRTUAL));
    cluster.offer(1, Ok(()));
    let epoch = cluster.state.addresses[IP].epoch;
    cluster.follow(IP, &[]);
    let late = Addresses::Assign { address: IP.to_owned(), epoch, nodes: BTreeSet::from([NodeId(3)]) };
    assert!(cluster.answer(Command::Addresses(late)).is_err());
}

#[test]
fn dns_records_list_the_nodes_that_serve_and_a_drain_waits_for_their_ttl() {
    let mut cluster = Cluster::deployed(web(3));
    for node in 1..=3 {
        cluster.report(node, |facts| facts.public = [format!("203.0.113.{node}").parse().unwrap()].into());
    }
    cluster.write(add(NAME, dns()));
    assert_eq!(cluster.follow(NAME, &[]), [1, 2, 3]);
    cluster.lose(1);
    assert_eq!(cluster.follow(NAME, &[]), [2, 3]);
    cluster.boot(1);
    assert_eq!(cluster.follow(NAME, &[]), [2, 3], "it has only just returned");
    cluster.pass(30_000);
    assert_eq!(cluster.follow(NAME, &[]), [1, 2, 3]);
    cluster.write(Command::DrainNode { node: NodeId(3) });
    for (time, is_drained) in [(0, false), (29_000, false), (1_000, true)] {
        cluster.pass(time);
        assert_eq!(cluster.follow(NAME, &[]), [1, 2]);
        assert_eq!(may_power_off(&cluster.state, NodeId(3)), is_drained);
    }
}

#[test]
fn an_address_that_cannot_work_is_refused() {
    let interface = |name: &str| AddressMethod::Virtual { interface: Some(name.to_owned()) };
    let mut cluster = Cluster::new();
    for (address, method, why) in [
        ("10.0.0.2", VIRTUAL, "the address of node n2"),
        ("224.0.0.1", VIRTUAL, "unicast"),
        ("192.0.2.10/24", VIRTUAL, "without a port or prefix length"),
        (NAME, VIRTUAL, "is a name"),
        (IP, dns(), "need a name"),
        (IP, interface("eth0; reboot"), "no name of a network interface"),
    ] {
        let refusal = cluster.refusal(add(address, method));
        assert!(refusal.contains(why), "{refusal}");
    }
}

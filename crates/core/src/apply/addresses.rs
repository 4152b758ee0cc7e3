//! Public addresses: added by people, assigned by the leader, and confirmed by whoever moved them.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::{Answer, Change, done, invalid, not_found, unchanged};
use crate::command::{Addresses, Rejection};
use crate::model::{AddressMethod, Index, MachineEvent, NodeId, PublicAddress, What};
use crate::public_addresses::{self, BALANCER_DELAY};

/// The most addresses of a cluster.
const ADDRESSES_MAX: usize = 16;
/// The longest name of a network interface on Linux, in bytes.
const INTERFACE_MAX: usize = 15;
/// The longest reason that is kept, in characters.
const WHY_MAX: usize = 300;

impl Change<'_> {
    pub(super) fn addresses(&mut self, change: &Addresses) -> Answer {
        match change {
            Addresses::Add { address, method } => self.add_address(address, method),
            Addresses::Remove { address } => {
                self.state.addresses.remove(address).ok_or_else(|| unknown(address))?;
                done()
            }
            Addresses::Offer { address, node, offer } => {
                let offer = offer.clone().map_err(|why| bounded(&why));
                let is_member = self.state.nodes.contains_key(node);
                let found = self.state.addresses.get_mut(address).ok_or_else(|| unknown(address))?;
                if !is_member || found.offers.get(node) == Some(&offer) {
                    return unchanged();
                }
                found.offers.insert(*node, offer);
                done()
            }
            Addresses::Assign { address, epoch, nodes } => self.assign_address(address, *epoch, nodes),
            Addresses::Applied { address, epoch, outcome } => {
                self.address_applied(address, *epoch, outcome.as_ref())
            }
        }
    }

    fn add_address(&mut self, address: &str, method: &AddressMethod) -> Answer {
        check(address, method).map_err(invalid)?;
        let ip = address.parse::<IpAddr>().ok().filter(|_| method.has_one_holder());
        let has_it =
            |control: &str| control.parse::<std::net::SocketAddr>().is_ok_and(|at| Some(at.ip()) == ip);
        let mut nodes = self.state.nodes.values();
        if let Some(node) = nodes.find(|node| has_it(&node.control) || has_it(&node.edge_peer)) {
            return Err(invalid(format!(
                "{address} is the address of node {}; choose one that no machine has",
                node.name
            )));
        }
        let (index, count) = (self.index, self.state.addresses.len());
        match self.state.addresses.get_mut(address) {
            Some(known) if known.method == *method => unchanged(),
            Some(known) if known.method.word() != method.word() => Err(Rejection::Conflict {
                why: format!("{address} is a {} address already; remove it first", known.method.word()),
            }),
            Some(known) => {
                (known.method, known.epoch, known.failure) = (method.clone(), index, None);
                done()
            }
            None if count >= ADDRESSES_MAX => {
                Err(invalid(format!("a cluster has at most {ADDRESSES_MAX} public addresses")))
            }
            None => {
                self.state.addresses.insert(address.to_owned(), PublicAddress::new(method.clone(), index));
                done()
            }
        }
    }

    fn assign_address(&mut self, address: &str, epoch: Index, nodes: &BTreeSet<NodeId>) -> Answer {
        let index = self.index;
        let public =
            nodes.iter().filter_map(|id| self.state.nodes.get(id)).flat_map(|node| node.facts.public.clone());
        let public: Vec<_> = public.collect();
        let found = self.address_at(address, epoch)?;
        if found.nodes == *nodes {
            return unchanged();
        }
        (found.nodes, found.epoch) = (nodes.clone(), index);
        // Before they exist, so that a leader that fails halfway leaves no record behind that nobody removes.
        if matches!(found.method, AddressMethod::Dns(_)) {
            found.records.extend(public);
        }
        done()
    }

    fn address_applied(
        &mut self,
        address: &str,
        epoch: Index,
        outcome: Result<&BTreeSet<IpAddr>, &String>,
    ) -> Answer {
        let clock = self.state.clock;
        let found = self.address_at(address, epoch)?;
        let before = found.clone();
        let event = match outcome {
            Ok(records) => {
                let delay = match &found.method {
                    AddressMethod::Dns(provider) => public_addresses::ttl(&provider.name),
                    AddressMethod::Balancer => BALANCER_DELAY,
                    AddressMethod::Virtual { .. } | AddressMethod::Floating(_) => 0,
                };
                found.cached.extend(before.applied.iter().map(|node| (*node, clock.saturating_add(delay))));
                found.cached.retain(|node, until| *until > clock && !before.nodes.contains(node));
                (found.applied, found.records, found.failure) = (found.nodes.clone(), records.clone(), None);
                let nodes = found.nodes.iter().copied().collect();
                (found.applied != before.applied)
                    .then(|| MachineEvent::AddressMoved { address: address.to_owned(), nodes })
            }
            Err(why) => {
                let why = bounded(why);
                found.failure = Some(why.clone());
                before
                    .failure
                    .is_none()
                    .then(|| MachineEvent::AddressFailed { address: address.to_owned(), why })
            }
        };
        if *found == before {
            return unchanged();
        }
        if let Some(change) = event {
            self.emit(None, None, What::Machine { change });
        }
        done()
    }

    fn address_at(&mut self, address: &str, epoch: Index) -> Result<&mut PublicAddress, Rejection> {
        let found = self.state.addresses.get_mut(address).ok_or_else(|| unknown(address))?;
        if found.epoch == epoch { Ok(found) } else { Err(Rejection::Stale { seen: epoch, now: found.epoch }) }
    }
}

fn check(address: &str, method: &AddressMethod) -> Result<(), String> {
    if public_addresses::normalise(address)? != address {
        return Err(format!("{address:?} is not normalised"));
    }
    let ip = address.parse::<IpAddr>().ok();
    if ip.is_some_and(|ip| ip.is_unspecified() || ip.is_multicast() || ip.is_loopback()) {
        return Err(format!("visitors cannot connect to {address}; choose a unicast address"));
    }
    if let AddressMethod::Virtual { interface: Some(name) } = method {
        let is_plain = name.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b));
        if !is_plain || !(1..=INTERFACE_MAX).contains(&name.len()) {
            return Err(format!("{name:?} is no name of a network interface, such as eth0"));
        }
    }
    match (method, ip) {
        (AddressMethod::Virtual { .. } | AddressMethod::Floating(_), None) => {
            Err(format!("a {} address is an IP address, and {address} is a name", method.word()))
        }
        (AddressMethod::Dns(_), Some(_)) => {
            Err(format!("DNS records need a name such as lb.example.com, not {address}"))
        }
        (AddressMethod::Virtual { .. } | AddressMethod::Floating(_), Some(_))
        | (AddressMethod::Dns(_), None)
        | (AddressMethod::Balancer, _) => Ok(()),
    }
}

fn bounded(why: &str) -> String {
    why.chars().filter(|c| !c.is_control()).take(WHY_MAX).collect()
}

fn unknown(address: &str) -> Rejection {
    not_found(format!("public address {address:?}; see `temps cluster address list`"))
}

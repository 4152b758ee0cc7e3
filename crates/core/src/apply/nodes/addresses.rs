//! Applies public address commands. Operators add addresses, and the leader assigns them to nodes. Each move
//! is confirmed by the component that performed it.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::apply::{ApplyContext, ApplyResult, done, invalid, not_found, unchanged};
use crate::command::{AddressCommand, Rejection};
use crate::model::{AddressMethod, EventKind, Index, MachineEvent, NodeId, PublicAddress};
use crate::nodes::public_addresses::{self, BALANCER_DELAY};

const MAX_ADDRESSES: usize = 16;
/// Maximum length of a Linux network interface name, in bytes.
const MAX_INTERFACE_LEN: usize = 15;
/// Maximum length of a stored failure reason, in characters.
const MAX_REASON_CHARS: usize = 300;

impl ApplyContext<'_> {
    pub(in crate::apply) fn apply_addresses(&mut self, change: &AddressCommand) -> ApplyResult {
        match change {
            AddressCommand::Add { address, method, .. } => self.add_address(address, method),
            AddressCommand::Remove { address } => {
                self.state.addresses.remove(address).ok_or_else(|| unknown_address(address))?;
                done()
            }
            AddressCommand::Offer { address, node, offer } => {
                let offer = offer.clone().map_err(|reason| sanitize_reason(&reason));
                let is_member = self.state.nodes.contains_key(node);
                let public_address =
                    self.state.addresses.get_mut(address).ok_or_else(|| unknown_address(address))?;
                if !is_member || public_address.offers.get(node) == Some(&offer) {
                    return unchanged();
                }
                public_address.offers.insert(*node, offer);
                done()
            }
            AddressCommand::Assign { address, epoch, nodes } => self.assign_address(address, *epoch, nodes),
            AddressCommand::Applied { address, epoch, outcome } => {
                self.record_address_move(address, *epoch, outcome.as_ref())
            }
        }
    }

    fn add_address(&mut self, address: &str, method: &AddressMethod) -> ApplyResult {
        validate_address(address, method).map_err(invalid)?;
        let ip = address.parse::<IpAddr>().ok().filter(|_| method.targets_single_node());
        let uses_ip =
            |endpoint: &str| endpoint.parse::<std::net::SocketAddr>().is_ok_and(|addr| Some(addr.ip()) == ip);
        let mut nodes = self.state.nodes.values();
        if let Some(node) = nodes.find(|node| uses_ip(&node.control_addr) || uses_ip(&node.edge_peer)) {
            return Err(invalid(format!(
                "{address} is the address of node {}; choose one that no machine uses",
                node.name
            )));
        }
        let (index, count) = (self.index, self.state.addresses.len());
        match self.state.addresses.get_mut(address) {
            Some(existing) if existing.method == *method => unchanged(),
            Some(existing) if existing.method.as_str() != method.as_str() => Err(Rejection::Conflict {
                reason: format!(
                    "{address} is already a {} address; remove it first",
                    existing.method.as_str()
                ),
            }),
            Some(existing) => {
                (existing.method, existing.epoch, existing.failure) = (method.clone(), index, None);
                done()
            }
            None if count >= MAX_ADDRESSES => {
                Err(invalid(format!("a cluster can have at most {MAX_ADDRESSES} public addresses")))
            }
            None => {
                self.state.addresses.insert(address.to_owned(), PublicAddress::new(method.clone(), index));
                done()
            }
        }
    }

    fn assign_address(&mut self, address: &str, epoch: Index, nodes: &BTreeSet<NodeId>) -> ApplyResult {
        let index = self.index;
        let public_ips = nodes
            .iter()
            .filter_map(|id| self.state.nodes.get(id))
            .flat_map(|node| node.facts.public_ips.clone());
        let public_ips: Vec<_> = public_ips.collect();
        let entry = self.address_at_epoch(address, epoch)?;
        if entry.nodes == *nodes {
            return unchanged();
        }
        (entry.nodes, entry.epoch) = (nodes.clone(), index);
        // Store the IPs before creating their DNS records, so that no records are orphaned if the leader
        // fails halfway.
        if matches!(entry.method, AddressMethod::Dns(_)) {
            entry.records.extend(public_ips);
        }
        done()
    }

    fn record_address_move(
        &mut self,
        address: &str,
        epoch: Index,
        outcome: Result<&BTreeSet<IpAddr>, &String>,
    ) -> ApplyResult {
        let clock = self.state.clock;
        let entry = self.address_at_epoch(address, epoch)?;
        let old_entry = entry.clone();
        let event = match outcome {
            Ok(records) => {
                let cache_ttl = match &entry.method {
                    AddressMethod::Dns(provider) => public_addresses::ttl(&provider.name),
                    AddressMethod::Balancer => BALANCER_DELAY,
                    AddressMethod::Virtual { .. } | AddressMethod::Floating(_) => 0,
                };
                entry.cached_until.extend(
                    old_entry.applied_nodes.iter().map(|node| (*node, clock.saturating_add(cache_ttl))),
                );
                entry.cached_until.retain(|node, until| *until > clock && !old_entry.nodes.contains(node));
                (entry.applied_nodes, entry.records, entry.failure) =
                    (entry.nodes.clone(), records.clone(), None);
                let nodes = entry.nodes.iter().copied().collect();
                (entry.applied_nodes != old_entry.applied_nodes)
                    .then(|| MachineEvent::AddressMoved { address: address.to_owned(), nodes })
            }
            Err(reason) => {
                let reason = sanitize_reason(reason);
                entry.failure = Some(reason.clone());
                old_entry
                    .failure
                    .is_none()
                    .then(|| MachineEvent::AddressFailed { address: address.to_owned(), reason })
            }
        };
        if *entry == old_entry {
            return unchanged();
        }
        if let Some(change) = event {
            self.emit(None, None, EventKind::Machine { change });
        }
        done()
    }

    fn address_at_epoch(&mut self, address: &str, epoch: Index) -> Result<&mut PublicAddress, Rejection> {
        let entry = self.state.addresses.get_mut(address).ok_or_else(|| unknown_address(address))?;
        if entry.epoch == epoch {
            Ok(entry)
        } else {
            Err(Rejection::Stale { planned: epoch, current: entry.epoch })
        }
    }
}

fn validate_address(address: &str, method: &AddressMethod) -> Result<(), String> {
    if public_addresses::normalise(address)? != address {
        return Err(format!("{address:?} is not in canonical form"));
    }
    let ip = address.parse::<IpAddr>().ok();
    if ip.is_some_and(|ip| ip.is_unspecified() || ip.is_multicast() || ip.is_loopback()) {
        return Err(format!("clients cannot connect to {address}; choose a unicast address"));
    }
    if let AddressMethod::Virtual { interface: Some(name) } = method {
        let has_valid_chars = name.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b));
        if !has_valid_chars || !(1..=MAX_INTERFACE_LEN).contains(&name.len()) {
            return Err(format!("{name:?} is not a valid network interface name; use a name such as eth0"));
        }
    }
    match (method, ip) {
        (AddressMethod::Virtual { .. } | AddressMethod::Floating(_), None) => {
            Err(format!("a {} address must be an IP address, but {address} is a host name", method.as_str()))
        }
        (AddressMethod::Dns(_), Some(_)) => {
            Err(format!("DNS records need a name such as lb.example.com, not {address}"))
        }
        (AddressMethod::Virtual { .. } | AddressMethod::Floating(_), Some(_))
        | (AddressMethod::Dns(_), None)
        | (AddressMethod::Balancer, _) => Ok(()),
    }
}

fn sanitize_reason(reason: &str) -> String {
    crate::text::sanitize(reason, MAX_REASON_CHARS)
}

fn unknown_address(address: &str) -> Rejection {
    not_found(format!("public address {address:?}; see `temps cluster address list`"))
}

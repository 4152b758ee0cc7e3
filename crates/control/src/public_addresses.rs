//! Points public addresses at nodes that can serve traffic: the leader chooses the nodes, calls the provider,
//! and records the result.
//!
//! Virtual IPs need no provider. Nodes move them as soon as the assignment appears in the log.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use temps_core::command::{AddressCommand, Command};
use temps_core::model::{AddressMethod, ClusterState, Index, Node, NodeId, PublicAddress};
use temps_core::nodes::public_addresses::{desired_nodes, desired_records};
use temps_core::routing::table::EdgeReport;
use temps_identity::seal::Seal;
use temps_ledger::Ledger;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, info, warn};

use crate::dns::{Action, RecordValue};
use crate::duty::{Duty, propose};
use crate::provider::Provider;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// An IP address fails over if its node has not responded to the leader for this long and the node's edge is
/// also unresponsive. Restarting only the server process therefore causes no failover.
const UNRESPONSIVE_AFTER: Duration = Duration::from_secs(1);
/// Time limit for one change at a provider.
const PROVIDER_TIMEOUT: Duration = Duration::from_secs(90);
/// Retry delays: the first applies after one failure, the second after each further failure.
const RETRY_DELAYS: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(15)];
/// How often the current assignment is sent to the provider again, in case a delayed API call from a deposed
/// leader overwrote it.
const FLOATING_REFRESH_INTERVAL: Duration = Duration::from_secs(30);
const DNS_REFRESH_INTERVAL: Duration = Duration::from_secs(300);

/// Moves public addresses while this node is the leader.
pub struct AddressMover {
    ledger: Arc<dyn Ledger>,
    seal: Seal,
    edge_report: watch::Receiver<EdgeReport>,
    /// The task that applies the latest assignment of each address.
    updates: BTreeMap<String, (DesiredAddress, AbortOnDropHandle<()>)>,
}

/// Desired state of an address: its epoch and its DNS records.
type DesiredAddress = (Index, BTreeSet<IpAddr>);

impl AddressMover {
    /// `edge_report` tells which peers the local edge can reach.
    #[must_use]
    pub fn new(ledger: Arc<dyn Ledger>, seal: Seal, edge_report: watch::Receiver<EdgeReport>) -> Self {
        Self { ledger, seal, edge_report, updates: BTreeMap::new() }
    }

    /// Returns commands for the addresses that must move to other nodes, and starts any provider updates that
    /// the remaining addresses need.
    fn reconcile(&mut self) -> Vec<AddressCommand> {
        let state = self.ledger.state();
        self.updates.retain(|name, _| state.addresses.contains_key(name));
        let (unresponsive_nodes, now) = (self.unresponsive_nodes(), self.ledger.now());
        let mut assignments = Vec::new();
        for (name, address) in &state.addresses {
            let nodes = desired_nodes(&state, address, &unresponsive_nodes, now);
            if nodes != address.nodes {
                info!(address = name, ?nodes, "moving public address");
                assignments.push(AddressCommand::Assign {
                    address: name.clone(),
                    epoch: address.epoch,
                    nodes,
                });
            } else if !nodes.is_empty() && !matches!(address.method, AddressMethod::Virtual { .. }) {
                self.start_update(&state, name, address);
            }
        }
        assignments
    }

    fn unresponsive_nodes(&self) -> BTreeSet<NodeId> {
        let edge = self.edge_report.borrow();
        let is_edge_unresponsive =
            |node: &NodeId| edge.suspect_peers.contains(node) || edge.unreachable_peers.contains(node);
        let time_since_contact = self.ledger.time_since_contact().into_iter();
        time_since_contact
            .filter(|(node, elapsed)| *elapsed >= UNRESPONSIVE_AFTER && is_edge_unresponsive(node))
            .map(|(node, _)| node)
            .collect()
    }

    fn start_update(&mut self, state: &ClusterState, name: &str, address: &PublicAddress) {
        let is_dns = matches!(address.method, AddressMethod::Dns(_));
        let target = (address.epoch, if is_dns { desired_records(state, address) } else { BTreeSet::new() });
        if self.updates.get(name).is_some_and(|(current_target, _)| *current_target == target) {
            return;
        }
        let update = AddressUpdate {
            ledger: Arc::clone(&self.ledger),
            seal: self.seal.clone(),
            name: name.to_owned(),
            assigned_node: address.nodes.first().and_then(|id| state.nodes.get(id)).cloned(),
            address: address.clone(),
            records: target.1.clone(),
        };
        self.updates.insert(name.to_owned(), (target, AbortOnDropHandle::new(tokio::spawn(update.run()))));
    }
}

impl Duty for AddressMover {
    const NAME: &str = "the assignment of public addresses";

    fn ledger(&self) -> &dyn Ledger {
        &*self.ledger
    }

    async fn tick(&mut self) -> Result<Duration, String> {
        let mut result = Ok(());
        if self.ledger.time_without_quorum().is_zero() {
            for command in self.reconcile() {
                result = result.and(propose(&*self.ledger, Command::Addresses(command)).await.map(drop));
            }
        } else {
            self.reset();
        }
        result.map(|()| POLL_INTERVAL)
    }

    fn reset(&mut self) {
        self.updates.clear();
    }
}

/// A task that points one public address at its assigned nodes. Repeats the update periodically until
/// dropped.
struct AddressUpdate {
    ledger: Arc<dyn Ledger>,
    seal: Seal,
    name: String,
    address: PublicAddress,
    assigned_node: Option<Node>,
    records: BTreeSet<IpAddr>,
}

impl AddressUpdate {
    async fn run(mut self) {
        let mut failure_count = 0;
        loop {
            let started_at = Instant::now();
            let outcome = timeout(PROVIDER_TIMEOUT, self.update_provider())
                .await
                .unwrap_or_else(|_| Err("the provider request timed out".to_owned()));
            let delay = match (&outcome, &self.address.method) {
                (Err(error), _) => {
                    warn!(address = self.name, error, "failed to update a public address");
                    RETRY_DELAYS[failure_count.min(1)]
                }
                (Ok(()), AddressMethod::Floating(_)) => FLOATING_REFRESH_INTERVAL,
                (Ok(()), _) => DNS_REFRESH_INTERVAL,
            };
            debug!(address = self.name, took = ?started_at.elapsed(), "updated a public address");
            failure_count = if outcome.is_ok() { 0 } else { failure_count + 1 };
            if outcome.is_ok() {
                self.address.records.clone_from(&self.records);
            }
            let (outcome, deadline) = (outcome.map(|()| self.records.clone()), Instant::now() + delay);
            while Instant::now() < deadline {
                if self.should_record_outcome(&outcome) {
                    let (address, epoch) = (self.name.clone(), self.address.epoch);
                    let applied = AddressCommand::Applied { address, epoch, outcome: outcome.clone() };
                    if let Err(error) = propose(&*self.ledger, Command::Addresses(applied)).await {
                        debug!(error, "failed to record a public address change");
                    }
                }
                sleep(10 * POLL_INTERVAL).await;
            }
        }
    }

    /// Returns whether to write `outcome` to the log. True if the outcome differs from the stored one, or if
    /// a node's cached DNS records have expired.
    fn should_record_outcome(&self, outcome: &Result<BTreeSet<IpAddr>, String>) -> bool {
        let (state, now) = (self.ledger.state(), self.ledger.now());
        let Some(stored_address) = state.addresses.get(&self.name) else { return false };
        let Ok(records) = outcome else { return stored_address.failure.is_none() };
        stored_address.failure.is_some()
            || (&stored_address.applied_nodes, &stored_address.records) != (&stored_address.nodes, records)
            || stored_address.cached_until.values().any(|until| *until <= now)
    }

    async fn update_provider(&self) -> Result<(), String> {
        let Some(provider) = self.address.method.provider() else { return Ok(()) };
        let (provider, name) = (Provider::open(&self.seal, &provider.name, &provider.secret)?, &self.name);
        if let Ok(ip) = name.parse() {
            let node = self.assigned_node.as_ref().ok_or("the assigned node was removed")?;
            return provider
                .assign_floating_ip(ip, node)
                .await
                .map_err(|error| format!("{}: {error}", provider.name));
        }
        if self.records.is_empty() {
            return Err("none of the assigned nodes has a public address".to_owned());
        }
        // Add new records first, so that the name always resolves.
        let additions = self.records.iter().map(|ip| (ip, Action::Add));
        let removals = self.address.records.difference(&self.records).map(|ip| (ip, Action::Remove));
        let changes: Vec<_> = additions.chain(removals).map(|(ip, action)| (*ip, action)).collect();
        for (ip, action) in changes {
            provider.change_record(name, RecordValue::Address(ip), action).await?;
        }
        Ok(())
    }
}

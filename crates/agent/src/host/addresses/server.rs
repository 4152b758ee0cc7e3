//! Server side of the protocol with the address helper process. Sends the helper its configuration, and
//! reports to the cluster which virtual IPs this node has and which it could take over.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use temps_core::command::{AddressCommand, Command};
use temps_core::model::{AddressMethod, ClusterState, NodeId};
use temps_ledger::{Ledger, Proposal};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use super::{DesiredAddress, HelperConfig, VirtualIpStatus, interface, socket_path};

/// Interval between configuration updates and between reports. Also the timeout for quorum confirmation.
const SYNC_INTERVAL: Duration = Duration::from_millis(500);
/// If the helper is disconnected or unresponsive for this long, this node reports itself as ineligible for
/// virtual IPs. Shorter than the kernel lifetime of an address.
const HELPER_TIMEOUT: Duration = Duration::from_secs(3);
const FLOATING_IP_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Communicates with this node's address helper process. Never returns. `edge_listens` returns whether the
/// edge accepts connections on an address.
pub async fn serve(ledger: Arc<dyn Ledger>, data_dir: PathBuf, edge_listens: impl Fn(IpAddr) -> bool) {
    let status = watch::Sender::new(None);
    let accept_loop = async {
        let listener =
            listen(&data_dir).inspect_err(|error| warn!(%error, "failed to listen for the address helper; virtual IPs cannot be assigned to this node"));
        loop {
            let connection = match &listener {
                Ok(listener) => timeout(HELPER_TIMEOUT, listener.accept()).await.ok().and_then(Result::ok),
                Err(_) => None,
            };
            let Some((stream, _)) = connection else {
                status.send_replace(Some(Err(
                    "the address helper is not running; run `systemctl enable --now temps-address` on that node",
                )));
                sleep(SYNC_INTERVAL).await;
                continue;
            };
            let Err(error) = sync_helper(&*ledger, stream, &status).await;
            debug!(%error, "address helper disconnected");
        }
    };
    let report_loop = async {
        loop {
            let changes = status
                .borrow()
                .as_ref()
                .map(|status| pending_updates(&ledger.state(), ledger.node(), status, &edge_listens));
            for change in changes.unwrap_or_default() {
                let proposal = Proposal {
                    key: None,
                    actor: format!("node {}", ledger.node()),
                    command: Command::Addresses(change),
                };
                if let Err(error) = ledger.propose(proposal).await {
                    debug!(%error, "failed to commit the status of public addresses");
                }
            }
            sleep(SYNC_INTERVAL).await;
        }
    };
    let floating_ip_loop = async {
        loop {
            let warning = describe_missing_floating_ip(&ledger.state(), ledger.node());
            ledger.tasks().record_warning("the check of floating IPs", warning.as_deref());
            sleep(FLOATING_IP_CHECK_INTERVAL).await;
        }
    };
    tokio::join!(accept_loop, report_loop, floating_ip_loop);
}

/// The helper's latest status, or the reason it is unavailable.
type HelperStatus = Result<VirtualIpStatus, &'static str>;

fn listen(data_dir: &std::path::Path) -> io::Result<UnixListener> {
    let path = socket_path(data_dir);
    // This server holds the directory lock, so an existing socket file is stale.
    let _ = std::fs::remove_file(&path);
    let listener = UnixListener::bind(&path)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))?;
    Ok(listener)
}

async fn sync_helper(
    ledger: &dyn Ledger,
    stream: UnixStream,
    status: &watch::Sender<Option<HelperStatus>>,
) -> io::Result<std::convert::Infallible> {
    let mut stream = BufReader::new(stream);
    let mut changes = ledger.changes();
    let current_config = || helper_config(&ledger.state(), ledger.node());
    loop {
        let should_hold_ip = current_config()
            .addresses
            .values()
            .any(|desired| matches!(desired, DesiredAddress::Virtual { hold: true, .. }));
        let is_confirmed =
            should_hold_ip && matches!(timeout(SYNC_INTERVAL, ledger.barrier()).await, Ok(Ok(_)));
        let config = current_config();
        let line = serde_json::to_string(&HelperConfig { confirmed: is_confirmed, ..config.clone() })?;
        let mut response = String::new();
        let round_trip_future = async {
            stream.write_all(format!("{line}\n").as_bytes()).await?;
            stream.read_line(&mut response).await
        };
        timeout(HELPER_TIMEOUT, round_trip_future).await??;
        status.send_replace(Some(Ok(serde_json::from_str(&response)?)));
        let config_change_future =
            async { while changes.changed().await.is_ok() && current_config() == config {} };
        let _ = timeout(SYNC_INTERVAL, config_change_future).await;
    }
}

fn helper_config(state: &ClusterState, node: NodeId) -> HelperConfig {
    let addresses = state.addresses.iter().filter_map(|(name, address)| {
        let ip = name.parse().ok()?;
        let desired = match &address.method {
            AddressMethod::Virtual { interface } => {
                DesiredAddress::Virtual { interface: interface.clone(), hold: address.nodes.contains(&node) }
            }
            AddressMethod::Floating(provider) if needs_local_address(&provider.name, ip) => {
                DesiredAddress::Floating
            }
            AddressMethod::Floating(_) | AddressMethod::Dns(_) | AddressMethod::Balancer => return None,
        };
        Some((ip, desired))
    });
    HelperConfig { addresses: addresses.collect(), confirmed: false }
}

/// Whether a machine must have the floating IP on an interface. DigitalOcean translates IPv4 addresses, and a user's
/// program configures the IP itself.
fn needs_local_address(provider: &str, ip: IpAddr) -> bool {
    provider == "hetzner" || provider == "digitalocean" && ip.is_ipv6()
}

fn describe_missing_floating_ip(state: &ClusterState, node: NodeId) -> Option<String> {
    let mut addresses = helper_config(state, node).addresses.into_iter();
    let (ip, _) =
        addresses.find(|(ip, desired)| *desired == DesiredAddress::Floating && !interface::is_local(*ip))?;
    Some(format!(
        "no interface has the floating IP {ip}, so the node cannot serve it; see `systemctl status temps-address`"
    ))
}

/// Returns the changes in the status of this node's virtual IPs that are not yet in the cluster state.
fn pending_updates(
    state: &ClusterState,
    node: NodeId,
    helper_status: &HelperStatus,
    edge_listens: impl Fn(IpAddr) -> bool,
) -> Vec<AddressCommand> {
    let mut updates = Vec::new();
    for (name, address) in &state.addresses {
        let (AddressMethod::Virtual { .. }, Ok(ip)) = (&address.method, name.parse::<IpAddr>()) else {
            continue;
        };
        let offer = match helper_status {
            _ if !edge_listens(ip) => Some(Err(format!(
                "the node's edge does not listen on {ip}; set `http = \"[::]:80\"` and `https = \"[::]:443\"` under [edge] in the node's server.toml"
            ))),
            Ok(status) => status.eligibility.get(&ip).cloned(),
            Err(reason) => Some(Err((*reason).to_owned())),
        };
        // The replicated log truncates long reasons, so compare by prefix.
        let is_recorded = |offer: &Result<(), String>| {
            address.offers.get(&node).is_some_and(|recorded_offer| match (recorded_offer, offer) {
                (Err(recorded_reason), Err(reason)) => reason.starts_with(recorded_reason.as_str()),
                (recorded, offer) => recorded == offer,
            })
        };
        updates.extend(offer.filter(|offer| !is_recorded(offer)).map(|offer| AddressCommand::Offer {
            address: name.clone(),
            node,
            offer,
        }));
        let holds_ip = address.nodes.contains(&node)
            && helper_status.as_ref().is_ok_and(|status| status.assigned_ips.contains(&ip));
        // Delay the report, so that a draining previous holder stays up until its connections have finished.
        let delays_drain = helper_status.as_ref().is_ok_and(|status| status.shared_ips.contains(&ip))
            && address.applied_nodes.iter().filter_map(|id| state.nodes.get(id)).any(|node| node.draining);
        if holds_ip && !delays_drain && address.applied_nodes != address.nodes {
            updates.push(AddressCommand::Applied {
                address: name.clone(),
                epoch: address.epoch,
                outcome: Ok(BTreeSet::new()),
            });
        }
    }
    updates
}

#[cfg(test)]
mod tests {
    use super::needs_local_address;

    #[test]
    fn configures_the_floating_ips_that_arrive_untranslated() {
        let needs = |provider| {
            ["192.0.2.9", "2001:db8::9"].map(|ip| needs_local_address(provider, ip.parse().unwrap()))
        };
        assert_eq!(
            ["hetzner", "digitalocean", "command"].map(needs),
            [[true, true], [false, true], [false, false]]
        );
    }
}

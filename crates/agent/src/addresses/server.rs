//! The server's side: instructs the helper from the cluster's state, and reports what the helper can hold and holds.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use temps_core::command::{Addresses, Command};
use temps_core::model::{AddressMethod, ClusterState, NodeId};
use temps_ledger::{Ledger, Proposal};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use super::{Instruction, Status, Wanted, socket_in};

/// Interval between instructions and between reports, and how long a quorum may take to confirm an instruction.
const EVERY: Duration = Duration::from_millis(500);
/// How long the helper may be away or silent before this node withdraws its offers. The addresses outlive that.
const PATIENCE: Duration = Duration::from_secs(3);

/// Serves the helper of this node; never completes. `listens` says whether the edge accepts connections to an address.
pub async fn serve(ledger: Arc<dyn Ledger>, data_dir: PathBuf, listens: impl Fn(IpAddr) -> bool) {
    let status = watch::Sender::new(None);
    let converse = async {
        let listener =
            listen(&data_dir).inspect_err(|error| warn!(%error, "this node cannot hold virtual IPs"));
        loop {
            let accepted = match &listener {
                Ok(listener) => timeout(PATIENCE, listener.accept()).await.ok().and_then(Result::ok),
                Err(_) => None,
            };
            let Some((stream, _)) = accepted else {
                status.send_replace(Some(Err(
                    "its address helper is not running; run `systemctl enable --now temps-address` there",
                )));
                sleep(EVERY).await;
                continue;
            };
            let Err(error) = instruct(&*ledger, stream, &status).await;
            debug!(%error, "the address helper has left");
        }
    };
    let report = async {
        loop {
            let changes =
                status.borrow().as_ref().map(|status| news(&ledger.state(), ledger.node(), status, &listens));
            for change in changes.unwrap_or_default() {
                let proposal = Proposal {
                    key: None,
                    by: format!("node {}", ledger.node()),
                    command: Command::Addresses(change),
                };
                if let Err(error) = ledger.propose(proposal).await {
                    debug!(%error, "a report about an address was not written");
                }
            }
            sleep(EVERY).await;
        }
    };
    tokio::join!(converse, report);
}

/// The helper's last status, or why there is none.
type Heard = Result<Status, &'static str>;

fn listen(data_dir: &std::path::Path) -> io::Result<UnixListener> {
    let path = socket_in(data_dir);
    // The server has locked the directory, so the file is from an earlier one.
    let _ = std::fs::remove_file(&path);
    let listener = UnixListener::bind(&path)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))?;
    Ok(listener)
}

async fn instruct(
    ledger: &dyn Ledger,
    stream: UnixStream,
    status: &watch::Sender<Option<Heard>>,
) -> io::Result<std::convert::Infallible> {
    let (mut stream, mut changes) = (BufReader::new(stream), ledger.changes());
    let current = || instruction(&ledger.state(), ledger.node());
    loop {
        let holds =
            current().addresses.values().any(|wanted| matches!(wanted, Wanted::Virtual { hold: true, .. }));
        let confirmed = holds && matches!(timeout(EVERY, ledger.barrier()).await, Ok(Ok(_)));
        let sent = current();
        let line = serde_json::to_string(&Instruction { confirmed, ..sent.clone() })?;
        let mut response = String::new();
        let exchange = async {
            stream.write_all(format!("{line}\n").as_bytes()).await?;
            stream.read_line(&mut response).await
        };
        timeout(PATIENCE, exchange).await??;
        status.send_replace(Some(Ok(serde_json::from_str(&response)?)));
        let changed = async { while changes.changed().await.is_ok() && current() == sent {} };
        let _ = timeout(EVERY, changed).await;
    }
}

fn instruction(state: &ClusterState, node: NodeId) -> Instruction {
    let addresses = state.addresses.iter().filter_map(|(name, address)| {
        let wanted = match &address.method {
            AddressMethod::Virtual { interface } => {
                Wanted::Virtual { interface: interface.clone(), hold: address.nodes.contains(&node) }
            }
            // Other providers translate the address, or the user's program configures it.
            AddressMethod::Floating(provider) if provider.name == "hetzner" => Wanted::Floating,
            AddressMethod::Floating(_) | AddressMethod::Dns(_) | AddressMethod::Balancer => return None,
        };
        Some((name.parse().ok()?, wanted))
    });
    Instruction { addresses: addresses.collect(), confirmed: false }
}

/// What the state does not show yet of this node's virtual IPs.
fn news(
    state: &ClusterState,
    node: NodeId,
    heard: &Heard,
    listens: impl Fn(IpAddr) -> bool,
) -> Vec<Addresses> {
    let mut news = Vec::new();
    for (name, address) in &state.addresses {
        let (AddressMethod::Virtual { .. }, Ok(ip)) = (&address.method, name.parse::<IpAddr>()) else {
            continue;
        };
        let offer = match heard {
            _ if !listens(ip) => Some(Err(format!(
                "its edge does not listen on {ip}; set http = \"[::]:80\" and https = \"[::]:443\" in [edge] of its server.toml"
            ))),
            Ok(status) => status.offers.get(&ip).cloned(),
            Err(why) => Some(Err((*why).to_owned())),
        };
        // The log stores a long reason shortened.
        let is_known = |offer: &Result<(), String>| {
            address.offers.get(&node).is_some_and(|known| match (known, offer) {
                (Err(known), Err(why)) => why.starts_with(known.as_str()),
                (known, offer) => known == offer,
            })
        };
        news.extend(offer.filter(|offer| !is_known(offer)).map(|offer| Addresses::Offer {
            address: name.clone(),
            node,
            offer,
        }));
        let holds =
            address.nodes.contains(&node) && heard.as_ref().is_ok_and(|status| status.held.contains(&ip));
        if holds && address.applied != address.nodes {
            news.push(Addresses::Applied {
                address: name.clone(),
                epoch: address.epoch,
                outcome: Ok(BTreeSet::new()),
            });
        }
    }
    news
}

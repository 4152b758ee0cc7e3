//! Manages public addresses on this machine's network interfaces.
//!
//! Changing addresses requires `CAP_NET_ADMIN`. The server and its applications must not have that
//! capability, so a separate helper process ([`run_helper`]) makes the changes. The helper connects to a
//! socket in the data directory. Twice a second, [`serve`] sends it the full [`HelperConfig`] as one line of
//! JSON and receives a [`VirtualIpStatus`] in response.

mod announce;
mod forwarding;
mod held;
mod helper;
mod interface;
mod server;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use helper::run_helper;
pub use server::serve;

/// Interval at which addresses and forwarding rules are renewed, and addresses are announced.
const RENEW_INTERVAL: Duration = Duration::from_secs(2);

/// Desired address configuration, sent from the server to the helper.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct HelperConfig {
    addresses: BTreeMap<IpAddr, DesiredAddress>,
    /// Whether a quorum has just confirmed this configuration. Without confirmation, the helper keeps its
    /// current addresses but acquires no new ones.
    confirmed: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum DesiredAddress {
    /// A virtual IP. `hold` is whether the address is currently assigned to this machine.
    Virtual { interface: Option<String>, hold: bool },
    /// A floating IP. Every machine accepts packets for it.
    Floating,
}

/// State of the virtual IPs on this machine, as reported by the helper.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct VirtualIpStatus {
    /// For each virtual IP, `Ok` if this machine is able to take the address, otherwise the reason.
    #[serde(rename = "offers")]
    eligibility: BTreeMap<IpAddr, Result<(), String>>,
    #[serde(rename = "held")]
    assigned_ips: BTreeSet<IpAddr>,
    /// The addresses whose previous holder is still finishing its connections.
    #[serde(default)]
    shared_ips: BTreeSet<IpAddr>,
}

fn socket_path(data_dir: &Path) -> PathBuf {
    data_dir.join("address.sock")
}

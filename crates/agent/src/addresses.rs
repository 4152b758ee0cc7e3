//! Public addresses on this machine's network interfaces.
//!
//! Changing them needs `CAP_NET_ADMIN`, which neither the server nor its applications may have. So a process of its own, the
//! [`helper`], does it. It connects to a socket in the data directory, where [`serve`] sends it one line of JSON with the whole
//! [`Instruction`] twice a second, and gets a [`Status`] back for each.

mod announce;
mod helper;
mod interface;
mod server;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

pub use helper::helper;
pub use server::serve;

/// What the helper is to make true.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Instruction {
    addresses: BTreeMap<IpAddr, Wanted>,
    /// A quorum has just confirmed it. Without that, the helper keeps what it holds and takes nothing new.
    confirmed: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Wanted {
    /// A virtual IP, which this machine holds or may be asked to hold.
    Virtual { interface: Option<String>, hold: bool },
    /// A floating IP, whose packets every machine accepts.
    Floating,
}

/// What is true of the virtual IPs on this machine.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Status {
    /// Whether each could be held here, or why not.
    offers: BTreeMap<IpAddr, Result<(), String>>,
    held: BTreeSet<IpAddr>,
}

fn socket_in(data_dir: &Path) -> PathBuf {
    data_dir.join("address.sock")
}

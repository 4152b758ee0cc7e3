//! Dependencies and settings of an agent.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use temps_core::routing::table::EdgeReport;
use temps_identity::seal::Seal;
use temps_ledger::Ledger;
use temps_logs::Archive;
use tokio::sync::watch;

use crate::build::Build;
use crate::runtime::Runtime;
use crate::store::{Fetch, Store};

pub struct AgentOptions {
    /// Handle to the replicated log. Also provides this node's ID.
    pub ledger: Arc<dyn Ledger>,
    /// Node-local directory for the agent's own persistent state.
    pub data_dir: PathBuf,
    /// Runs instances on this node.
    pub runtime: Arc<dyn Runtime>,
    /// Builds images; `None` if this node cannot build.
    pub builder: Option<Arc<dyn Build>>,
    pub store: Arc<Store>,
    /// Fetches artifacts from other nodes.
    pub fetch: Arc<dyn Fetch>,
    /// Latest report from this node's edge; the default value until the first report arrives.
    pub edge: watch::Receiver<EdgeReport>,
    /// Boot number, which increases with every start of this node's server.
    pub boot: u64,
    /// Labels of this node, for placement.
    pub labels: BTreeMap<String, String>,
    /// Public IP addresses at which clients reach this node.
    pub public_ips: BTreeSet<IpAddr>,
    /// Paths on the disks that hold deployment data. The usage of the fullest disk is reported.
    pub disk_paths: Vec<PathBuf>,
    /// If a node is cut off from the quorum for this long, other nodes may take over its exclusive instances.
    pub lease: Duration,
    /// Encrypts the secrets that the agent stores in order to mask them in logs.
    pub seal: Seal,
    pub archive: Arc<Archive>,
}

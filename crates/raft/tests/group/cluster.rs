//! An in-process test cluster and helpers.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use temps_raft::StoreKey;

use tempfile::TempDir;
use temps_core::command::{Command, Reply};
use temps_core::model::NodeId;
use temps_ledger::{Ledger, LedgerError, Proposal};
use temps_raft::{OpenError, OpenOptions, RaftLedger, SnapshotSettings, Timings};
use tokio::runtime::Runtime;
use tokio::time::Instant;

use crate::net::{SimNetwork, SimTransport, address};

/// Only guards against a hang, so it is far longer than any wait on a busy machine.
pub(crate) const HANG_TIMEOUT: Duration = Duration::from_secs(120);

/// Longer election timeouts than the default, because shared test machines stall.
pub(crate) const TIMINGS: Timings = Timings {
    heartbeat_interval: Duration::from_millis(50),
    election_timeout_min: Duration::from_millis(300),
    election_timeout_max: Duration::from_millis(600),
};

/// Timings under which a stalled machine causes no election. The maximum timeout is long, because it is also
/// the leader's lease. The minimum stays short, because it determines how soon a lost message is resent.
pub(crate) const NO_ELECTIONS: Timings = Timings {
    election_timeout_min: Duration::from_secs(2),
    election_timeout_max: Duration::from_secs(3_600),
    ..TIMINGS
};

/// Snapshot rules that take snapshots frequently and keep no compacted log entries.
pub(crate) const FREQUENT_SNAPSHOTS: SnapshotSettings =
    SnapshotSettings { interval: 50, retained_entries: 0 };

pub(crate) struct Cluster {
    pub(crate) net: Arc<SimNetwork>,
    /// Applies to the nodes that start from now on.
    pub(crate) timings: Timings,
    directory: TempDir,
    snapshots: SnapshotSettings,
    nodes: BTreeMap<u64, Node>,
}

struct Node {
    ledger: RaftLedger,
    runtime: Runtime,
}

impl Cluster {
    pub(crate) async fn new(count: u64) -> Self {
        Self::with_snapshots(count, SnapshotSettings::default()).await
    }

    pub(crate) async fn with_snapshots(count: u64, snapshots: SnapshotSettings) -> Self {
        Self::with_settings(count, snapshots, TIMINGS).await
    }

    /// Returns a cluster whose leader changes only if it hands over.
    pub(crate) async fn without_elections(count: u64) -> Self {
        Self::with_settings(count, SnapshotSettings::default(), NO_ELECTIONS).await
    }

    pub(crate) async fn with_settings(count: u64, snapshots: SnapshotSettings, timings: Timings) -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut cluster =
            Self { net: SimNetwork::seeded(7), timings, directory, snapshots, nodes: BTreeMap::new() };
        cluster.start(1).await.expect("the first node opens");
        cluster.node(1).bootstrap("test", bootstrap_command()).await.expect("the cluster bootstraps");
        for id in 2..=count {
            cluster.join(id).await;
        }
        cluster
    }

    pub(crate) async fn join(&mut self, id: u64) {
        self.start(id).await.expect("the node opens");
        self.any_node().add_member(NodeId(id), &address(id)).await.expect("the node joins");
    }

    pub(crate) fn data_dir(&self, id: u64) -> PathBuf {
        self.directory.path().join(id.to_string())
    }

    /// Starts a node, retrying until its previously killed process has released the store.
    pub(crate) async fn start(&mut self, id: u64) -> Result<(), OpenError> {
        let deadline = Instant::now() + HANG_TIMEOUT;
        loop {
            match self.open(id).await {
                Err(OpenError::Store { reason, .. })
                    if reason.to_lowercase().contains("lock") && Instant::now() < deadline =>
                {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                other => return other,
            }
        }
    }

    async fn open(&mut self, id: u64) -> Result<(), OpenError> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .expect("a runtime");
        let options = OpenOptions {
            applier: temps_raft::Applier::default(),
            key: StoreKey::derive("test"),
            node: NodeId(id),
            address: address(id),
            data_dir: self.data_dir(id),
            timings: self.timings,
            snapshots: self.snapshots,
            transport: Arc::new(SimTransport { net: Arc::clone(&self.net), from: id }),
        };
        let result = runtime.spawn(RaftLedger::open(options)).await.expect("opening does not panic");
        match result {
            Ok(ledger) => {
                self.net.listen(&address(id), ledger.clone());
                self.nodes.insert(id, Node { ledger, runtime });
                Ok(())
            }
            Err(error) => {
                runtime.shutdown_background();
                Err(error)
            }
        }
    }

    /// Shuts a node down gracefully.
    pub(crate) async fn stop(&mut self, id: u64) {
        let node = self.nodes.remove(&id).expect("the node is running");
        node.ledger.shutdown().await;
        self.net.disconnect(&address(id));
        node.runtime.shutdown_background();
    }

    /// Stops a node without a graceful shutdown.
    pub(crate) fn kill(&mut self, id: u64) {
        let node = self.nodes.remove(&id).expect("the node is running");
        self.net.disconnect(&address(id));
        node.runtime.shutdown_background();
    }

    pub(crate) fn ids(&self) -> Vec<u64> {
        self.nodes.keys().copied().collect()
    }

    pub(crate) fn node(&self, id: u64) -> &RaftLedger {
        &self.nodes.get(&id).expect("the node is running").ledger
    }

    pub(crate) fn any_node(&self) -> &RaftLedger {
        &self.nodes.values().next().expect("at least one node is running").ledger
    }

    /// Waits until all running nodes agree on a running leader, and returns the leader's ID.
    pub(crate) async fn leader(&self) -> u64 {
        self.leader_among(&self.ids()).await
    }

    /// Waits until the nodes `ids` agree that one of them leads, and returns its ID.
    pub(crate) async fn leader_among(&self, ids: &[u64]) -> u64 {
        let mut leader = 0;
        eventually("all nodes agree on a running leader", || {
            let mut leaders = ids.iter().map(|id| self.node(*id).leadership().borrow().leader);
            let first = leaders.next().flatten();
            leader = first.map_or(0, |id| id.0);
            ids.contains(&leader) && leaders.all(|other| other == first)
        })
        .await;
        leader
    }

    /// Returns any running follower.
    pub(crate) async fn follower(&self) -> u64 {
        let leader = self.leader().await;
        self.nodes.keys().copied().find(|id| *id != leader).expect("there is more than one node")
    }

    /// Waits until all running nodes have applied the same index, and asserts that their states are
    /// identical.
    pub(crate) async fn wait_for_convergence(&self) {
        let states = || self.nodes.values().map(|node| node.ledger.state());
        let max_index = states().map(|state| state.index).max().expect("at least one node is running");
        // Keep the sampled states for the comparison, because a new leader may append an entry at any time.
        let mut sampled_states = Vec::new();
        eventually("all nodes have applied the same index", || {
            sampled_states = states().collect();
            let mut indexes = sampled_states.iter().map(|state| state.index);
            let first = indexes.next();
            first >= Some(max_index) && indexes.all(|index| Some(index) == first)
        })
        .await;
        let hashes: Vec<String> = sampled_states.iter().map(|state| state.hash()).collect();
        assert!(hashes.windows(2).all(|pair| pair[0] == pair[1]), "the states differ: {hashes:?}");
    }

    /// Returns whether `project` exists in the cluster state of every running node.
    pub(crate) fn all_have_project(&self, project: &str) -> bool {
        self.nodes.values().all(|node| has_project(&node.ledger, project))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for (id, node) in std::mem::take(&mut self.nodes) {
            self.net.disconnect(&address(id));
            node.runtime.shutdown_background();
        }
        // RocksDB aborts if the process exits while one of its threads is still running.
        let node_dirs = std::fs::read_dir(self.directory.path()).into_iter().flatten().flatten();
        for lock_file in node_dirs.map(|entry| entry.path().join("raft").join("held")) {
            wait_until_unlocked(&lock_file);
        }
    }
}

fn wait_until_unlocked(lock_file: &Path) {
    let deadline = std::time::Instant::now() + HANG_TIMEOUT;
    while let Ok(file) = File::open(lock_file)
        && file.try_lock().is_err()
        && std::time::Instant::now() < deadline
    {
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// Polls until `condition` is true, and panics on timeout.
pub(crate) async fn eventually(description: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + HANG_TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "condition not met within {HANG_TIMEOUT:?}: {description}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

pub(crate) fn has_project(node: &RaftLedger, project: &str) -> bool {
    node.state().project(project).is_some()
}

pub(crate) fn bootstrap_command() -> Command {
    Command::Init { domain: "localhost".to_owned(), token_hash: "0".repeat(64) }
}

pub(crate) fn create_project_command(name: &str) -> Command {
    Command::CreateProject { name: name.to_owned() }
}

pub(crate) async fn put_project(node: &RaftLedger, name: &str) -> Result<Reply, LedgerError> {
    propose(node, None, name).await
}

pub(crate) async fn propose(node: &RaftLedger, key: Option<&str>, name: &str) -> Result<Reply, LedgerError> {
    let key = key.map(ToOwned::to_owned);
    node.propose(Proposal { key, actor: "test".to_owned(), command: create_project_command(name) }).await
}

//! Node removal: detects that this node was removed, stops the node's edge and instances, and prevents the
//! node from rejoining.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use temps_core::model::{ClusterState, NodeId};
use temps_identity::NodeIdentity;
use temps_ledger::Ledger;
use temps_raft::RaftLedger;
use temps_wire::codes::ErrorCode;
use temps_wire::peers::Peers;
use temps_wire::proto::ReadIndexRequest;
use tracing::{debug, error};

use crate::config::Config;
use crate::server::{edge, files, runtime};

/// How often to check whether a leader is reachable.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for the leader check and for each peer query.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of peers queried per round. Without a leader, every node sends these queries, and too many would
/// slow down the election.
const PEERS_PER_ROUND: usize = 3;
/// Maximum time that a removed node keeps taking part in Raft. The delay lets the other nodes commit the
/// removal and respond to the removal request.
const MAX_LINGER: Duration = Duration::from_secs(10);
/// Minimum time that a removed node keeps responding to requests.
const MIN_LINGER: Duration = Duration::from_secs(1);
/// Grace period for the edge's in-flight requests.
const EDGE_STOP_GRACE: Duration = Duration::from_secs(10);

/// Exit code when the node was removed, so restarting will not help.
pub(crate) const REMOVED_EXIT_CODE: u8 = 9;

#[derive(Debug)]
pub(crate) struct RemovedError {
    data_dir: PathBuf,
}

impl fmt::Display for RemovedError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "this node was removed from its cluster and no longer runs anything; to rejoin, \
             delete {} and start the server with --join ENDPOINT --token TOKEN (from `temps cluster token`)",
            self.data_dir.display()
        )
    }
}

impl std::error::Error for RemovedError {}

/// Waits until this node is removed from the cluster. Checks the local copy of the cluster state, and asks
/// peers if no leader is reachable.
pub(crate) async fn wait_until_removed(ledger: RaftLedger, peers: Peers) {
    let node = ledger.node();
    let mut changes = ledger.changes();
    let mut last_queried_node = node;
    loop {
        changes.mark_unchanged();
        let state = ledger.state();
        if state.removed_nodes.contains_key(&node) {
            return;
        }
        // A read barrier makes the leader contact every node, so use one only when heartbeats have stopped.
        let has_leader = ledger.time_without_quorum().is_zero()
            || matches!(tokio::time::timeout(QUERY_TIMEOUT, ledger.barrier()).await, Ok(Ok(_)));
        if !has_leader && peers_report_removal(&peers, &state, node, &mut last_queried_node).await {
            return;
        }
        drop(state);
        let next_poll = tokio::time::sleep(POLL_INTERVAL);
        let wait_for_removal_entry = async {
            // If the sender is dropped, the server is shutting down and the cluster state no longer changes.
            while changes.changed().await.is_ok() {
                if ledger.state().removed_nodes.contains_key(&node) {
                    return;
                }
            }
            std::future::pending().await
        };
        tokio::select! {
            () = wait_for_removal_entry => return,
            () = next_poll => {}
        }
    }
}

/// Queries the next few peers after `last_queried` and returns whether any reports that this node was
/// removed.
async fn peers_report_removal(
    peers: &Peers,
    state: &ClusterState,
    node: NodeId,
    last_queried: &mut NodeId,
) -> bool {
    let mut other_nodes: Vec<_> = state.nodes.values().filter(|other| other.id != node).collect();
    other_nodes.sort_by_key(|other| (other.id <= *last_queried, other.id));
    other_nodes.truncate(PEERS_PER_ROUND);
    *last_queried = other_nodes.last().map_or(node, |other| other.id);
    let queries = other_nodes.into_iter().map(|other| async move {
        let mut peer = peers.consensus_client(other.id, &other.control_addr, false);
        let response = tokio::time::timeout(QUERY_TIMEOUT, peer.read_index(ReadIndexRequest {})).await;
        let refusal = response.ok().and_then(Result::err);
        refusal.is_some_and(|status| {
            debug!(other = %other.id, error = status.message(), "a peer returned an error when asked whether this node is still a member");
            ErrorCode::NodeRemoved.matches(&status)
        })
    });
    futures_util::future::join_all(queries).await.into_iter().any(|refused| refused)
}

/// Delays shutdown, because the other nodes may need this node's vote to commit the removal.
pub(crate) async fn linger_for_commit(ledger: &RaftLedger) {
    let node = ledger.node();
    let deadline = tokio::time::Instant::now() + MAX_LINGER;
    tokio::time::sleep(MIN_LINGER).await;
    while tokio::time::Instant::now() < deadline {
        let status = ledger.status();
        let can_exit =
            status.members.get(&node).is_none_or(|member| !member.is_voter) || status.leader.is_none();
        if can_exit {
            return;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Returns whether an earlier run recorded that this node was removed.
pub(crate) fn was_removed(data_dir: &Path) -> bool {
    marker_file(data_dir).exists()
}

fn marker_file(data_dir: &Path) -> PathBuf {
    data_dir.join("removed")
}

/// Records the removal on disk, so that the node stays out of the cluster after a restart.
pub(crate) fn record_removal(data_dir: &Path) -> Result<()> {
    files::replace(&marker_file(data_dir), b"this node was removed from its cluster\n")
}

/// Stops the node's edge and instances, and returns the error that the server exits with.
pub(crate) async fn stop_node(
    config: &Config,
    identity: &NodeIdentity,
    selection: &runtime::SelectedRuntime,
) -> anyhow::Error {
    let (edge_result, applications_result) =
        tokio::join!(stop_edge(config), runtime::remove_all_instances(config, identity, selection));
    for (component, result) in [("edge", edge_result), ("applications", applications_result)] {
        if let Err(error) = result {
            error!(component, error = format!("{error:#}"), "failed to stop component; stop it manually");
        }
    }
    RemovedError { data_dir: config.data_dir.clone() }.into()
}

/// Stops the edge after it has finished its requests.
pub(crate) async fn stop_edge(config: &Config) -> Result<()> {
    let Ok(text) = std::fs::read_to_string(config.data_dir.join("edge.pid")) else { return Ok(()) };
    let pid: i32 = text.trim().parse().context("edge.pid is damaged")?;
    let dir = config.data_dir.clone();
    Ok(tokio::task::spawn_blocking(move || edge::stop(pid, &dir, EDGE_STOP_GRACE)).await?)
}

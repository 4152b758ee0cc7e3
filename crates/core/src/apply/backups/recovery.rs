//! Cluster recovery: restoring a backup on a new machine, or continuing on one machine after the others are
//! abandoned.
//!
//! Recovery is not a log entry, because no quorum exists to commit it. The state is modified offline, and
//! nodes that join later receive it as a snapshot.

mod begin;
mod progress;

use std::collections::BTreeSet;

use crate::apply::{ApplyContext, ApplyResult, done, invalid, unchanged};
use crate::command::{LOG_FORMAT, NewNode, NewToken};
use crate::model::{ClusterState, Era, Index, Millis, NodeId, RecoveryKey, Role};
use crate::version::LogFormat;

/// Recovery advances the log index by this amount. Clients that follow events by index may have seen entries
/// that the recovered state lacks, and must never see the index go backwards.
const RECOVERY_INDEX_GAP: Index = 1_000_000_000;

#[derive(Clone, Debug, Default)]
pub struct Recovery {
    /// Nodes to remove from the cluster.
    pub abandoned_nodes: Vec<NodeId>,
    /// The recovering node, if it is not yet a cluster member. If set, all existing nodes must be abandoned.
    pub new_node: Option<NewNode>,
    /// Time elapsed since the state was written.
    pub elapsed: Millis,
    /// Wall-clock time, in Unix milliseconds.
    pub wall_time: Millis,
    /// See [`Era::signature`].
    pub signature: String,
    /// Hash of a new admin token. The recovery creates one because the old tokens may have been lost together
    /// with the machines.
    pub token_hash: Option<String>,
    /// Whether the backup is only being tested on a temporary node (`--trial`). That node never contacts the
    /// nodes of the original cluster.
    pub is_trial: bool,
    /// The inputs for restoring the databases and volumes and then starting the applications. `None` if only
    /// the cluster state is recovered.
    pub data: Option<DataRecovery>,
}

#[derive(Clone, Debug, Default)]
pub struct DataRecovery {
    /// The file name of the cluster's backup.
    pub backup: String,
    /// When that backup was made, in Unix milliseconds.
    pub taken_at: Millis,
    /// The digests of the images that the new node has downloaded.
    pub images: BTreeSet<String>,
    pub is_rehearsal: bool,
}

#[must_use]
pub fn next_node_id(state: &ClusterState) -> NodeId {
    NodeId(state.last_ids.node + 1)
}

/// Rewrites the state for the recovered cluster and starts a new [`Era`].
pub fn recover(state: &mut ClusterState, recovery: &Recovery) {
    let mut former_nodes = std::mem::take(&mut state.era.former_nodes);
    former_nodes.extend(
        recovery
            .abandoned_nodes
            .iter()
            .filter_map(|id| Some((*id, state.nodes.get(id)?.control_addr.clone()))),
    );
    state.era = Era {
        number: state.era.number + 1,
        started_at: recovery.wall_time,
        signature: recovery.signature.clone(),
        former_nodes,
    };
    let previous_format = state.format();
    state.version = LOG_FORMAT;
    state.index += RECOVERY_INDEX_GAP;
    state.revision += 1;
    // Advance the clock so that anything that expired in the meantime stays expired.
    state.clock = state.clock.saturating_add(recovery.elapsed);
    let index = state.index;
    let mut change = ApplyContext {
        state,
        format: LogFormat(LOG_FORMAT),
        index,
        wall_time: recovery.wall_time,
        actor: "recovery",
        event_seq: 0,
    };
    change.migrate_from(previous_format);
    if let Some(data) = &recovery.data {
        change.hold_applications(data);
    }
    for node in &recovery.abandoned_nodes {
        change.delete_node(*node);
    }
    if let Some(new_node) = &recovery.new_node {
        // Cannot fail: the first node needs no join token, its key is new, and no other node remains that
        // could have the same name.
        let result = change.add_node(new_node);
        debug_assert!(result.is_ok(), "{result:?}");
    }
    change.start_drain_timers();
    change.prune_repositories();
    change.restart_schedules();
    change.reset_database_roles(recovery.new_node.is_some());
    if let Some(data) = &recovery.data {
        change.begin_restores(data);
    }
    if let Some(hash) = &recovery.token_hash {
        let purpose = if recovery.is_trial { "trial" } else { "recovery" };
        let (name, hash) = (format!("{purpose}-{index}"), hash.clone());
        let result = change.create_token(&NewToken { name, hash, grant: Role::Admin.into(), ttl: None });
        debug_assert!(result.is_ok(), "{result:?}");
    }
    if recovery.is_trial || crate::recovery::is_rehearsal(change.state) {
        change.pause_all_jobs();
        state.era.former_nodes.clear();
    }
}

impl ApplyContext<'_> {
    pub(in crate::apply) fn set_recovery_key(&mut self, recipient: &str, verifier: &str) -> ApplyResult {
        let is_lower_alnum = |text: &str| text.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit());
        if !(recipient.starts_with("age1") && recipient.len() == 62 && is_lower_alnum(recipient)) {
            return Err(invalid("the recovery key must be an age public key, which begins with age1"));
        }
        if verifier.len() != 64 || !verifier.bytes().all(|b| b.is_ascii_hexdigit()) {
            return Err(invalid("the recovery key's signature verifier must be 64 hexadecimal digits"));
        }
        if self.state.recovery_key.as_ref().is_some_and(|key| key.recipient == recipient) {
            return unchanged();
        }
        let (recipient, verifier) = (recipient.to_owned(), verifier.to_owned());
        self.state.recovery_key =
            Some(RecoveryKey { recipient, verifier, set_at: self.wall_time, set_by: self.actor.to_owned() });
        done()
    }
}

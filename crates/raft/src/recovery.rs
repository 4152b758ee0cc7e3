//! Offline recovery: rewrites a node's store before the server starts. The change bypasses Raft, because
//! there is no quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;

use openraft::alias::LeaderIdOf;
use openraft::{EntryPayload, Membership};
use temps_core::model::{ClusterState, NodeId};

use crate::failed_entries::{Applier, FailedEntries};
use crate::options::OpenError;
use crate::snapshot::{decode_state, encode_state};
use crate::store::{self, SnapshotStore, StoreKey};
use crate::types::{LogId, Member, SnapshotMeta, StoredMembership, TypeConfig, Vote};

/// Reads a node's state from its data directory, replaying the whole log, including entries that may be
/// uncommitted. Returns `None` if the node has no state. The store must not be in use.
///
/// # Errors
/// [`OpenError`].
pub fn read_state(data_dir: &Path, node: NodeId, key: &StoreKey) -> Result<Option<ClusterState>, OpenError> {
    let path = data_dir.join("raft");
    let to_open_error = |error: io::Error| OpenError::from_io(&path, &error);
    let (disk, _) = store::open(&path, node.0, key).map_err(to_open_error)?;
    let snapshot = SnapshotStore::new(Arc::clone(&disk)).load().map_err(to_open_error)?;
    let mut state = match &snapshot {
        Some(snapshot) => decode_state(&snapshot.meta, &snapshot.snapshot.bytes).map_err(to_open_error)?,
        None => ClusterState::default(),
    };
    let entries = FailedEntries::open(data_dir, Applier::default()).map_err(to_open_error)?;
    for record in disk.log_entries(&[]) {
        let (_, entry, _) = record.map_err(to_open_error)?;
        let index = entry.log_id.index;
        match &entry.payload {
            _ if index <= state.index && snapshot.is_some() => {}
            EntryPayload::Normal(shared_entry) => {
                let result = entries.apply(&mut state, index, &shared_entry.0);
                result.map_err(|error| OpenError::Log { path: path.clone(), reason: error.to_string() })?;
            }
            EntryPayload::Blank | EntryPayload::Membership(_) => state.index = index,
        }
    }
    Ok(Some(state).filter(|state| !state.nodes.is_empty()))
}

/// Atomically replaces the contents of the node's store, making the node the only member of a cluster that
/// starts from `state`. `address` is the node's gRPC endpoint.
///
/// # Errors
/// [`OpenError`].
pub fn force_new_cluster(
    data_dir: &Path,
    (node, key): (NodeId, &StoreKey),
    address: &str,
    state: &ClusterState,
) -> Result<(), OpenError> {
    let path = data_dir.join("raft");
    let to_open_error = |error: io::Error| OpenError::from_io(&path, &error);
    let (disk, owner) = store::open(&path, node.0, key).map_err(to_open_error)?;
    let vote: Option<Vote> = store::read_vote(&disk).map_err(to_open_error)?;
    let term = vote.map_or(0, |vote| vote.leader_id.term) + 1;
    let last_log_id = LogId::new(LeaderIdOf::<TypeConfig> { term, node_id: node.0 }, state.index);
    let member = Member { address: address.to_owned(), store: owner.store };
    let members = BTreeMap::from([(node.0, member)]);
    let membership = Membership::new(vec![BTreeSet::from([node.0])], members)
        .map_err(|error| OpenError::Log { path: path.clone(), reason: error.to_string() })?;
    let meta = SnapshotMeta {
        last_log_id: Some(last_log_id),
        last_membership: StoredMembership::new(Some(last_log_id), membership),
    };
    store::replace_contents(&disk, (&meta, &encode_state(state)), &Vote::new(term, node.0))
        .map_err(to_open_error)
}

//! A node that begins a cluster anew, before its server runs: there is no majority that could agree on that.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;

use openraft::alias::LeaderIdOf;
use openraft::{EntryPayload, Membership};
use temps_core::apply::apply;
use temps_core::model::{ClusterState, NodeId};

use crate::options::OpenError;
use crate::snapshot::{pack, unpack};
use crate::store::{self, LogEntry, Snapshots, StoreKey};
use crate::types::{LogId, Member, SnapshotMeta, StoredMembership, TypeConfig, Vote};

/// The state that a node has on disk, with its log read to the end: also entries of which it does not know whether a majority
/// has them. `None` where it has none. `data` is the data directory, and nobody else may use the store.
///
/// # Errors
/// [`OpenError`].
pub fn read_state(data: &Path, node: NodeId, key: &StoreKey) -> Result<Option<ClusterState>, OpenError> {
    let path = data.join("raft");
    let failed = |error: io::Error| OpenError::of_store(&path, &error);
    let (disk, _) = store::open(&path, node.0, key).map_err(failed)?;
    let snapshot = Snapshots::new(Arc::clone(&disk)).load().map_err(failed)?;
    let mut state = match &snapshot {
        Some(snapshot) => unpack(&snapshot.meta, &snapshot.snapshot.bytes).map_err(failed)?,
        None => ClusterState::default(),
    };
    store::read_log(&disk, |entry: LogEntry| {
        let index = entry.log_id.index;
        match &entry.payload {
            _ if index <= state.index && snapshot.is_some() => {}
            EntryPayload::Normal(stamped) => drop(apply(&mut state, index, &stamped.0)),
            EntryPayload::Blank | EntryPayload::Membership(_) => state.index = index,
        }
    })
    .map_err(failed)?;
    Ok(Some(state).filter(|state| !state.nodes.is_empty()))
}

/// Makes a node, whose gRPC endpoint is `address`, the only member of a cluster that goes on from `state`. What was in its
/// store before is not needed any more. After a crash it is done, or nothing was.
///
/// # Errors
/// [`OpenError`].
pub fn begin(
    data: &Path,
    (node, key): (NodeId, &StoreKey),
    address: &str,
    state: &ClusterState,
) -> Result<(), OpenError> {
    let path = data.join("raft");
    let failed = |error: io::Error| OpenError::of_store(&path, &error);
    let (disk, owner) = store::open(&path, node.0, key).map_err(failed)?;
    let vote: Option<Vote> = store::vote(&disk).map_err(failed)?;
    let term = vote.map_or(0, |vote| vote.leader_id.term) + 1;
    let last = LogId::new(LeaderIdOf::<TypeConfig> { term, node_id: node.0 }, state.index);
    let member = Member { address: address.to_owned(), store: owner.store };
    let members = BTreeMap::from([(node.0, member)]);
    let membership = Membership::new(vec![BTreeSet::from([node.0])], members)
        .map_err(|why| OpenError::Log { path: path.clone(), why: why.to_string() })?;
    let meta = SnapshotMeta {
        last_log_id: Some(last),
        last_membership: StoredMembership::new(Some(last), membership),
    };
    store::replace(&disk, state.version, (&meta, &pack(state)), &Vote::new(term, node.0)).map_err(failed)
}

//! The Raft state machine: applies log entries to the cluster state and builds snapshots of it.
//!
//! The state lives in memory. The disk holds a snapshot and the entries after it. Only `temps_core::apply`
//! interprets commands.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use futures_util::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder, Snapshot as RaftSnapshot};
use parking_lot::Mutex;
use temps_core::command::{Entry, LOG_FORMAT, Outcome, Reply, Resource};
use temps_core::model::{ClusterState, Index};
use tokio::sync::watch;

use crate::failed_entries::FailedEntries;
use crate::snapshot::{SnapshotPayload, decode_state, encode_state};
use crate::store::{RecordError, SnapshotStore};
use crate::types::{LogId, Snapshot, SnapshotMeta, StoredMembership, TypeConfig};

/// Writing this many records to a snapshot takes about as long as applying one entry.
const RECORDS_PER_ENTRY: u64 = 20;

/// The latest applied cluster state, shared across the process.
pub(crate) struct AppliedState {
    failed_entries: Arc<FailedEntries>,
    state: Mutex<Arc<ClusterState>>,
    changes: watch::Sender<Index>,
}

impl AppliedState {
    pub(crate) fn new(failed_entries: Arc<FailedEntries>) -> Self {
        Self { failed_entries, state: Mutex::default(), changes: watch::Sender::new(0) }
    }

    /// Checks that the sender of a message skips the same log entries as this node. See
    /// [`FailedEntries::agree_with`].
    pub(crate) fn agree_on_skips(&self, theirs: &BTreeSet<Index>) -> Result<(), String> {
        // Return early if the lists are equal, as they usually are, so that heartbeats do not wait for the
        // lock on the cluster state.
        if self.failed_entries.skipped() == *theirs {
            return Ok(());
        }
        self.read(|state| self.failed_entries.agree_with(theirs, state.index))
    }

    pub(crate) fn state(&self) -> Arc<ClusterState> {
        Arc::clone(&self.state.lock())
    }

    /// Runs a closure on the cluster state under the lock. The closure must be quick, because no entry can be
    /// applied while it runs.
    ///
    /// Prefer this to [`Self::state`]: holding that `Arc` forces the next update to clone the whole state.
    pub(crate) fn read<T>(&self, f: impl FnOnce(&ClusterState) -> T) -> T {
        f(&self.state.lock())
    }

    /// Subscribes to the applied index.
    pub(crate) fn changes(&self) -> watch::Receiver<Index> {
        self.changes.subscribe()
    }

    fn replace(&self, new_state: ClusterState) {
        let index = new_state.index;
        let mut new_state = Arc::new(new_state);
        std::mem::swap(&mut *self.state.lock(), &mut new_state);
        self.changes.send_replace(index);
        // Drop the old cluster state outside the lock, because dropping a large state is slow.
        drop(new_state);
    }

    /// Updates the cluster state in place. Clones the state first if a reader still holds a reference.
    fn update<T>(&self, update: impl FnOnce(&mut ClusterState) -> T) -> T {
        let (result, index) = {
            let mut state = self.state.lock();
            let state = Arc::make_mut(&mut state);
            (update(state), state.index)
        };
        self.changes.send_replace(index);
        result
    }
}

/// The state machine to which openraft applies committed entries.
pub(crate) struct StateMachine {
    state: Arc<AppliedState>,
    snapshots: SnapshotStore,
    last_applied: Option<LogId>,
    membership: StoredMembership,
    snapshot_index: Index,
}

impl StateMachine {
    /// Loads the latest snapshot, or starts empty if there is none.
    pub(crate) fn load(snapshots: SnapshotStore, state: Arc<AppliedState>) -> io::Result<Self> {
        let mut machine = Self {
            state,
            snapshots,
            last_applied: None,
            membership: StoredMembership::default(),
            snapshot_index: 0,
        };
        if let Some(snapshot) = machine.snapshots.load()? {
            machine.state.replace(decode_state(&snapshot.meta, &snapshot.snapshot.bytes)?);
            machine.set_snapshot_meta(&snapshot.meta);
        }
        Ok(machine)
    }

    fn set_snapshot_meta(&mut self, meta: &SnapshotMeta) {
        self.last_applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        self.snapshot_index = meta.last_log_id.map_or(0, |id| id.index);
    }

    /// Returns whether a snapshot is due. The interval grows with the cluster state, which keeps the
    /// amortized cost per entry constant.
    fn should_snapshot(&self) -> bool {
        self.state.read(|state| {
            let record_count = state.releases.len()
                + state.deployments.len()
                + state.instances.len()
                + state.events.len()
                + state.audit.entries.len()
                + state.audit.older.len();
            state.index.saturating_sub(self.snapshot_index) >= record_count as u64 / RECORDS_PER_ENTRY
        })
    }

    fn apply_entry(&self, index: Index, entry: &Entry) -> io::Result<Reply> {
        if entry.version > LOG_FORMAT {
            return Err(RecordError::newer_log_format(format!("log entry {index}"), entry.version).into());
        }
        self.state.update(|state| self.state.failed_entries.apply(state, index, entry))
    }

    /// Applies a Raft-internal entry, which only advances the index.
    fn apply_noop(&self, index: Index) -> Reply {
        self.state.update(|state| state.index = index);
        Reply { index, outcome: Outcome::NoChange(Resource::Nothing) }
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotPayload;
    type SnapshotBuilder = StateSnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.last_applied, self.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        while let Some(item) = entries.next().await {
            let (entry, responder) = item?;
            let index = entry.log_id.index;
            let reply = match entry.payload {
                EntryPayload::Blank => self.apply_noop(index),
                EntryPayload::Normal(shared_entry) => self.apply_entry(index, &shared_entry.0)?,
                EntryPayload::Membership(membership) => {
                    self.membership = StoredMembership::new(Some(entry.log_id), membership);
                    self.apply_noop(index)
                }
            };
            self.last_applied = Some(entry.log_id);
            if let Some(responder) = responder {
                responder.send(reply);
            }
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<StateSnapshotBuilder> {
        if force || self.should_snapshot() { Some(self.get_snapshot_builder().await) } else { None }
    }

    async fn get_snapshot_builder(&mut self) -> StateSnapshotBuilder {
        self.snapshot_index = self.last_applied.map_or(0, |id| id.index);
        let meta = SnapshotMeta { last_log_id: self.last_applied, last_membership: self.membership.clone() };
        StateSnapshotBuilder { meta, state: self.state.state(), snapshots: self.snapshots.clone() }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, data: SnapshotPayload) -> io::Result<()> {
        let task_meta = meta.clone();
        let snapshots = self.snapshots.clone();
        let applied_state = Arc::clone(&self.state);
        run_blocking(move || {
            let state = match data.state {
                Some(state) => *state,
                None => decode_state(&task_meta, &data.bytes)?,
            };
            snapshots.save(&task_meta, &data.bytes)?;
            applied_state.replace(state);
            Ok(())
        })
        .await?;
        self.set_snapshot_meta(meta);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let snapshots = self.snapshots.clone();
        run_blocking(move || snapshots.load()).await
    }
}

/// Builds a snapshot of the cluster state as of the builder's creation.
pub(crate) struct StateSnapshotBuilder {
    meta: SnapshotMeta,
    state: Arc<ClusterState>,
    snapshots: SnapshotStore,
}

impl RaftSnapshotBuilder<TypeConfig> for StateSnapshotBuilder {
    type SnapshotData = SnapshotPayload;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let meta = self.meta.clone();
        let state = Arc::clone(&self.state);
        let snapshots = self.snapshots.clone();
        run_blocking(move || {
            let snapshot = SnapshotPayload::from(encode_state(&state));
            snapshots.save(&meta, &snapshot.bytes)?;
            Ok(RaftSnapshot { meta, snapshot })
        })
        .await
    }
}

/// Runs slow work on a blocking thread so it cannot delay heartbeats.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}

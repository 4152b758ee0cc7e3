//! The ledger of a cluster that cannot store problems and refusals yet.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use temps_core::apply::apply;
use temps_core::command::{Entry, Receipt};
use temps_core::model::{ClusterState, Index, Millis, NodeId};
use temps_core::version::{self, MACHINES_FORMAT};
use temps_ledger::{Leadership, Ledger, LedgerError, MemoryLedger, Proposal, wall_clock};
use tokio::sync::watch;

/// Writes entries in log format 15, and panics at a command that needs a newer one.
pub(crate) struct OldFormatLedger {
    /// Provides the clock and the leadership.
    base: Arc<MemoryLedger>,
    state: Mutex<Arc<ClusterState>>,
    changes: watch::Sender<Index>,
}

impl OldFormatLedger {
    /// Continues from the state of `base`.
    pub(crate) fn new(base: Arc<MemoryLedger>) -> Arc<Self> {
        let mut state = ClusterState::clone(&base.state());
        state.version = MACHINES_FORMAT;
        let changes = watch::Sender::new(state.index);
        Arc::new(Self { base, state: Mutex::new(Arc::new(state)), changes })
    }
}

#[async_trait]
impl Ledger for OldFormatLedger {
    fn node(&self) -> NodeId {
        self.base.node()
    }

    fn state(&self) -> Arc<ClusterState> {
        Arc::clone(&self.state.lock())
    }

    fn changes(&self) -> watch::Receiver<Index> {
        self.changes.subscribe()
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.base.leadership()
    }

    async fn propose(&self, proposal: Proposal) -> Result<Receipt, LedgerError> {
        let Proposal { key, actor, command } = proposal;
        let version = version::for_command(&self.state(), &command).unwrap();
        assert_eq!(version, MACHINES_FORMAT, "{command:?}");
        let entry = Entry { version, clock: self.now(), wall_time: wall_clock(), key, actor, command };
        let index = self.state().index + 1;
        let receipt = apply(Arc::make_mut(&mut *self.state.lock()), index, &entry);
        self.changes.send_replace(index);
        Ok(receipt)
    }

    async fn barrier(&self) -> Result<Index, LedgerError> {
        Ok(self.state().index)
    }

    fn time_since_contact(&self) -> BTreeMap<NodeId, Duration> {
        BTreeMap::new()
    }

    fn now(&self) -> Millis {
        self.base.now()
    }
}

//! An unreplicated in-memory ledger, for testing code that depends on a ledger.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use temps_core::apply::apply;
use temps_core::command::{Entry, LOG_FORMAT, Reply};
use temps_core::model::{ClusterState, Index, Millis, NodeId};
use tokio::sync::watch;

use crate::{ClusterClock, Leadership, Ledger, LedgerError, Proposal, TaskResults, wall_clock};

/// A single-node, in-memory ledger that starts as the leader.
#[derive(Debug)]
pub struct MemoryLedger {
    node: NodeId,
    state: Mutex<Arc<ClusterState>>,
    changes: watch::Sender<Index>,
    leadership: watch::Sender<Leadership>,
    clock: ClusterClock,
    tasks: TaskResults,
}

impl MemoryLedger {
    #[must_use]
    pub fn new(node: NodeId, state: ClusterState) -> Self {
        Self {
            node,
            clock: ClusterClock::starting_at(state.clock),
            changes: watch::Sender::new(state.index),
            leadership: watch::Sender::new(Leadership { term: 1, leader: Some(node) }),
            state: Mutex::new(Arc::new(state)),
            tasks: TaskResults::new(),
        }
    }

    /// Announces that there is no leader. Proposals still succeed.
    pub fn step_down(&self) {
        self.leadership.send_modify(|leadership| leadership.leader = None);
    }
}

#[async_trait]
impl Ledger for MemoryLedger {
    fn node(&self) -> NodeId {
        self.node
    }

    fn state(&self) -> Arc<ClusterState> {
        Arc::clone(&self.state.lock())
    }

    fn changes(&self) -> watch::Receiver<Index> {
        self.changes.subscribe()
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.subscribe()
    }

    async fn propose(&self, proposal: Proposal) -> Result<Reply, LedgerError> {
        let entry = Entry {
            version: LOG_FORMAT,
            clock: self.now(),
            wall_time: wall_clock(),
            key: proposal.key,
            actor: proposal.actor,
            command: proposal.command,
        };
        let (reply, index) = {
            let mut state = self.state.lock();
            let state = Arc::make_mut(&mut state);
            let index = state.index + 1;
            (apply(state, index, &entry), index)
        };
        self.changes.send_replace(index);
        Ok(reply)
    }

    async fn barrier(&self) -> Result<Index, LedgerError> {
        Ok(*self.changes.borrow())
    }

    fn time_since_contact(&self) -> BTreeMap<NodeId, Duration> {
        BTreeMap::new()
    }

    fn tasks(&self) -> &TaskResults {
        &self.tasks
    }

    fn now(&self) -> Millis {
        self.clock.now()
    }
}

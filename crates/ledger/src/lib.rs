//! The interface to the replicated log.
//!
//! A [`Ledger`] lets callers read this node's applied state, wait for changes and propose commands. It hides
//! how the log is replicated.

mod clock;
mod memory;
mod task_results;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use temps_core::command::{Command, Reply};
use temps_core::model::{ClusterState, Index, NodeId};
use tokio::sync::watch;

pub use clock::{ClusterClock, wall_clock};
pub use memory::MemoryLedger;
pub use task_results::TaskResults;

/// A command submitted to the replicated log, with its author and an optional idempotency key.
#[derive(Clone, Debug)]
pub struct Proposal {
    /// Idempotency key. Proposals with the same key take effect once and get the same reply.
    pub key: Option<String>,
    /// The author: a token name, `node n2`, or `planner`.
    pub actor: String,
    pub command: Command,
}

/// The current term and leader, as seen by this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    pub term: u64,
    /// `None` if no leader is known.
    pub leader: Option<NodeId>,
}

/// A failed ledger request. The command may or may not have been written; retrying with the same idempotency
/// key is safe.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LedgerError {
    /// No leader with a quorum could be reached.
    #[error("no quorum: {reason}")]
    NoQuorum {
        /// Why the last attempt failed.
        reason: String,
    },
    #[error("this node is shutting down")]
    ShuttingDown,
}

/// The replicated log.
#[async_trait]
pub trait Ledger: Send + Sync + 'static {
    /// Returns this node's ID.
    fn node(&self) -> NodeId;

    /// Returns the latest cluster state applied on this node.
    fn state(&self) -> Arc<ClusterState>;

    /// Subscribes to the applied index, which changes with each applied entry.
    fn changes(&self) -> watch::Receiver<Index>;

    /// Subscribes to term and leader changes.
    fn leadership(&self) -> watch::Receiver<Leadership>;

    /// Submits a command to the leader and returns the reply once this node has applied the command.
    /// Retries across leader changes for up to 5 s, generating an idempotency key if the proposal has none.
    ///
    /// # Errors
    /// After a [`LedgerError`], the command may or may not have been written.
    async fn propose(&self, proposal: Proposal) -> Result<Reply, LedgerError>;

    /// Waits until this node's state reflects every write acknowledged anywhere before the call.
    ///
    /// # Errors
    /// [`LedgerError`] if no leader confirms the read within 5 s.
    async fn barrier(&self) -> Result<Index, LedgerError>;

    /// Returns, for each other node, the time since the leader last heard from that node. Each value is
    /// capped at the time since the leader was elected. Empty if this node is not the leader.
    fn time_since_contact(&self) -> BTreeMap<NodeId, Duration>;

    /// Returns how long this node has not seen a leader with a quorum. Zero while there is such a leader.
    fn time_without_quorum(&self) -> Duration {
        Duration::ZERO
    }

    /// Returns the tracker in which this node's background tasks record their results. The default
    /// implementation is for test doubles, which all share one tracker.
    fn tasks(&self) -> &TaskResults {
        static SHARED: TaskResults = TaskResults::new();
        &SHARED
    }

    /// Returns the current cluster time, for comparison with deadlines.
    fn now(&self) -> temps_core::model::Millis;
}

//! A Raft node that implements [`Ledger`].
//!
//! This module handles leadership, proposals, startup and shutdown. Other modules store, apply and transport
//! entries.

mod era;
mod forward;
mod leadership;
mod membership;
mod propose;
mod reconcile;
mod status;
#[cfg(test)]
mod tests;
mod timer;
mod unknown_peers;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use temps_core::command::{Command, Reply};
use temps_core::model::{ClusterState, Index, Millis, NodeId};
use temps_identity::CertSubject;
use temps_ledger::{Leadership, Ledger, LedgerError, Proposal, TaskResults};
use tokio::sync::watch;

use crate::clock::Clock;
use crate::disk_space::DiskSpace;
use crate::failed_entries::FailedEntries;
use crate::message::{MessageError, kind};
use crate::network::{AddressBook, Network};
use crate::options::{OpenError, OpenOptions, raft_config};
use crate::receive::MessageReceiver;
use crate::state_machine::{AppliedState, StateMachine, run_blocking};
use crate::store::{self, LogStore, SnapshotStore};
use crate::transport::Transport;
use crate::types::{Member, Raft};
use leadership::LeaderState;

pub use membership::MemberError;
pub use status::{MemberStatus, Status};

/// Total timeout for a proposal or read barrier, including the wait for this node to apply the entry.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long [`RaftLedger::step_down`] waits for another node to become the leader.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(2);
/// Idempotency key of the first log entry. The key is fixed, so bootstrapping twice has no effect.
const BOOTSTRAP_IDEMPOTENCY_KEY: &str = "found";

/// A handle to a node of the Raft group. Clones share the same node.
#[derive(Clone)]
pub struct RaftLedger {
    inner: Arc<Inner>,
}

struct Inner {
    node: NodeId,
    local_member: Member,
    lease: Duration,
    raft: Raft,
    receiver: MessageReceiver,
    disk_space: Arc<DiskSpace>,
    applied_state: Arc<AppliedState>,
    transport: Arc<dyn Transport>,
    addresses: Arc<AddressBook>,
    clock: Arc<Clock>,
    /// Nodes that are not yet in this node's cluster state, but whose keys a peer has confirmed.
    confirmed_peers: Mutex<BTreeSet<CertSubject>>,
    /// Why this node is fenced. Set if the cluster was recovered without this node.
    fence_reason: watch::Sender<Option<String>>,
    superseded_file: PathBuf,
    leader_state: Mutex<Option<LeaderState>>,
    leadership: watch::Sender<Leadership>,
    /// When this node lost its leader. `None` while a leader is known.
    leaderless_since: Mutex<Option<Instant>>,
    fatal_error: watch::Sender<Option<String>>,
    shutdown: watch::Sender<bool>,
    tasks: TaskResults,
    idempotency_keys: propose::IdempotencyKeyGenerator,
    /// Serializes membership changes.
    membership_lock: tokio::sync::Mutex<()>,
    /// A channel that closes when the store is closed.
    store_open: watch::Receiver<()>,
    #[cfg(test)]
    disk: std::sync::Weak<store::Database>,
}

impl std::fmt::Debug for RaftLedger {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RaftLedger").field("node", &self.inner.node).finish_non_exhaustive()
    }
}

impl RaftLedger {
    /// Opens or creates the node's store, verifies it, rebuilds the state from the snapshot and log, and
    /// starts Raft. A node with a new store waits to be bootstrapped or added to a cluster.
    ///
    /// Must be called inside a Tokio runtime. [`RaftLedger::shutdown`] stops the tasks it spawns.
    ///
    /// # Errors
    /// [`OpenError`], which names the damaged record if there is one.
    pub async fn open(options: OpenOptions) -> Result<Self, OpenError> {
        let config = Arc::new(raft_config(&options)?);
        let path = options.data_dir.join("raft");
        let to_open_error = |error: std::io::Error| OpenError::from_io(&path, &error);

        let open_path = path.clone();
        let node = options.node.0;
        let key = options.key.clone();
        let (disk, owner) =
            run_blocking(move || store::open(&open_path, node, &key)).await.map_err(to_open_error)?;
        if owner.node != node {
            let store_node = NodeId(owner.node);
            let expected = options.node;
            return Err(OpenError::WrongNode { path: path.clone(), owner: store_node, expected });
        }
        let store_open = disk.watch_closed();
        #[cfg(test)]
        let weak_disk = Arc::downgrade(&disk);
        let failed_entries =
            Arc::new(FailedEntries::open(&options.data_dir, options.applier).map_err(to_open_error)?);
        let applied_state = Arc::new(AppliedState::new(Arc::clone(&failed_entries)));
        let snapshots = SnapshotStore::new(Arc::clone(&disk));
        let state_machine =
            StateMachine::load(snapshots, Arc::clone(&applied_state)).map_err(to_open_error)?;
        let log = LogStore::load(disk).map_err(to_open_error)?;

        let addresses = Arc::new(AddressBook::default());
        let transport = options.transport;
        let clock = Arc::new(Clock::default());
        let network = Network {
            node,
            transport: Arc::clone(&transport),
            addresses: Arc::clone(&addresses),
            clock: Arc::clone(&clock),
            failed_entries,
        };
        let raft = Raft::new(node, config, network, log, state_machine)
            .await
            .map_err(|fatal| OpenError::Log { path: path.clone(), reason: fatal.to_string() })?;

        let disk_space = Arc::new(DiskSpace::new(&options.data_dir));
        let receiver = MessageReceiver::new(
            owner,
            raft.clone(),
            Arc::clone(&clock),
            Arc::clone(&disk_space),
            Arc::clone(&applied_state),
        );
        let inner = Arc::new(Inner {
            node: options.node,
            local_member: Member { address: options.address, store: owner.store },
            lease: options.timings.election_timeout_max,
            raft,
            receiver,
            disk_space,
            applied_state,
            transport,
            addresses,
            clock,
            confirmed_peers: Mutex::default(),
            fence_reason: watch::Sender::new(None),
            superseded_file: options.data_dir.join(era::MARKER_FILE),
            leader_state: Mutex::default(),
            leadership: watch::Sender::new(Leadership::default()),
            leaderless_since: Mutex::new(Some(Instant::now())),
            fatal_error: watch::Sender::new(None),
            shutdown: watch::Sender::new(false),
            tasks: TaskResults::new(),
            idempotency_keys: propose::IdempotencyKeyGenerator::new(),
            membership_lock: tokio::sync::Mutex::new(()),
            store_open,
            #[cfg(test)]
            disk: weak_disk,
        });
        if let Ok(reason) = std::fs::read_to_string(&inner.superseded_file) {
            inner.fence(reason);
        }
        tokio::spawn(leadership::watch_metrics(Arc::downgrade(&inner), inner.raft.metrics()));
        tokio::spawn(timer::run(Arc::downgrade(&inner), options.timings));
        tokio::spawn(era::notify_former_nodes(Arc::downgrade(&inner)));
        Ok(Self { inner })
    }

    /// Bootstraps a new cluster with this node as its only member and writes the first entry. Idempotent.
    ///
    /// # Errors
    /// [`LedgerError`].
    pub async fn bootstrap(&self, author: &str, command: Command) -> Result<Reply, LedgerError> {
        let members = BTreeMap::from([(self.inner.node.0, self.inner.local_member.clone())]);
        match self.inner.raft.initialize(members).await {
            Ok(()) => {}
            // Already initialized. The idempotency key makes the proposal return the existing entry's
            // reply.
            Err(openraft::errors::RaftError::APIError(_)) => {}
            Err(openraft::errors::RaftError::Fatal(_)) => return Err(LedgerError::ShuttingDown),
        }
        self.propose(Proposal {
            key: Some(BOOTSTRAP_IDEMPOTENCY_KEY.to_owned()),
            actor: author.to_owned(),
            command,
        })
        .await
    }

    /// Returns whether this node is, or ever was, part of a cluster.
    ///
    /// # Errors
    /// [`LedgerError::ShuttingDown`].
    pub async fn is_bootstrapped(&self) -> Result<bool, LedgerError> {
        self.inner.raft.is_initialized().await.map_err(|_| LedgerError::ShuttingDown)
    }

    /// Returns a channel that reports a fatal error, such as a store failure or a damaged log. After such an
    /// error, Raft has stopped and the process must exit.
    #[must_use]
    pub fn watch_fatal_error(&self) -> watch::Receiver<Option<String>> {
        self.inner.fatal_error.subscribe()
    }

    /// Transfers leadership before a planned shutdown, waiting up to 2 s. Returns the new leader, or `None`
    /// if there was no transfer.
    pub async fn step_down(&self) -> Option<NodeId> {
        let successor = self.inner.pick_successor()?;
        self.inner.raft.trigger().transfer_leader(successor.0).await.ok()?;
        let local_id = self.inner.node.0;
        let metrics_waiter = self.inner.raft.wait(Some(HANDOVER_TIMEOUT));
        let result = metrics_waiter
            .metrics(
                |m| m.current_leader.is_some_and(|leader| leader != local_id),
                "another node is the leader",
            )
            .await;
        result.ok().and_then(|metrics| metrics.current_leader).map(NodeId)
    }

    /// Stops Raft and waits up to 2 s for the store to close. Pending proposals fail with
    /// [`LedgerError::ShuttingDown`].
    pub async fn shutdown(&self) {
        self.inner.shutdown.send_replace(true);
        if let Err(error) = self.inner.raft.try_shutdown().await {
            tracing::warn!(node = %self.inner.node, %error, "the Raft task exited with an error");
        }
        // openraft's log reader tasks exit on their own shortly after Raft has stopped.
        let mut store_open = self.inner.store_open.clone();
        let wait_for_close = async { while store_open.changed().await.is_ok() {} };
        if tokio::time::timeout(HANDOVER_TIMEOUT, wait_for_close).await.is_err() {
            tracing::warn!(node = %self.inner.node, "timed out waiting for the Raft store to close");
        }
    }

    /// Handles a Raft message from another node.
    ///
    /// # Errors
    /// [`MessageError`], which converts into a gRPC status.
    pub async fn handle_raft_message(&self, kind: &str, body: Bytes) -> Result<Bytes, MessageError> {
        if let Some(reason) = self.inner.fence_reason() {
            return Err(MessageError::WrongRecipient(reason));
        }
        let response = match kind {
            kind::MEMBER_CHANGE => self.inner.handle_member_change(&body).await,
            kind::KEY_LOOKUP => self.inner.handle_key_lookup(&body),
            _ => self.inner.receiver.handle(kind, &body).await,
        };
        // Log this, because a node that cannot decode the leader's messages falls behind while appearing
        // healthy.
        if let Err(error @ MessageError::Malformed(_)) = &response {
            tracing::warn!(node = %self.inner.node, kind, %error, "rejected a malformed Raft message");
        }
        response
    }

    /// See [`Inner::handle_era_announcement`].
    pub(crate) fn handle_era_announcement(
        &self,
        sender: &CertSubject,
        body: &[u8],
    ) -> Result<(), MessageError> {
        self.inner.handle_era_announcement(sender, body)
    }

    /// See [`AppliedState::read`].
    pub(crate) fn read<T>(&self, f: impl FnOnce(&ClusterState) -> T) -> T {
        self.inner.applied_state.read(f)
    }

    /// Returns whether a peer confirms that `subject` is a cluster member. Used for nodes that are missing
    /// from this node's cluster state.
    pub(crate) async fn is_confirmed_peer(&self, subject: &CertSubject) -> bool {
        self.inner.is_confirmed_peer(subject).await
    }
}

#[async_trait]
impl Ledger for RaftLedger {
    fn node(&self) -> NodeId {
        self.inner.node
    }

    fn state(&self) -> Arc<ClusterState> {
        self.inner.applied_state.state()
    }

    fn changes(&self) -> watch::Receiver<Index> {
        self.inner.applied_state.changes()
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.inner.leadership.subscribe()
    }

    async fn propose(&self, proposal: Proposal) -> Result<Reply, LedgerError> {
        self.inner.propose(proposal).await
    }

    async fn barrier(&self) -> Result<Index, LedgerError> {
        self.inner.barrier().await
    }

    fn time_since_contact(&self) -> BTreeMap<NodeId, Duration> {
        self.inner.time_since_contact()
    }

    fn time_without_quorum(&self) -> Duration {
        self.inner.time_without_quorum()
    }

    fn tasks(&self) -> &TaskResults {
        &self.inner.tasks
    }

    fn now(&self) -> Millis {
        self.inner.now()
    }
}

impl Inner {
    /// Returns the leader known to this node.
    fn leader(&self) -> Option<NodeId> {
        self.raft.metrics().borrow_watched().current_leader.map(NodeId)
    }

    fn is_shutting_down(&self) -> bool {
        *self.shutdown.borrow() || self.fatal_error.borrow().is_some()
    }
}

//! A simulated log shared by three in-process nodes, each with its own copy of the cluster state. Nodes can
//! crash, restart, become leader, and be paused at breakpoints.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use temps_core::apply::apply;
use temps_core::command::{Command, Entry, LOG_FORMAT, NotifyCommand, Reply};
use temps_core::model::{ClusterState, EventId, Index, Millis, NodeId, Notification};
use temps_ledger::{Leadership, Ledger, LedgerError, Proposal, wall_clock};
use tokio::sync::{oneshot, watch};

/// Factor by which the cluster clock runs faster, so that retry backoff does not take minutes.
const CLOCK_SPEEDUP: u64 = 20;
/// On average, one in this many proposals fails with a simulated timeout.
const PROPOSALS_PER_TIMEOUT: u32 = 400;

/// A point at which a leader can be paused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PausePoint {
    /// The receiver has the request but has not responded.
    Received,
    /// The receiver has responded, but the delivery attempt is not yet in the log.
    BeforeCommit,
    /// The delivery attempt is in the log, but the leader has not seen the confirmation.
    AfterCommit,
}

/// The state of one running node.
struct Replica {
    state: Mutex<Arc<ClusterState>>,
    changes: watch::Sender<Index>,
    leadership: watch::Sender<Leadership>,
}

impl Replica {
    /// Creates a replica by replaying the log from the start.
    fn replay(entries: &[Entry], leadership: Leadership) -> Self {
        let replica = Self {
            state: Mutex::default(),
            changes: watch::Sender::new(0),
            leadership: watch::Sender::new(leadership),
        };
        for (entry, index) in entries.iter().zip(1..) {
            replica.apply(index, entry);
        }
        replica
    }

    fn apply(&self, index: Index, entry: &Entry) -> Reply {
        let reply = apply(Arc::make_mut(&mut self.state.lock()), index, entry);
        self.changes.send_replace(index);
        reply
    }
}

#[derive(Default)]
struct GroupState {
    entries: Vec<Entry>,
    replicas: BTreeMap<NodeId, Arc<Replica>>,
    leadership: Leadership,
    /// Every notification that was ever queued.
    all_notifications: BTreeMap<EventId, Notification>,
}

/// A simulated replication group: the shared log and its replicas.
pub(super) struct FakeRaftGroup {
    inner: Mutex<GroupState>,
    changes: watch::Sender<Index>,
    breakpoint: Mutex<Option<(PausePoint, oneshot::Sender<()>)>>,
    rng: Mutex<StdRng>,
    started_at: Instant,
}

impl FakeRaftGroup {
    pub(super) fn new(seed: u64) -> Arc<Self> {
        Arc::new(Self {
            inner: Mutex::default(),
            changes: watch::Sender::new(0),
            breakpoint: Mutex::new(None),
            rng: Mutex::new(StdRng::seed_from_u64(seed)),
            started_at: Instant::now(),
        })
    }

    /// Starts a node and rebuilds its state by replaying the log.
    pub(super) fn join(self: &Arc<Self>, node: NodeId) -> Arc<dyn Ledger> {
        let mut inner = self.inner.lock();
        let replica = Arc::new(Replica::replay(&inner.entries, inner.leadership));
        inner.replicas.insert(node, Arc::clone(&replica));
        Arc::new(ReplicaLedger { node, replica, group: Arc::clone(self) })
    }

    /// Removes a crashed node, which then receives no more log entries.
    pub(super) fn leave(&self, node: NodeId) {
        self.inner.lock().replicas.remove(&node);
    }

    pub(super) fn elect(&self, leader: Option<NodeId>) {
        let mut inner = self.inner.lock();
        inner.leadership = Leadership { term: inner.leadership.term + 1, leader };
        for replica in inner.replicas.values() {
            replica.leadership.send_replace(inner.leadership);
        }
    }

    pub(super) fn leader(&self) -> Option<NodeId> {
        self.inner.lock().leadership.leader
    }

    /// Commits a command from a client other than the notifiers. Returns `None` if there is no leader.
    pub(super) fn write(&self, command: Command) -> Option<Reply> {
        self.append(self.leader()?, Proposal { key: None, actor: "ann".to_owned(), command })
    }

    /// Commits a proposal from any running node, provided that there is a leader.
    fn append(&self, proposer: NodeId, proposal: Proposal) -> Option<Reply> {
        let mut inner = self.inner.lock();
        inner.leadership.leader?;
        inner.replicas.get(&proposer)?;
        let Proposal { key, actor, command } = proposal;
        let entry =
            Entry { version: LOG_FORMAT, clock: self.now(), wall_time: wall_clock(), key, actor, command };
        inner.entries.push(entry.clone());
        let index = inner.entries.len() as Index;
        let replies: Vec<_> = inner.replicas.values().map(|replica| replica.apply(index, &entry)).collect();
        let state = inner.replicas.values().next()?.state.lock().clone();
        let new_notifications = state.notifications.queue.range(EventId { index, position: 0 }..);
        inner
            .all_notifications
            .extend(new_notifications.map(|(id, notification)| (*id, notification.clone())));
        drop(inner);
        // Notify after unlocking, because waiters take the lock.
        self.changes.send_replace(index);
        replies.into_iter().next()
    }

    pub(super) fn all_notifications(&self) -> BTreeMap<EventId, Notification> {
        self.inner.lock().all_notifications.clone()
    }

    /// Returns the states of all running nodes.
    pub(super) fn states(&self) -> Vec<Arc<ClusterState>> {
        let inner = self.inner.lock();
        inner.replicas.values().map(|replica| replica.state.lock().clone()).collect()
    }

    /// Waits until the state satisfies `predicate`.
    pub(super) async fn wait_for(&self, predicate: impl Fn(&ClusterState) -> bool) {
        let mut changes = self.changes.subscribe();
        changes.wait_for(|_| self.states().first().is_some_and(|state| predicate(state))).await.unwrap();
    }

    /// Sets a breakpoint. The next task that reaches `point` signals the returned receiver and then blocks
    /// forever.
    pub(super) fn set_breakpoint(&self, point: PausePoint) -> oneshot::Receiver<()> {
        let (tx, rx) = oneshot::channel();
        *self.breakpoint.lock() = Some((point, tx));
        rx
    }

    /// Blocks forever if a breakpoint is set at `point`; otherwise returns immediately.
    pub(super) async fn pause_if_breakpoint(&self, point: PausePoint) {
        let breakpoint = self.breakpoint.lock().take_if(|(target, _)| *target == point);
        if let Some((_, tx)) = breakpoint {
            tx.send(()).unwrap();
            std::future::pending::<()>().await;
        }
    }

    fn random_fault_code(&self) -> u32 {
        self.rng.lock().random_range(0..PROPOSALS_PER_TIMEOUT * 2)
    }

    fn now(&self) -> Millis {
        self.started_at.elapsed().as_millis() as Millis * CLOCK_SPEEDUP
    }
}

/// One node's `Ledger` handle to the shared log.
struct ReplicaLedger {
    node: NodeId,
    replica: Arc<Replica>,
    group: Arc<FakeRaftGroup>,
}

#[async_trait]
impl Ledger for ReplicaLedger {
    fn node(&self) -> NodeId {
        self.node
    }

    fn state(&self) -> Arc<ClusterState> {
        Arc::clone(&self.replica.state.lock())
    }

    fn changes(&self) -> watch::Receiver<Index> {
        self.replica.changes.subscribe()
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.replica.leadership.subscribe()
    }

    async fn propose(&self, proposal: Proposal) -> Result<Reply, LedgerError> {
        let no_quorum = || LedgerError::NoQuorum { reason: "this is a test".to_owned() };
        let was_delivered = match &proposal.command {
            Command::Notify(NotifyCommand::Attempted(attempts)) => {
                attempts.iter().any(|attempt| attempt.failure.is_none())
            }
            _ => false,
        };
        if was_delivered {
            self.group.pause_if_breakpoint(PausePoint::BeforeCommit).await;
        }
        let fault_code = self.group.random_fault_code();
        if fault_code == 0 {
            return Err(no_quorum());
        }
        // Simulate the time that a majority of nodes would take to write to disk.
        tokio::time::sleep(Duration::from_micros(500)).await;
        let reply = self.group.append(self.node, proposal).ok_or_else(no_quorum)?;
        if was_delivered {
            self.group.pause_if_breakpoint(PausePoint::AfterCommit).await;
        }
        if fault_code == 1 { Err(no_quorum()) } else { Ok(reply) }
    }

    async fn barrier(&self) -> Result<Index, LedgerError> {
        Ok(*self.replica.changes.borrow())
    }

    fn time_since_contact(&self) -> BTreeMap<NodeId, Duration> {
        BTreeMap::new()
    }

    fn now(&self) -> Millis {
        self.group.now()
    }
}

//! Proposals and read barriers: finds the leader, retries, and waits until the result is applied locally.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::ReadPolicy;
use openraft::errors::{ClientWriteError, Fatal, LinearizableReadError, RaftError};
use temps_core::command::{Command, Entry, Outcome, Reply};
use temps_core::model::{Index, NodeId};
use temps_core::version;
use temps_ledger::{LedgerError, Proposal, wall_clock};
use tokio::time::{Instant, timeout_at};

use super::{Inner, REQUEST_TIMEOUT};
use crate::types::SharedEntry;

const RETRY_DELAY: Duration = Duration::from_millis(25);

/// After this long without a quorum, requests fail fast so that the client can try another node. This node is
/// unlikely to find a leader within the normal request timeout.
const FAIL_FAST_AFTER: Duration = Duration::from_secs(2);
/// Request timeout for a node that has had no quorum for [`FAIL_FAST_AFTER`]. It is short, because one CLI
/// command can send several requests, and their timeouts add up.
const FAIL_FAST_TIMEOUT: Duration = Duration::from_millis(250);
/// Minimum time as leader before a node with a full disk transfers leadership.
const MIN_LEADER_TENURE: Duration = Duration::from_secs(2);

/// The outcome of one attempt to reach the leader.
pub(super) type Attempt<T> = Result<T, AttemptError>;

#[derive(Debug)]
pub(super) enum AttemptError {
    /// The contacted node is not the leader. Holds that node's leader hint, if any.
    NotLeader(Option<NodeId>),
    /// A failure that may be transient.
    Failed(String),
    ShuttingDown,
}

/// Generates idempotency keys for proposals that have none.
#[derive(Debug)]
pub(super) struct IdempotencyKeyGenerator {
    run_id: u64,
    next_sequence: AtomicU64,
}

impl IdempotencyKeyGenerator {
    pub(super) fn new() -> Self {
        Self { run_id: rand::random(), next_sequence: AtomicU64::new(0) }
    }

    fn generate(&self, node: NodeId) -> String {
        format!("{node}-{:016x}-{}", self.run_id, self.next_sequence.fetch_add(1, Ordering::Relaxed))
    }
}

/// Retry state for finding a leader that responds.
struct LeaderSearch {
    deadline: Instant,
    /// The leader suggested by the last node contacted.
    leader_hint: Option<NodeId>,
    last_error: String,
    /// Whether to wait before the next attempt.
    should_wait: bool,
    /// Whether the last attempt was sent to a node named in a leader hint.
    followed_hint: bool,
}

impl LeaderSearch {
    fn new(deadline: Instant) -> Self {
        Self {
            deadline,
            leader_hint: None,
            last_error: "no leader is known".to_owned(),
            should_wait: false,
            followed_hint: false,
        }
    }

    /// Returns the next node to try. Backs off between attempts, and waits while no leader is known.
    async fn next_target(&mut self, inner: &Inner) -> Result<NodeId, LedgerError> {
        loop {
            if self.should_wait {
                inner.wait_for_retry(self.deadline).await;
            }
            self.should_wait = true;
            if inner.is_shutting_down() {
                return Err(LedgerError::ShuttingDown);
            }
            if Instant::now() >= self.deadline {
                return Err(LedgerError::NoQuorum { reason: std::mem::take(&mut self.last_error) });
            }
            if let Some(leader) = self.leader_hint.take().or_else(|| inner.leader()) {
                return Ok(leader);
            }
        }
    }

    /// Records the outcome of an attempt. Returns its value on success, or `None` if the caller should retry.
    fn record_attempt<T>(&mut self, target: NodeId, attempt: Attempt<T>) -> Result<Option<T>, LedgerError> {
        match attempt {
            Ok(value) => return Ok(Some(value)),
            Err(AttemptError::ShuttingDown) => return Err(LedgerError::ShuttingDown),
            Err(AttemptError::Failed(reason)) => self.last_error = reason,
            Err(AttemptError::NotLeader(other)) => {
                // Follow a leader hint immediately, since it may be newer than this node's view. Back off on
                // consecutive hints, in case two nodes point at each other.
                let hint = other.filter(|other| *other != target);
                self.should_wait = hint.is_none() || self.followed_hint;
                self.followed_hint = hint.is_some();
                self.leader_hint = hint;
                self.last_error = format!("{target} is not the leader or cannot reach a majority");
            }
        }
        Ok(None)
    }
}

impl Inner {
    pub(super) async fn propose(&self, proposal: Proposal) -> Result<Reply, LedgerError> {
        self.check_not_fenced()?;
        let Proposal { key, actor, command } = proposal;
        // Check the log format before forwarding, because a leader on an older version might fail to decode
        // the command.
        if let Err(rejection) = self.log_format_for(&command) {
            return Ok(rejection);
        }
        let key = key.unwrap_or_else(|| self.idempotency_keys.generate(self.node));
        let mut search = LeaderSearch::new(Instant::now() + self.request_timeout());
        let term = self.leadership.borrow().term;
        loop {
            let leader = search.next_target(self).await?;
            if command.is_bound_to_term() && (leader != self.node || self.leadership.borrow().term != term) {
                return Err(LedgerError::NoQuorum {
                    reason: "the leader changed after this command was proposed".to_owned(),
                });
            }
            let attempt = if leader == self.node {
                self.write(&key, &actor, command.clone(), search.deadline).await
            } else {
                self.forward_proposal(leader, &key, &actor, &command, search.deadline).await
            };
            if let Some(reply) = search.record_attempt(leader, attempt)? {
                self.wait_applied(reply.index, search.deadline).await?;
                return Ok(reply);
            }
        }
    }

    fn check_not_fenced(&self) -> Result<(), LedgerError> {
        self.fence_reason().map_or(Ok(()), |reason| Err(LedgerError::NoQuorum { reason }))
    }

    pub(super) async fn barrier(&self) -> Result<Index, LedgerError> {
        self.check_not_fenced()?;
        let mut search = LeaderSearch::new(Instant::now() + self.request_timeout());
        loop {
            let leader = search.next_target(self).await?;
            let attempt = if leader == self.node {
                self.read_index().await
            } else {
                self.forward_read_index(leader, search.deadline).await
            };
            if let Some(index) = search.record_attempt(leader, attempt)? {
                self.wait_applied(index, search.deadline).await?;
                return Ok(index);
            }
        }
    }

    /// Waits for the retry delay, returning early on a leader change or shutdown.
    async fn wait_for_retry(&self, deadline: Instant) {
        let mut leadership = self.leadership.subscribe();
        let mut shutdown = self.shutdown.subscribe();
        tokio::select! {
            _ = leadership.changed() => {}
            _ = shutdown.changed() => {}
            () = tokio::time::sleep_until(deadline.min(Instant::now() + RETRY_DELAY)) => {}
        }
    }

    /// Returns the timeout for a whole request, including the search for a leader.
    fn request_timeout(&self) -> Duration {
        if self.time_without_quorum() > FAIL_FAST_AFTER { FAIL_FAST_TIMEOUT } else { REQUEST_TIMEOUT }
    }

    /// Returns the log format for a command, or a rejection if some node does not support the command.
    fn log_format_for(&self, command: &Command) -> Result<u16, Reply> {
        self.applied_state.read(|state| {
            let rejection = |reason| Reply { index: state.index, outcome: Outcome::Rejected(reason) };
            version::for_command(state, command).map_err(rejection)
        })
    }

    /// Appends a command to the log while this node is the leader.
    pub(super) async fn write(
        &self,
        key: &str,
        actor: &str,
        command: Command,
        deadline: Instant,
    ) -> Attempt<Reply> {
        let version = match self.log_format_for(&command) {
            Ok(version) => version,
            Err(rejection) => return Ok(rejection),
        };
        let space_error = self.disk_space.low_space_error().filter(|_| !command.is_idempotent());
        if let Some(reason) = space_error {
            return self.yield_for_disk_space(reason).await;
        }
        let entry = Entry {
            version,
            clock: self.now(),
            wall_time: wall_clock(),
            key: (!command.is_idempotent()).then(|| key.to_owned()),
            actor: actor.to_owned(),
            command,
        };
        let (index, switch) =
            self.applied_state.read(|state| (state.index, version::switch_before(state, &entry)));
        match switch {
            Ok(None) => {}
            Ok(Some(switch)) => _ = self.append(switch, deadline).await?,
            Err(rejection) => return Ok(Reply { index, outcome: Outcome::Rejected(rejection) }),
        }
        self.append(entry, deadline).await
    }

    async fn append(&self, entry: Entry, deadline: Instant) -> Attempt<Reply> {
        match timeout_at(deadline, self.raft.client_write(SharedEntry(Arc::new(entry)))).await {
            Err(_) => Err(AttemptError::Failed(
                "the log entry was not acknowledged by a majority in time".to_owned(),
            )),
            Ok(Ok(response)) => Ok(response.data),
            Ok(Err(RaftError::APIError(error))) => match error {
                ClientWriteError::ForwardToLeader(forward) | ClientWriteError::LogEntryDiscarded(forward) => {
                    Err(AttemptError::NotLeader(forward.leader_id.map(NodeId)))
                }
                other => Err(AttemptError::Failed(other.to_string())),
            },
            Ok(Err(RaftError::Fatal(fatal))) => self.handle_raft_stop(&fatal),
        }
    }

    /// Handles a full disk by transferring leadership. Reports a retryable failure instead of a rejection,
    /// because an earlier attempt may already have written the command.
    async fn yield_for_disk_space(&self, reason: String) -> Attempt<Reply> {
        let tenure = self.leader_state.lock().as_ref().map(|leader| leader.elected_at.elapsed());
        // Every disk may be full, so limit how quickly leadership moves from node to node.
        if tenure.is_some_and(|tenure| tenure > MIN_LEADER_TENURE)
            && let Some(successor) = self.pick_successor()
            && let Err(fatal) = self.raft.trigger().transfer_leader(successor.0).await
        {
            return self.handle_raft_stop(&fatal);
        }
        Err(AttemptError::Failed(format!("no space on node {}: {reason}", self.node)))
    }

    /// Returns the index that a linearizable read must wait for, after a majority has confirmed this node's
    /// leadership.
    pub(super) async fn read_index(&self) -> Attempt<Index> {
        match self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await {
            Ok(linearizer) => Ok(linearizer.read_log_id().index()),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                Err(AttemptError::NotLeader(forward.leader_id.map(NodeId)))
            }
            Err(RaftError::APIError(_)) => {
                Err(AttemptError::Failed("the leader cannot reach a majority".to_owned()))
            }
            Err(RaftError::Fatal(fatal)) => self.handle_raft_stop(&fatal),
        }
    }

    fn handle_raft_stop<T>(&self, fatal: &Fatal<crate::types::TypeConfig>) -> Attempt<T> {
        tracing::debug!(node = %self.node, error = %fatal, "Raft has stopped");
        Err(AttemptError::ShuttingDown)
    }

    /// Waits until this node has applied the entry at `index`.
    async fn wait_applied(&self, index: Index, deadline: Instant) -> Result<(), LedgerError> {
        let mut changes = self.applied_state.changes();
        if *changes.borrow() >= index {
            return Ok(());
        }
        let mut shutdown = self.shutdown.subscribe();
        let mut fatal_error_rx = self.fatal_error.subscribe();
        tokio::select! {
            applied_index = timeout_at(deadline, changes.wait_for(|applied_index| *applied_index >= index)) => match applied_index {
                Ok(Ok(_)) => Ok(()),
                Ok(Err(_)) => Err(LedgerError::ShuttingDown),
                Err(_) => {
                    let timeout_message = || format!("this node did not apply log entry {index} in time");
                    Err(LedgerError::NoQuorum { reason: self.disk_space.low_space_error().unwrap_or_else(timeout_message) })
                }
            },
            _ = shutdown.wait_for(|shutdown| *shutdown) => Err(LedgerError::ShuttingDown),
            _ = fatal_error_rx.wait_for(Option::is_some) => Err(LedgerError::ShuttingDown),
        }
    }
}

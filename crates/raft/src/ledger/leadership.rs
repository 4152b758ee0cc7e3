//! Tracks leadership, the leader's contact with each member, and the leader's clock.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use openraft::Instant as _;
use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::Fatal;
use openraft::metrics::RaftMetrics;
use temps_core::model::{Millis, NodeId};
use temps_ledger::{Leadership, wall_clock};

use super::Inner;
use super::membership::is_joint;
use crate::types::TypeConfig;

type Metrics = RaftMetrics<TypeConfig>;

/// State held while this node is the leader.
#[derive(Debug)]
pub(super) struct LeaderState {
    term: u64,
    pub(super) elected_at: Instant,
    /// Set once all log entries of earlier terms are applied and the leader's clock has started.
    clock_started: bool,
}

/// Watches openraft's metrics until the node shuts down.
pub(super) async fn watch_metrics(inner: Weak<Inner>, mut metrics: WatchReceiverOf<TypeConfig, Metrics>) {
    let mut last_summary = None;
    loop {
        let Some(inner) = inner.upgrade() else { return };
        // Metrics change with every message, and their size grows with the Raft group. Clone them only when a
        // relevant field changes.
        let update = {
            let current_metrics = metrics.borrow_watched();
            let health_flags = (current_metrics.running_state.is_ok(), inner.fence_reason().is_none());
            let role_summary = (
                current_metrics.state,
                current_metrics.current_term,
                current_metrics.current_leader,
                has_applied_current_term(&current_metrics),
            );
            let summary = (health_flags, role_summary, *current_metrics.membership_config.log_id());
            (last_summary.replace(summary) != Some(summary)).then(|| current_metrics.clone())
        };
        if update
            .is_some_and(|current| inner.handle_metrics(&current) && is_joint(&current.membership_config))
        {
            tokio::spawn(inner.resume_membership_change());
        }
        if metrics.changed().await.is_err() {
            return;
        }
    }
}

impl Inner {
    async fn resume_membership_change(self: Arc<Self>) {
        let _guard = self.membership_lock.lock().await;
        if let Err(error) = self.finish_membership_change().await {
            tracing::warn!(node = %self.node, ?error, "failed to complete an interrupted membership change");
        }
    }

    /// Returns whether this node has just become the leader.
    fn handle_metrics(&self, metrics: &Metrics) -> bool {
        self.addresses.update(&metrics.membership_config);
        let is_running = metrics.running_state.is_ok() && self.fence_reason().is_none();
        let is_leader =
            is_running && metrics.state.is_leader() && metrics.current_leader == Some(self.node.0);
        let is_ready = is_leader && has_applied_current_term(metrics);
        let is_elected = self.update_leader_state(metrics.current_term, is_leader, is_ready);

        // Announce leadership only after applying all entries of earlier terms, so the planner never sees
        // stale state.
        let leader = match metrics.current_leader.map(NodeId) {
            Some(leader) if leader == self.node => is_ready.then_some(leader),
            other => other.filter(|_| is_running),
        };
        let mut leaderless_since = self.leaderless_since.lock();
        *leaderless_since = leader.is_none().then(|| leaderless_since.unwrap_or_else(Instant::now));
        drop(leaderless_since);
        let new_leadership = Leadership { term: metrics.current_term, leader };
        self.leadership.send_if_modified(|current| {
            let changed = *current != new_leadership;
            *current = new_leadership;
            changed
        });
        if let Err(fatal) = &metrics.running_state {
            self.report_fatal(fatal);
        }
        is_elected
    }

    fn report_fatal(&self, fatal: &Fatal<TypeConfig>) {
        if matches!(fatal, Fatal::Stopped) && *self.shutdown.borrow() {
            return;
        }
        self.fatal_error.send_if_modified(|current| {
            if current.is_some() {
                return false;
            }
            tracing::error!(node = %self.node, error = %fatal, "Raft stopped with a fatal error");
            *current = Some(fatal.to_string());
            true
        });
    }

    /// Returns whether this node has just become ready to lead.
    fn update_leader_state(&self, term: u64, is_leader: bool, is_ready: bool) -> bool {
        let mut leader_state = self.leader_state.lock();
        if !is_leader {
            *leader_state = None;
            self.clock.set_leader_clock(None);
            return false;
        }
        let current = match leader_state.take() {
            Some(current) if current.term == term => current,
            _ => LeaderState { term, elected_at: Instant::now(), clock_started: false },
        };
        let current = leader_state.insert(current);
        if is_ready && !current.clock_started {
            current.clock_started = true;
            self.clock.set_leader_clock(Some(self.initial_cluster_time()));
            return true;
        }
        false
    }

    /// Returns the starting time for a new leader's clock. A new cluster starts from its first node's wall
    /// clock.
    fn initial_cluster_time(&self) -> Millis {
        match self.applied_state.read(|state| state.clock).max(self.clock.last_leader_time()) {
            0 => wall_clock(),
            clock => clock,
        }
    }

    /// Returns this node's best estimate of the cluster time.
    pub(super) fn now(&self) -> Millis {
        self.clock.now().max(self.applied_state.read(|state| state.clock))
    }

    /// Returns the time since each other member last acknowledged a message.
    pub(super) fn time_since_contact(&self) -> BTreeMap<NodeId, Duration> {
        let leader_state = self.leader_state.lock();
        let Some(leader_state) = leader_state.as_ref() else { return BTreeMap::new() };
        let since_election = leader_state.elected_at.elapsed();
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let since_ack = |id: &u64| {
            let acked_at = metrics.heartbeat.as_ref()?.get(id)?.as_ref()?;
            Some(acked_at.elapsed())
        };
        let other_members =
            metrics.membership_config.nodes().map(|(id, _)| id).filter(|id| **id != self.node.0);
        other_members
            .map(|id| (NodeId(*id), since_ack(id).map_or(since_election, |age| age.min(since_election))))
            .collect()
    }

    /// On a follower, returns the time without contact with a leader. On the leader, returns the time without
    /// contact with a majority.
    pub(super) fn time_without_quorum(&self) -> Duration {
        let leaderless_since = *self.leaderless_since.lock();
        if let Some(since) = leaderless_since {
            return since.elapsed();
        }
        if self.leader_state.lock().is_none() {
            // A follower that cannot win a pre-vote keeps reporting the old leader, so check the last contact
            // instead.
            return zero_if_within_lease(self.lease, self.receiver.since_leader_contact());
        }
        let voters: Vec<_> =
            self.raft.metrics().borrow_watched().membership_config.membership().voter_ids().collect();
        let voter_contacts = self.time_since_contact().into_iter().filter(|(id, _)| voters.contains(&id.0));
        let mut contact_ages: Vec<_> = voter_contacts.map(|(_, age)| age).collect();
        contact_ages.sort_unstable();
        // Number of peers that this node needs for a majority.
        let peers_needed = contact_ages.len().div_ceil(2);
        let since_quorum_contact =
            peers_needed.checked_sub(1).and_then(|last| contact_ages.get(last)).copied().unwrap_or_default();
        zero_if_within_lease(self.lease, since_quorum_contact)
    }

    /// Returns the most up-to-date voter that has responded within the leader lease, if any.
    pub(super) fn pick_successor(&self) -> Option<NodeId> {
        let contact_ages = self.time_since_contact();
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        if metrics.current_leader != Some(self.node.0) {
            return None;
        }
        let matched_log_id =
            |id: u64| metrics.replication.as_ref().and_then(|progress| progress.get(&id)).copied().flatten();
        let voters = metrics.membership_config.membership().voter_ids().filter(|id| *id != self.node.0);
        let live_voters =
            voters.filter(|id| contact_ages.get(&NodeId(*id)).is_some_and(|elapsed| *elapsed < self.lease));
        live_voters.max_by_key(|id| matched_log_id(*id)).map(NodeId)
    }
}

/// Returns `elapsed` if it exceeds the lease, and zero otherwise.
fn zero_if_within_lease(lease: Duration, elapsed: Duration) -> Duration {
    if elapsed > lease { elapsed } else { Duration::ZERO }
}

/// Returns whether the last applied entry is from the current leader's term.
fn has_applied_current_term(metrics: &Metrics) -> bool {
    metrics.last_applied.is_some_and(|id| id.leader_id == metrics.vote.leader_id)
}

//! Triggers heartbeats and elections on the schedule computed by [`pacing`].
//!
//! openraft's own timer cannot be reconfigured at runtime, so it is used only for elections in small Raft
//! groups.

use std::sync::Weak;
use std::time::{Duration, Instant};

use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::Fatal;

use super::Inner;
use crate::options::Timings;
use crate::pacing::{self, ElectionBackoff, ElectionTurn};
use crate::types::TypeConfig;

/// The timer's mode, valid until the vote or the membership changes.
#[derive(Clone, Copy, Debug)]
enum TimerMode {
    /// Send heartbeats at this interval.
    Heartbeat(Duration),
    /// Start an election in this node's time slot (`turn`). Slots are measured from the last heartbeat or
    /// `voted_at`, whichever is later.
    Campaign { turn: ElectionTurn, voted_at: Instant },
    /// Start no election before this time, because votes for the previous election may still arrive.
    Pause(Instant),
    /// Defer to openraft's timer.
    Idle,
}

/// Runs the timer until the node shuts down.
pub(super) async fn run(inner: Weak<Inner>, timings: Timings) {
    let Some(mut metrics) = inner.upgrade().map(|inner| inner.raft.server_metrics()) else { return };
    let mut backoff = ElectionBackoff::default();
    loop {
        let server_metrics = metrics.borrow_watched().clone();
        let pause = backoff.pause(
            timings,
            server_metrics.vote.leader_id.term,
            server_metrics.current_leader.is_some(),
        );
        let voters: Vec<u64> = server_metrics.membership_config.voter_ids().collect();
        let mode = if server_metrics.state.is_leader() {
            TimerMode::Heartbeat(pacing::heartbeat_interval(timings, voters.len()))
        } else if voters.len() > pacing::MAX_SMALL_GROUP_VOTERS {
            let turn = ElectionTurn::new(
                server_metrics.id,
                &voters,
                server_metrics.vote.leader_id.term,
                server_metrics.current_leader,
            );
            TimerMode::Campaign { turn, voted_at: Instant::now() }
        } else {
            TimerMode::Pause(Instant::now() + pause)
        };
        let mut tick_enabled = None;
        loop {
            let Some(inner) = inner.upgrade() else { return };
            // A fenced node uses openraft's timer, which has heartbeats and elections disabled on such a
            // node.
            let is_over = matches!(mode, TimerMode::Pause(until) if Instant::now() >= until);
            let mode = if inner.fence_reason().is_some() || is_over { TimerMode::Idle } else { mode };
            let is_idle = matches!(mode, TimerMode::Idle);
            if tick_enabled.replace(is_idle) != Some(is_idle) {
                inner.raft.runtime_config().tick(is_idle);
            }
            let Ok(delay) = inner.on_timer(mode, timings).await else { return };
            drop(inner);
            match tokio::time::timeout(delay, metrics.changed()).await {
                Ok(Ok(())) => break,
                Ok(Err(_)) => return,
                Err(_) => {}
            }
        }
    }
}

impl Inner {
    /// Triggers a heartbeat or election if one is due, and returns the delay until the next check.
    async fn on_timer(&self, mode: TimerMode, timings: Timings) -> Result<Duration, Fatal<TypeConfig>> {
        match mode {
            TimerMode::Heartbeat(interval) => self.raft.trigger().heartbeat().await.map(|()| interval),
            TimerMode::Campaign { turn, voted_at } => {
                match turn
                    .time_until_start(timings, self.receiver.since_leader_contact().min(voted_at.elapsed()))
                {
                    Duration::ZERO => {
                        self.raft.trigger().elect(true).await.map(|()| timings.election_timeout_max)
                    }
                    // Cap the delay, because contact with a leader restarts the election schedule.
                    remaining => {
                        Ok(remaining.min(timings.election_timeout_max + timings.election_timeout_min))
                    }
                }
            }
            TimerMode::Pause(until) => Ok(until.saturating_duration_since(Instant::now())),
            TimerMode::Idle => Ok(Duration::MAX),
        }
    }
}

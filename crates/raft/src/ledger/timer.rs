//! Triggers heartbeats and elections on the schedule computed by [`pacing`].
//!
//! openraft's own timers cannot be reconfigured at runtime, so they are used only for elections in small Raft
//! groups. Nothing but this module enables them.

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

/// Runs the timer until the node shuts down or is fenced.
pub(super) async fn run(inner: Weak<Inner>, timings: Timings) {
    let channels = inner.upgrade().map(|inner| (inner.raft.server_metrics(), inner.fence_reason.subscribe()));
    let Some((mut metrics, mut fence_reason)) = channels else { return };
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
        loop {
            let Some(inner) = inner.upgrade() else { return };
            if inner.fence_reason().is_some() {
                return inner.allow_elections(false);
            }
            let is_over = matches!(mode, TimerMode::Pause(until) if Instant::now() >= until);
            let mode = if is_over { TimerMode::Idle } else { mode };
            // A leader campaigns only if the successor that it chose has not taken over.
            inner.allow_elections(matches!(mode, TimerMode::Idle | TimerMode::Heartbeat(_)));
            let Ok(delay) = inner.on_timer(mode, timings).await else { return };
            drop(inner);
            tokio::select! {
                result = metrics.changed() => if result.is_ok() { break } else { return },
                _ = fence_reason.changed() => {}
                () = tokio::time::sleep(delay) => {}
            }
        }
    }
}

impl Inner {
    fn allow_elections(&self, is_allowed: bool) {
        let config = self.raft.runtime_config();
        // Setting the switch wakes openraft, even if it does not change.
        if config.is_elect_enabled() != is_allowed {
            config.elect(is_allowed);
        }
    }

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

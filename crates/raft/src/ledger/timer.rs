//! Starts heartbeats and elections at the times of [`pace`].
//!
//! openraft's own timer cannot be changed while it runs. It is left with the elections of small groups.

use std::sync::Weak;
use std::time::{Duration, Instant};

use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::Fatal;

use super::Inner;
use crate::options::Timings;
use crate::pace::{self, Turn};
use crate::types::TypeConfig;

/// What there is to do, until the vote or the members change.
#[derive(Clone, Copy, Debug)]
enum Duty {
    /// To send heartbeats so often.
    Lead(Duration),
    /// To stand for election in this turn, counted from the last heartbeat or from when it `voted`.
    Stand { turn: Turn, voted: Instant },
    /// Nothing: openraft's timer runs.
    Rest,
}

/// Runs until the node is closed.
pub(super) async fn run(inner: Weak<Inner>, timings: Timings) {
    let Some(mut metrics) = inner.upgrade().map(|inner| inner.raft.server_metrics()) else { return };
    loop {
        let now = metrics.borrow_watched().clone();
        let voters: Vec<u64> = now.membership_config.voter_ids().collect();
        let duty = if now.state.is_leader() {
            Duty::Lead(pace::heartbeat(timings, voters.len()))
        } else if voters.len() > pace::SMALL {
            let turn = Turn::of(now.id, &voters, now.vote.leader_id.term, now.current_leader);
            Duty::Stand { turn, voted: Instant::now() }
        } else {
            Duty::Rest
        };
        let mut ticks = None;
        loop {
            let Some(inner) = inner.upgrade() else { return };
            // Heartbeats and elections of openraft's timer are off for a node that takes part no more.
            let duty = if inner.aside().is_some() { Duty::Rest } else { duty };
            let rests = matches!(duty, Duty::Rest);
            if ticks.replace(rests) != Some(rests) {
                inner.raft.runtime_config().tick(rests);
            }
            let Ok(pause) = inner.fulfil(duty, timings).await else { return };
            drop(inner);
            match tokio::time::timeout(pause, metrics.changed()).await {
                Ok(Ok(())) => break,
                Ok(Err(_)) => return,
                Err(_) => {}
            }
        }
    }
}

impl Inner {
    /// Does what is due, and answers how long nothing will be.
    async fn fulfil(&self, duty: Duty, timings: Timings) -> Result<Duration, Fatal<TypeConfig>> {
        match duty {
            Duty::Lead(every) => self.raft.trigger().heartbeat().await.map(|()| every),
            Duty::Stand { turn, voted } => {
                match turn.comes_in(timings, self.receiver.unheard().min(voted.elapsed())) {
                    Duration::ZERO => self.raft.trigger().elect(true).await.map(|()| timings.election_max),
                    // A leader that is heard meanwhile makes the turns begin anew.
                    later => Ok(later.min(timings.election_max + timings.election_min)),
                }
            }
            Duty::Rest => Ok(Duration::MAX),
        }
    }
}

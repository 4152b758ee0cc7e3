//! Heartbeat intervals, and election scheduling for large Raft groups.
//!
//! Raft randomizes election timeouts so that one candidate usually starts first. In a large group, dozens of
//! nodes would campaign at once, overload each other with vote requests, and time out. So the nodes of a
//! large group take turns. They need not agree on the order, because it only affects which node campaigns
//! first.

use std::time::Duration;

use sha2::{Digest, Sha256};
use temps_core::backoff;

use crate::options::Timings;

/// In groups with more voters than this, nodes take turns starting elections.
pub(crate) const MAX_SMALL_GROUP_VOTERS: usize = 7;

/// Returns the heartbeat interval, which grows with the number of voters. The interval is capped at half the
/// leader lease.
pub(crate) fn heartbeat_interval(timings: Timings, voters: usize) -> Duration {
    let factor = u32::try_from(voters.div_ceil(MAX_SMALL_GROUP_VOTERS)).unwrap_or(u32::MAX);
    timings
        .heartbeat_interval
        .saturating_mul(factor)
        .min(timings.election_timeout_max / 2)
        .max(timings.heartbeat_interval)
}

/// Backs off while elections keep failing. Each election costs every voter a disk sync, so rapid retries
/// would make a slow host even slower.
#[derive(Debug, Default)]
pub(crate) struct ElectionBackoff {
    term: u64,
    /// The number of terms that have begun since a leader was last known.
    attempts: u32,
}

impl ElectionBackoff {
    /// Returns how long to wait before the next election. The first two attempts have no delay, because votes
    /// can split by chance.
    pub(crate) fn pause(&mut self, timings: Timings, term: u64, has_leader: bool) -> Duration {
        let is_new = std::mem::replace(&mut self.term, term) != term;
        self.attempts = if has_leader { 0 } else { self.attempts.saturating_add(is_new.into()) };
        let Some(doublings) = self.attempts.checked_sub(2).filter(|doublings| *doublings > 0) else {
            return Duration::ZERO;
        };
        // Add jitter, so that the nodes do not all start their elections at once.
        let timeout = timings.election_timeout_max;
        backoff::delay(timeout, timeout * 8, doublings).mul_f64(1.0 + rand::random::<f64>() / 2.0)
    }
}

/// A node's position in the order in which the nodes of a large Raft group start elections.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ElectionTurn {
    position: u32,
    total: u32,
}

impl ElectionTurn {
    /// Computes the node's position in the election order. The order is shuffled each term, because machines
    /// that joined together often fail together. The current leader goes last.
    pub(crate) fn new(node: u64, voters: &[u64], term: u64, leader: Option<u64>) -> Self {
        let rank =
            |id: u64| (Some(id) == leader, Sha256::digest([term, id].map(u64::to_be_bytes).as_flattened()));
        let local_rank = rank(node);
        voters.iter().filter(|id| **id != node).fold(Self { position: 0, total: 1 }, |turn, id| Self {
            position: turn.position + u32::from(rank(*id) < local_rank),
            total: turn.total + 1,
        })
    }

    /// Returns the time until this node may start an election, or zero if it may start one now.
    /// `since_contact` is the time since the last leader contact.
    ///
    /// The nodes take turns. The first turn starts at the earliest election time of a small group. After the
    /// last turn, the order repeats.
    pub(crate) fn time_until_start(self, timings: Timings, since_contact: Duration) -> Duration {
        let turn_length = timings.election_timeout_max;
        let first_turn_start =
            timings.election_timeout_max + timings.election_timeout_min + turn_length * self.position;
        let Some(offset) = since_contact.checked_sub(first_turn_start) else {
            return first_turn_start - since_contact;
        };
        let round_length = turn_length * self.total;
        let offset = offset.as_nanos().checked_rem(round_length.as_nanos()).unwrap_or_default();
        let offset = Duration::from_nanos(u64::try_from(offset).unwrap_or(u64::MAX));
        if offset < turn_length { Duration::ZERO } else { round_length.saturating_sub(offset) }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::Duration;

    use super::{ElectionTurn, Timings, heartbeat_interval};

    /// Returns a function that lists the nodes that may start an election, given the milliseconds since the
    /// last leader contact. The group has 100 nodes, and n1 is the leader.
    fn candidates_in_term(term: u64) -> impl Fn(u64) -> Vec<u64> {
        let voters: Vec<u64> = (1..=100).collect();
        let turns: Vec<_> =
            voters.iter().map(|id| (*id, ElectionTurn::new(*id, &voters, term, Some(1)))).collect();
        move |millis| {
            let is_due = |turn: ElectionTurn| {
                turn.time_until_start(Timings::default(), Duration::from_millis(millis)).is_zero()
            };
            turns.iter().filter(|(_, turn)| is_due(*turn)).map(|(id, _)| *id).collect()
        }
    }

    #[test]
    fn heartbeat_interval_grows_with_group_within_lease() {
        let millis =
            [0, 1, 3, 7, 8, 21, 100].map(|voters| heartbeat_interval(Timings::default(), voters).as_millis());
        assert_eq!(millis, [50, 50, 50, 50, 100, 150, 200]);
    }

    #[test]
    fn nodes_campaign_one_at_a_time_in_rotation() {
        let candidates_at = candidates_in_term(3);
        assert!(candidates_at(649).is_empty());
        for start in [650, 86_400_123] {
            let candidates_by_turn: Vec<_> = (0..100).map(|turn| candidates_at(start + turn * 400)).collect();
            assert!(candidates_by_turn.iter().all(|nodes| nodes.len() == 1), "{candidates_by_turn:?}");
            assert_eq!(candidates_by_turn.iter().collect::<BTreeSet<_>>().len(), 100);
        }
        assert_eq!(candidates_at(650 + 99 * 400), [1], "the failed leader has the last turn");
    }

    #[test]
    fn election_starts_soon_after_49_adjacent_nodes_fail() {
        for term in 1..=20 {
            let candidates_at = candidates_in_term(term);
            assert!((0..10).any(|turn| candidates_at(650 + turn * 400)[0] > 49), "term {term}");
        }
    }
}

//! How often a leader sends heartbeats, and when a node of a large group stands for election.
//!
//! Raft lets each node wait for a random time, so that one usually stands before the others. Among many nodes, dozens stand at
//! once, each asks all others, and the answers come too late for all of them. So the nodes of a large group take turns. They
//! need not agree on the order: it only decides who asks first, and never who wins.

use std::time::Duration;

use sha2::{Digest, Sha256};

use crate::options::Timings;

/// A group with more voters than this is large.
pub(crate) const SMALL: usize = 7;

/// The time between two heartbeats. It grows with the group, as long as the leader still hears a majority twice within its lease.
pub(crate) fn heartbeat(timings: Timings, voters: usize) -> Duration {
    let factor = u32::try_from(voters.div_ceil(SMALL)).unwrap_or(u32::MAX);
    timings.heartbeat.saturating_mul(factor).min(timings.election_max / 2).max(timings.heartbeat)
}

/// A node's place in the order in which a large group stands for election.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Turn {
    place: u32,
    places: u32,
}

impl Turn {
    /// The order is shuffled for each term, as machines that joined together often fail together. The leader of the term is last.
    pub(crate) fn of(node: u64, voters: &[u64], term: u64, leader: Option<u64>) -> Self {
        let lot =
            |id: u64| (Some(id) == leader, Sha256::digest([term, id].map(u64::to_be_bytes).as_flattened()));
        let own = lot(node);
        voters.iter().filter(|id| **id != node).fold(Self { place: 0, places: 1 }, |turn, id| Self {
            place: turn.place + u32::from(lot(*id) < own),
            places: turn.places + 1,
        })
    }

    /// How long it is until this turn, where no leader was heard for `silence`; zero while it lasts.
    ///
    /// The first turn begins when the first node of a small group could stand. After the last one, all have another.
    pub(crate) fn comes_in(self, timings: Timings, silence: Duration) -> Duration {
        let length = timings.election_max;
        let first = timings.election_max + timings.election_min + length * self.place;
        let Some(since) = silence.checked_sub(first) else { return first - silence };
        let round = length * self.places;
        let since = since.as_nanos().checked_rem(round.as_nanos()).unwrap_or_default();
        let since = Duration::from_nanos(u64::try_from(since).unwrap_or(u64::MAX));
        if since < length { Duration::ZERO } else { round.saturating_sub(since) }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::Duration;

    use super::{Timings, Turn, heartbeat};

    /// Who of 100 nodes may stand so many milliseconds after n1 was last heard as the leader of a term.
    fn standing(term: u64) -> impl Fn(u64) -> Vec<u64> {
        let voters: Vec<u64> = (1..=100).collect();
        let turns: Vec<_> = voters.iter().map(|id| (*id, Turn::of(*id, &voters, term, Some(1)))).collect();
        move |millis| {
            let is_due =
                |turn: Turn| turn.comes_in(Timings::default(), Duration::from_millis(millis)).is_zero();
            turns.iter().filter(|(_, turn)| is_due(*turn)).map(|(id, _)| *id).collect()
        }
    }

    #[test]
    fn heartbeats_are_rarer_in_large_groups_and_still_renew_the_lease() {
        let millis = [0, 1, 3, 7, 8, 21, 100].map(|voters| heartbeat(Timings::default(), voters).as_millis());
        assert_eq!(millis, [50, 50, 50, 50, 100, 150, 200]);
    }

    #[test]
    fn one_node_stands_at_a_time_and_all_do_again_and_again() {
        let standing = standing(3);
        assert!(standing(649).is_empty());
        for begin in [650, 86_400_123] {
            let round: Vec<_> = (0..100).map(|turn| standing(begin + turn * 400)).collect();
            assert!(round.iter().all(|at_once| at_once.len() == 1), "{round:?}");
            assert_eq!(round.iter().collect::<BTreeSet<_>>().len(), 100);
        }
        assert_eq!(standing(650 + 99 * 400), [1], "nobody waits for the leader that is gone");
    }

    #[test]
    fn the_loss_of_49_neighbours_costs_few_turns() {
        for term in 1..=20 {
            let standing = standing(term);
            assert!((0..10).any(|turn| standing(650 + turn * 400)[0] > 49), "term {term}");
        }
    }
}

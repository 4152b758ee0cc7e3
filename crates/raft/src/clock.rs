//! One node's view of the cluster clock.
//!
//! The leader runs the clock and attaches the time to every message. Followers extrapolate from the last time
//! received, even while there is no leader. Deadlines therefore expire on every node, even in an idle
//! cluster. On a follower, a deadline may expire slightly early but never late.

use parking_lot::Mutex;
use temps_core::model::Millis;
use temps_ledger::ClusterClock;

/// The cluster clock, shared through an `Arc`.
#[derive(Debug, Default)]
pub(crate) struct Clock(Mutex<ClockState>);

#[derive(Clone, Copy, Debug, Default)]
struct ClockState {
    /// The authoritative cluster clock. `None` unless this node is the leader.
    leader: Option<ClusterClock>,
    /// The last timestamp received from a leader, and a clock started from that timestamp.
    last_received: Option<(Millis, ClusterClock)>,
}

impl Clock {
    fn state(&self) -> ClockState {
        *self.0.lock()
    }

    /// Starts the leader clock at `base`, or stops it if `base` is `None`.
    pub(crate) fn set_leader_clock(&self, base: Option<Millis>) {
        let mut state = self.0.lock();
        state.leader = base.map(ClusterClock::starting_at);
    }

    /// Returns the cluster time to send to followers, or `None` if this node is not the leader.
    pub(crate) fn leader_time(&self) -> Option<Millis> {
        self.state().leader.map(|clock| clock.now())
    }

    /// Records the cluster time received from a leader.
    pub(crate) fn record_leader_time(&self, leader_time: Millis) {
        let mut state = self.0.lock();
        state.last_received = Some((leader_time, ClusterClock::starting_at(leader_time)));
    }

    /// Returns the last cluster time received from a leader. A new leader resumes from that time, so the
    /// clock stands still while there is no leader.
    pub(crate) fn last_leader_time(&self) -> Millis {
        self.state().last_received.map_or(0, |(leader_time, _)| leader_time)
    }

    /// Returns the current cluster time, or 0 if no leader has sent it yet.
    pub(crate) fn now(&self) -> Millis {
        let ClockState { leader, last_received } = self.state();
        leader.map_or_else(|| last_received.map_or(0, |(_, clock)| clock.now()), |clock| clock.now())
    }
}

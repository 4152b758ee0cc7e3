//! Notices when the kernel kills a process for lack of memory, anywhere on the machine.
//!
//! The engine misses an OOM kill if the container's cgroup is removed before the engine has read it, which is
//! common on a busy machine. The kernel's log would name the container, but only root may read it. So a SIGKILL
//! that has no other explanation counts as an OOM kill if the machine had one at about that time.

use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;

/// Maximum delay between an OOM kill and a container's recorded exit for the exit to be attributed to that
/// kill.
const MAX_EXIT_DELAY: SignedDuration = SignedDuration::from_secs(30);

/// The machine's count of OOM kills, and the time when an increase was last observed.
pub(in crate::runtime::docker) struct OomKills(Mutex<(u64, Option<Timestamp>)>);

impl OomKills {
    pub(in crate::runtime::docker) fn new(count: u64) -> Self {
        Self(Mutex::new((count, None)))
    }

    /// Records the current count of OOM kills. Call this every few seconds while an instance runs, because
    /// the time of the call is used as the time of the kill.
    pub(in crate::runtime::docker) fn observe(&self, count: u64, now: Timestamp) {
        let mut state = self.0.lock();
        if count > state.0 {
            *state = (count, Some(now));
        }
    }

    pub(super) fn explains_exit_at(&self, exited_at: Timestamp) -> bool {
        self.0.lock().1.is_some_and(|killed_at| exited_at.duration_since(killed_at) <= MAX_EXIT_DELAY)
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::OomKills;

    #[test]
    fn only_a_recent_oom_kill_explains_an_exit() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let kills = OomKills::new(7);
        kills.observe(7, at(100));
        assert!(!kills.explains_exit_at(at(100)), "these kills are older than the server");
        kills.observe(8, at(200));
        kills.observe(8, at(300));
        let explained = [198, 220, 300].map(|second| kills.explains_exit_at(at(second)));
        assert_eq!(explained, [true, true, false]);
    }
}

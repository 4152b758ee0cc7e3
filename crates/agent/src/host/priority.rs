//! Decides which processes the kernel kills first when the machine runs out of memory.
//!
//! The kernel kills the process with the highest score: its share of memory in thousandths, plus its OOM
//! score adjustment. This module sets no negative adjustments, because they require a capability that the
//! engine may lack. The server and the edge get a negative adjustment from their systemd unit.

use temps_core::nodes::assignment::InstanceTask;

use super::proc;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Priority {
    Build,
    Preview,
    Application,
    /// Managed databases, and Temps's own helper processes, such as the supervisor of an instance.
    Essential,
}

impl Priority {
    pub(crate) fn of(task: &InstanceTask) -> Self {
        match (task.is_database, task.preview) {
            (true, _) => Self::Essential,
            (false, true) => Self::Preview,
            (false, false) => Self::Application,
        }
    }

    pub(crate) fn oom_score(self) -> i64 {
        match self {
            Self::Build => 1_000,
            Self::Preview => 700,
            Self::Application => 300,
            Self::Essential => 0,
        }
    }

    /// Sets the OOM score adjustment of a process. Children that it spawns later inherit the value.
    pub(crate) fn apply(self, pid: u32) -> std::io::Result<()> {
        std::fs::write(format!("/proc/{pid}/oom_score_adj"), self.oom_score().to_string())
    }

    /// Sets the OOM score adjustment of a newly spawned process and of its existing descendants.
    pub(crate) fn apply_to_tree(self, pid: u32) {
        let mut pids = vec![pid];
        while let Some(pid) = pids.pop() {
            // Skip a process that has exited.
            if self.apply(pid).is_ok() {
                pids.extend(
                    proc::children(pid.cast_signed()).iter().map(|child| child.process.pid.cast_unsigned()),
                );
            }
        }
    }
}

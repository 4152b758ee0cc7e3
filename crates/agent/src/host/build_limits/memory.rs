//! Computes and sets the memory limits of build steps. All sizes are in bytes.

use std::path::{Path, PathBuf};
use std::{fs, io};

use super::write_setting;
use crate::host::usage::{parse_named_value, total_and_available_memory};

const MIB: u64 = 1 << 20;
/// The lowest memory limit that a step gets, so that a small step can run even if the machine has no free
/// memory.
const MIN_LIMIT: u64 = 32 * MIB;

/// A step's memory cgroup. The file names differ between cgroup v1 and v2.
pub(super) struct MemoryCgroup {
    dir: PathBuf,
    limit_file: &'static str,
    events_file: &'static str,
    /// Prefix of the `memory.stat` keys whose values include child cgroups.
    stat_prefix: &'static str,
}

impl MemoryCgroup {
    pub(super) fn v1(dir: PathBuf) -> Self {
        Self {
            dir,
            limit_file: "memory.limit_in_bytes",
            events_file: "memory.oom_control",
            stat_prefix: "total_",
        }
    }

    pub(super) fn v2(dir: PathBuf) -> Self {
        Self { dir, limit_file: "memory.max", events_file: "memory.events", stat_prefix: "" }
    }

    /// Returns the step's memory usage without the page cache, which the kernel can reclaim.
    pub(super) fn usage(&self) -> u64 {
        self.usage_of(&self.dir)
    }

    /// Returns how much memory all steps together may use, given that they use `step_usage` now. This is
    /// bounded by the machine's available memory and by the limit of each ancestor cgroup.
    pub(super) fn budget(&self, step_usage: u64) -> u64 {
        let ancestors = self.dir.ancestors().skip(1).filter_map(|dir| {
            let limit: u64 = fs::read_to_string(dir.join(self.limit_file)).ok()?.trim().parse().ok()?;
            Some((limit, limit.saturating_sub(self.usage_of(dir))))
        });
        let bounds = ancestors.chain(total_and_available_memory());
        bounds
            .map(|(total, available)| without_reserve(total, available.saturating_add(step_usage)))
            .min()
            .unwrap_or(u64::MAX)
    }

    /// Sets the step's memory limit. Swap stays unlimited, so that the kernel swaps out the build's memory
    /// rather than the memory of production applications.
    pub(super) fn set_limit(&self, bytes: u64) -> io::Result<()> {
        // Make the OOM killer kill all of the step's processes together. Ignore errors, because cgroup v1
        // lacks this setting.
        let _ = write_setting(&self.dir, "memory.oom.group", 1);
        write_setting(&self.dir, self.limit_file, bytes)
    }

    pub(super) fn had_oom_kill(&self) -> io::Result<bool> {
        Ok(parse_named_value(&fs::read_to_string(self.dir.join(self.events_file))?, "oom_kill ") > 0)
    }

    fn usage_of(&self, dir: &Path) -> u64 {
        let stat = fs::read_to_string(dir.join("memory.stat")).unwrap_or_default();
        let names = ["active_anon", "inactive_anon", "unevictable"];
        names.iter().map(|name| parse_named_value(&stat, &format!("{}{name} ", self.stat_prefix))).sum()
    }
}

/// Returns the memory limit for one step: the budget minus what the other steps use. `usages` lists all
/// steps, including this one. If the total exceeds the budget, only the largest step gets a new limit. For
/// the other steps this returns `None`, and they keep their current limits.
pub(super) fn step_limit(budget: u64, usage: u64, usages: &[u64]) -> Option<u64> {
    let total: u64 = usages.iter().sum();
    (total <= budget || usages.iter().max() == Some(&usage))
        .then(|| budget.saturating_sub(total - usage).max(MIN_LIMIT))
}

/// Returns the free memory minus a reserve. The reserve lets running applications grow between two polls of
/// the limiter, and leaves room for their executables in the page cache.
fn without_reserve(total: u64, free: u64) -> u64 {
    free - (total / 10).clamp(64 * MIB, 512 * MIB).min(free / 2)
}

#[cfg(test)]
mod tests {
    use super::{MIB, step_limit};

    #[test]
    fn parallel_build_steps_share_one_budget() {
        let limits = |usages: [u64; 2]| {
            let usages = usages.map(|usage| usage * MIB);
            usages.map(|usage| step_limit(1_000 * MIB, usage, &usages).map(|limit| limit / MIB))
        };
        assert_eq!(limits([100, 300]), [Some(700), Some(900)]);
        assert_eq!(limits([400, 700]), [None, Some(600)]);
    }
}

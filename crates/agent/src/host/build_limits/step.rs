//! Identifies a running build step by its cgroups. Supports cgroup v1 and v2.

use std::path::{Path, PathBuf};
use std::{fs, io};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::memory::MemoryCgroup;
use super::{CGROUP_MOUNT, write_setting};
use crate::host::proc;
use crate::host::usage::parse_named_value;

/// Name of the cgroup that is the parent of all steps' cgroups when the engine uses the `cgroupfs` driver.
const PARENT_NAME: &str = "buildkit";
/// CPU weight of build steps, which is a tenth of a container's default. `CPU_SHARES` is the value for cgroup
/// v1, and `CPU_WEIGHT` is the value for cgroup v2.
const CPU_SHARES: u32 = 102;
const CPU_WEIGHT: u32 = 10;

pub(super) struct Step {
    pub(super) id: String,
    pub(super) memory: MemoryCgroup,
    cpu_dir: Option<PathBuf>,
    pids_dir: PathBuf,
}

impl Step {
    pub(super) fn of_process(pid: i32) -> Option<Self> {
        Self::parse(&fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?)
    }

    fn parse(cgroups: &str) -> Option<Self> {
        let find = |controller: &str| {
            cgroups.lines().find_map(|line| {
                let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
                controllers
                    .split(',')
                    .any(|name| name == controller)
                    .then(|| Path::new(CGROUP_MOUNT).join(controllers).join(path))
            })
        };
        // Fall back to the cgroup v2 entry, whose list of controllers is empty.
        let pids_dir = find("pids").or_else(|| find(""))?;
        let id = step_id(&pids_dir)?;
        let own_dir = |controller| find(controller).filter(|dir| step_id(dir) == Some(id));
        Some(Self {
            id: id.to_owned(),
            memory: own_dir("memory").map_or_else(|| MemoryCgroup::v2(pids_dir.clone()), MemoryCgroup::v1),
            cpu_dir: own_dir("cpu").or_else(|| own_dir("")),
            pids_dir: pids_dir.clone(),
        })
    }

    /// Whether the engine whose data is in `engine_dir` started this step. The check is needed because a
    /// machine can run several engines. It looks for `engine_dir` in the command line of the parent of `pid`,
    /// which is `runc`.
    pub(super) fn is_started_by(&self, engine_dir: &Path, pid: i32) -> bool {
        let bundle = engine_dir.join("buildkit/executor").join(&self.id);
        proc::read_stat(pid)
            .and_then(|stat| fs::read_to_string(format!("/proc/{}/cmdline", stat.parent_pid)).ok())
            .is_some_and(|line| line.split('\0').any(|argument| Path::new(argument) == bundle))
    }

    pub(super) fn exists(&self) -> bool {
        self.pids_dir.exists()
    }

    pub(super) fn pids(&self) -> Vec<Pid> {
        let list = fs::read_to_string(self.pids_dir.join("cgroup.procs")).unwrap_or_default();
        list.lines().filter_map(|pid| pid.parse().ok()).filter(|pid| *pid > 0).map(Pid::from_raw).collect()
    }

    pub(super) fn kill(&self) {
        for pid in self.pids() {
            // Ignore errors, because the process may have exited.
            let _ = kill(pid, Signal::SIGKILL);
        }
    }

    pub(super) fn limit_pids(&self) -> io::Result<()> {
        write_setting(&self.pids_dir, "pids.max", max_pids())
    }

    /// Returns the limit of processes and threads if the step has reached it.
    pub(super) fn exceeded_pids(&self) -> Option<usize> {
        let events = fs::read_to_string(self.pids_dir.join("pids.events")).ok()?;
        (parse_named_value(&events, "max ") > 0).then(max_pids)
    }

    pub(super) fn lower_cpu_weight(&self) -> io::Result<()> {
        let dir = self.cpu_dir.as_deref().ok_or(io::ErrorKind::Unsupported)?;
        // Set the weight on the cgroup that is a sibling of the containers' cgroups, because the kernel
        // compares weights only among siblings.
        let dir = dir.parent().filter(|parent| parent.ends_with(PARENT_NAME)).unwrap_or(dir);
        write_setting(dir, "cpu.weight", CPU_WEIGHT).or_else(|_| write_setting(dir, "cpu.shares", CPU_SHARES))
    }
}

/// Returns the maximum number of processes and threads for a step. It scales with the CPU count, because
/// build tools start more workers on more CPUs.
fn max_pids() -> usize {
    (512 * std::thread::available_parallelism().map_or(1, usize::from)).max(4_096)
}

/// Extracts a step's ID from its cgroup path. The path is `PARENT/buildkit/ID` with the `cgroupfs` driver,
/// and `SLICE:docker:ID` with the `systemd` driver.
fn step_id(dir: &Path) -> Option<&str> {
    let name = dir.file_name()?.to_str()?;
    if dir.parent()?.ends_with(PARENT_NAME) { Some(name) } else { Some(name.split_once(".slice:docker:")?.1) }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::Step;

    #[test]
    fn recognizes_build_steps_but_no_containers() {
        for (cgroups, cpu_dir) in [
            (
                "0::/system.slice/system.slice:docker:x1\n",
                Some("/cgroup/system.slice/system.slice:docker:x1"),
            ),
            ("0::/docker/buildkit/x1\n", Some("/cgroup/docker/buildkit/x1")),
            (
                "8:pids:/docker/buildkit/x1\n3:cpuset:/\n1:cpu,cpuacct:/docker/buildkit/x1\n0::/\n",
                Some("/cgroup/cpu,cpuacct/docker/buildkit/x1"),
            ),
            ("0::/system.slice/docker-c5e1.scope\n", None),
            ("8:pids:/docker/c5e1\n1:cpu:/docker/c5e1\n", None),
            ("0::/\n", None),
        ] {
            let expected = cpu_dir.map(|dir| ("x1".to_owned(), Some(PathBuf::from(dir))));
            assert_eq!(Step::parse(cgroups).map(|step| (step.id, step.cpu_dir)), expected, "{cgroups}");
        }
    }
}

//! Checks through `/proc` whether containers are still running.
//!
//! Liveness is checked after every health check, so it must be fast. Querying the engine takes about a
//! millisecond normally, but seconds while the engine is busy.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use temps_core::model::InstanceId;

use crate::host::proc::Process;
use crate::runtime::docker::container::Container;

/// For each instance, the ID of its current run and its init process. Omits instances whose process this
/// server cannot see.
#[derive(Default)]
pub(in crate::runtime::docker) struct LivenessTracker(Mutex<BTreeMap<InstanceId, (String, Process)>>);

impl LivenessTracker {
    /// Records a container that the engine has just reported as running.
    pub(in crate::runtime::docker) fn track(&self, container: &Container) {
        if let Some((instance, process)) = container.instance.zip(init_process(container)) {
            self.0.lock().insert(instance, (container.incarnation(), process));
        }
    }

    /// Returns whether this run of the instance is known to be alive. If the result is `false`, the caller
    /// must query the engine.
    pub(in crate::runtime::docker) fn is_running(&self, instance: InstanceId, incarnation: &str) -> bool {
        let process = self
            .0
            .lock()
            .get(&instance)
            .filter(|(known_incarnation, _)| known_incarnation == incarnation)
            .map(|(_, process)| *process);
        process.is_some_and(Process::is_alive)
    }

    pub(in crate::runtime::docker) fn forget(&self, instance: InstanceId) {
        self.0.lock().remove(&instance);
    }
}

/// Returns the container's init process, if this server can see it.
pub(in crate::runtime::docker) fn init_process(container: &Container) -> Option<Process> {
    container_process(&container.id, container.pid_and_address()?.0)
}

/// Returns the process with this PID if it belongs to the container. The check is needed because the engine's
/// PIDs refer to unrelated processes if the server runs in a container or the engine runs in a virtual
/// machine.
pub(super) fn container_process(container: &str, pid: i32) -> Option<Process> {
    let process = Process::from_pid(pid)?;
    let cgroups = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    (!container.is_empty() && cgroups.contains(container)).then_some(process)
}

#[cfg(test)]
mod tests {
    #[test]
    fn ignores_process_outside_the_container() {
        assert_eq!(super::container_process(&"c5e1".repeat(16), nix::unistd::getpid().as_raw()), None);
        assert_eq!(super::container_process("", nix::unistd::getpid().as_raw()), None);
    }
}

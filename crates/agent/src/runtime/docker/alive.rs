//! Which containers still run, as the kernel tells it.
//!
//! That is asked after every health check. The engine takes about a millisecond for it, and seconds while it is busy.

use std::collections::BTreeMap;
use std::sync::Mutex;

use temps_core::model::InstanceId;

use super::container::Container;
use super::engine::lock;
use crate::proc::Process;

/// The incarnation and the first process of each instance, where this server can see that process.
#[derive(Default)]
pub(super) struct Alive(Mutex<BTreeMap<InstanceId, (String, Process)>>);

impl Alive {
    /// Remembers a container of which the engine has just said that it runs.
    pub(super) fn note(&self, container: &Container) {
        let process = container.process().and_then(|(pid, _)| process_in(&container.id, pid));
        if let Some((instance, process)) = container.instance.zip(process) {
            lock(&self.0).insert(instance, (container.incarnation(), process));
        }
    }

    /// Whether this start of an instance is known to run. If not, the engine has to be asked.
    pub(super) fn has(&self, instance: InstanceId, incarnation: &str) -> bool {
        let process = lock(&self.0)
            .get(&instance)
            .filter(|(known, _)| known == incarnation)
            .map(|(_, process)| *process);
        process.is_some_and(Process::lives)
    }

    pub(super) fn forget(&self, instance: InstanceId) {
        lock(&self.0).remove(&instance);
    }
}

/// The process of this number, if it is in the container. Where the server runs in a container itself, or the engine in a virtual
/// machine, the engine's numbers mean other processes here.
pub(super) fn process_in(container: &str, pid: i32) -> Option<Process> {
    let process = Process::now(pid)?;
    let groups = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    (!container.is_empty() && groups.contains(container)).then_some(process)
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_process_outside_of_the_container_does_not_stand_for_it() {
        assert_eq!(super::process_in(&"c5e1".repeat(16), nix::unistd::getpid().as_raw()), None);
        assert_eq!(super::process_in("", nix::unistd::getpid().as_raw()), None);
    }
}

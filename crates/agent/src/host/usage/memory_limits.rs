//! Finds the instances that have nearly reached their memory limit, at which the kernel kills them.

use std::collections::BTreeSet;

use temps_core::command::{Command, ProblemCommand};
use temps_core::model::{ClusterState, Instance, InstanceId, NodeId};
use temps_core::workload::Workload;

/// The warning begins at the first percentage of the limit, and ends below the second.
const LEVELS: [u64; 2] = [90, 80];

/// Returns the command that updates the node's list, if that has changed. `used_kib` has no result for an instance
/// that could not be measured.
pub(super) fn next_report(
    state: &ClusterState,
    node: NodeId,
    used_kib: impl Fn(&Instance) -> Option<u64>,
) -> Option<Command> {
    let is_recorded = |id: &InstanceId| state.near_memory_limit.contains(id);
    let is_near = |instance: &Instance| {
        // A database watches its own memory.
        Workload::find(state, instance.environment).filter(|workload| workload.database().is_none())?;
        let limit = state.releases.get(&instance.release)?.spec.processes.get(&instance.process)?.memory?;
        Some(is_near(used_kib(instance), limit, is_recorded(&instance.id)))
    };
    let running = || state.instances_on(node).filter(|instance| instance.occupies_node());
    let instances: BTreeSet<_> = running().filter(|i| is_near(i) == Some(true)).map(|i| i.id).collect();
    let has_changed = running().any(|instance| is_recorded(&instance.id) != instances.contains(&instance.id));
    (has_changed && state.format().records_early_warnings())
        .then_some(Command::Problems(ProblemCommand::NearMemoryLimit { node, instances }))
}

fn is_near(used_kib: Option<u64>, limit_bytes: u64, was_near: bool) -> bool {
    used_kib.map_or(was_near, |kib| kib * 1_024 >= limit_bytes / 100 * LEVELS[usize::from(was_near)])
}

#[cfg(test)]
mod tests {
    use super::is_near;

    #[test]
    fn warning_does_not_flap_around_its_level() {
        let mut was_near = false;
        for (used_kib, expected) in
            [(Some(89), false), (Some(90), true), (Some(80), true), (None, true), (Some(79), false)]
        {
            was_near = is_near(used_kib, 100 << 10, was_near);
            assert_eq!(was_near, expected, "{used_kib:?}");
        }
    }
}

//! Determines the reasons that are recorded with the planner's decisions.

use std::collections::BTreeMap;

use super::evict::{self, should_evict};
use super::goal::{Goal, Stage, occupies_slot};
use crate::model::{ClusterState, DesiredState, Exit, Instance, ObservedState, Reason, ReleaseId};

/// Maps each slot to the newest instance of `release` that has vacated it.
pub(super) fn predecessors_by_slot<'a>(
    state: &'a ClusterState,
    goal: &Goal<'a>,
    release: ReleaseId,
) -> BTreeMap<u32, &'a Instance> {
    let mut predecessors = BTreeMap::new();
    // Instances are sorted by ID, so the newest one is inserted last.
    for instance in state.instances_of(goal.environment.id, goal.process) {
        if instance.release == release && !keeps_slot(state, instance) {
            predecessors.insert(instance.slot, instance);
        }
    }
    predecessors
}

/// Returns why an instance is started in a slot: to replace the slot's previous instance, or because of a
/// deployment or scaling.
pub(super) fn start_reason(
    state: &ClusterState,
    goal: &Goal<'_>,
    release: ReleaseId,
    predecessor: Option<&Instance>,
) -> Reason {
    if let Some(reason) = predecessor.and_then(|i| replacement_reason(state, i)) {
        return reason;
    }
    let is_refill = Some(release) == goal.refill_release;
    match goal.stage {
        Stage::Steady => Reason::ScaleUp,
        Stage::Step { deployment, .. } if is_refill => Reason::Refill { deployment },
        Stage::Step { deployment, next, total, .. } => {
            Reason::Step { deployment, step: next, total_steps: total }
        }
        Stage::AfterSteps { deployment } => Reason::Deployment { deployment },
        Stage::Rollback { deployment } => Reason::RolledBack { deployment },
    }
}

fn keeps_slot(state: &ClusterState, instance: &Instance) -> bool {
    occupies_slot(instance) && !should_evict(state, instance)
}

/// Returns why `previous` needs a replacement, based on its state or exit status. Returns `None` if neither
/// gives a reason.
fn replacement_reason(state: &ClusterState, previous: &Instance) -> Option<Reason> {
    let instance = previous.id;
    let node = previous.node;
    if previous.lost {
        return Some(Reason::NodeLost { instance, node });
    }
    if previous.desired == DesiredState::Run && previous.observed < ObservedState::Exited {
        let unhealthy_reason =
            (previous.observed == ObservedState::Unready).then_some(Reason::Unhealthy { instance });
        return evict::reason(state, previous).or(unhealthy_reason);
    }
    let recorded_reason = previous
        .decisions
        .withdrawn
        .as_ref()
        .or(previous.decisions.stopped.as_ref())
        .map(|decision| &decision.reason);
    match recorded_reason {
        Some(
            reason @ (Reason::NodeDrained { .. }
            | Reason::NodeDegraded { .. }
            | Reason::Rebalanced { .. }
            | Reason::Reconnect),
        ) => Some(reason.clone()),
        Some(Reason::Unhealthy { .. }) => Some(Reason::Unhealthy { instance }),
        Some(Reason::Exited) | None => match &previous.exit {
            Some(Exit { external_cause: true, .. }) => Some(Reason::Terminated { instance }),
            Some(exit) if exit.is_crash() => Some(Reason::Crashed { instance }),
            Some(_) | None => None,
        },
        Some(
            Reason::Step { .. }
            | Reason::Deployment { .. }
            | Reason::ReleaseCommand { .. }
            | Reason::JobRun { .. }
            | Reason::CommandAbandoned
            | Reason::JobTimedOut
            | Reason::JobCancelled
            | Reason::JobAbandoned
            | Reason::VolumesReplaced
            | Reason::EarlyStart { .. }
            | Reason::ImageRebuilt { .. }
            | Reason::Refill { .. }
            | Reason::RolledBack { .. }
            | Reason::Crashed { .. }
            | Reason::Terminated { .. }
            | Reason::NodeLost { .. }
            | Reason::ScaleUp
            | Reason::ScaleDown
            | Reason::NodeReturned { .. }
            | Reason::Uncordoned { .. }
            | Reason::ProcessRemoved
            | Reason::OutdatedRelease
            | Reason::Drained
            | Reason::DrainTimedOut,
        ) => None,
    }
}

/// Returns why an instance is no longer needed. For a healthy instance of the target release, returns the
/// given `excess_reason`.
pub(super) fn surplus_reason(
    state: &ClusterState,
    goal: &Goal<'_>,
    instance: &Instance,
    excess_reason: &Reason,
) -> Reason {
    let spec = state.release(goal.release).map(|r| &r.spec);
    if spec.is_some_and(|spec| !spec.processes.contains_key(goal.process)) {
        return Reason::ProcessRemoved;
    }
    if goal.is_target(instance) {
        if instance.observed == ObservedState::Unready {
            return Reason::Unhealthy { instance: instance.id };
        }
        return excess_reason.clone();
    }
    match goal.stage {
        Stage::Steady => Reason::OutdatedRelease,
        Stage::Step { deployment, step, total, .. } => Reason::Step { deployment, step, total_steps: total },
        Stage::AfterSteps { deployment } => Reason::Deployment { deployment },
        Stage::Rollback { deployment } => Reason::RolledBack { deployment },
    }
}

/// Returns the reason to record when a process has more healthy instances than it needs. The reason is a
/// scale-down, unless a replacement instance has turned out to be redundant.
pub(super) fn excess_reason(state: &ClusterState, active_instances: &[&Instance]) -> Reason {
    active_instances
        .iter()
        .find_map(|i| redundancy_reason(state, i, active_instances))
        .unwrap_or(Reason::ScaleDown)
}

/// Returns why `instance` is redundant, if it was started to replace an instance that turned out to be still
/// running.
fn redundancy_reason(
    state: &ClusterState,
    instance: &Instance,
    active_instances: &[&Instance],
) -> Option<Reason> {
    // A binary search works because the instances are sorted by ID.
    let find_running = |id| active_instances.get(active_instances.binary_search_by_key(&id, |i| i.id).ok()?);
    match instance.decisions.started.as_ref().map(|decision| &decision.reason) {
        Some(Reason::NodeLost { instance, node } | Reason::NodeDegraded { instance, node }) => {
            find_running(*instance).map(|_| Reason::NodeReturned { node: *node })
        }
        Some(Reason::NodeDrained { instance, node }) => find_running(*instance)
            .filter(|i| !should_evict(state, i))
            .map(|_| Reason::Uncordoned { node: *node }),
        Some(_) | None => None,
    }
}

//! Pure logic that computes the actions needed to make this node match its assignment.
//!
//! The rules:
//!
//! - An instance is started at most once.
//! - No instance is started, stopped or removed unless the assignment is known to be current.
//! - Local instances of this cluster that are not assigned to this node are removed.
//!
//! The reconciler carries out the actions.

use std::collections::{BTreeMap, BTreeSet};

use temps_core::model::{DesiredState, InstanceId, ObservedState};
use temps_core::nodes::assignment::{Assignment, InstanceTask};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Prepared but never started.
    Unstarted,
    Starting,
    /// Running, but not yet adopted by this agent.
    Discovered,
    Running,
    /// Running, but must not receive new requests.
    Draining,
    /// Still running, but already considered dead. It must be stopped.
    Defunct,
    Stopping,
    /// The instance has exited, but its files or container still exist.
    Exited,
    /// The instance's files or container are being removed.
    Removing,
    Removed,
}

/// Whether the assignment is recent enough to act on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Freshness {
    /// The assignment may be missing recent decisions.
    MaybeStale,
    /// The assignment includes every decision that was committed before the last read barrier.
    Current,
}

/// The actual state of this node.
#[derive(Clone, Debug)]
pub(crate) struct LocalState {
    pub(crate) freshness: Freshness,
    pub(crate) instances: BTreeMap<InstanceId, Phase>,
    /// Digests of locally stored artifacts.
    pub(crate) stored_digests: BTreeSet<String>,
    /// Artifacts that are being fetched or whose fetch failed recently.
    pub(crate) fetching_digests: BTreeSet<String>,
    /// Stored artifacts that this node has not needed for a long time.
    pub(crate) unneeded_digests: BTreeSet<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Start an assigned instance.
    Start(InstanceId),
    /// Start monitoring an assigned instance that is already running.
    Adopt(InstanceId),
    /// Start tracking the instance's in-flight requests.
    BeginDrain(InstanceId),
    /// Ask an instance to exit.
    Stop(InstanceId),
    /// Remove an instance's files or container.
    Remove(InstanceId),
    /// Stop and remove an instance that is not assigned to this node.
    RemoveOrphan(InstanceId),
    /// Fetch an artifact from another node.
    FetchArtifact(String),
    DeleteArtifact(String),
}

/// Returns all actions that are needed now.
pub(crate) fn diff(assignment: &Assignment, local: &LocalState) -> Vec<Action> {
    let mut actions = Vec::new();
    // Instances that are considered dead are detected locally, so they can be stopped even if the assignment
    // is stale.
    let defunct_instances = local.instances.iter().filter(|(_, phase)| **phase == Phase::Defunct);
    actions.extend(defunct_instances.map(|(id, _)| Action::Stop(*id)));
    for (id, task) in &assignment.instances {
        diff_instance(task, local.instances.get(id).copied(), local, &mut actions);
    }
    if local.freshness == Freshness::MaybeStale {
        return actions;
    }
    let unassigned_instances =
        local.instances.iter().filter(|(id, _)| !assignment.instances.contains_key(id));
    for (id, phase) in unassigned_instances {
        match phase {
            Phase::Unstarted | Phase::Discovered | Phase::Running | Phase::Draining | Phase::Exited => {
                actions.push(Action::RemoveOrphan(*id));
            }
            Phase::Starting | Phase::Defunct | Phase::Stopping | Phase::Removing | Phase::Removed => {}
        }
    }
    for (digest, artifact) in &assignment.artifacts {
        let is_missing = !local.stored_digests.contains(digest) && !local.fetching_digests.contains(digest);
        if is_missing && !artifact.source_nodes.is_empty() {
            actions.push(Action::FetchArtifact(digest.clone()));
        }
    }
    for digest in &local.unneeded_digests {
        if local.stored_digests.contains(digest) && !assignment.artifacts.contains_key(digest) {
            actions.push(Action::DeleteArtifact(digest.clone()));
        }
    }
    actions
}

fn diff_instance(task: &InstanceTask, phase: Option<Phase>, local: &LocalState, actions: &mut Vec<Action>) {
    let id = task.instance.id;
    if phase == Some(Phase::Discovered) {
        actions.push(Action::Adopt(id));
    }
    let is_current = local.freshness == Freshness::Current;
    match (task.instance.desired, phase) {
        (DesiredState::Run, None | Some(Phase::Unstarted)) => {
            // Never restart an instance. An instance that was reported before and is now missing has exited.
            // An instance whose node was marked lost has already been replaced on another node.
            let never_ran = task.instance.observed == ObservedState::Pending && !task.instance.lost;
            let has_artifact =
                task.artifact.is_unstored_image() || local.stored_digests.contains(&task.artifact.digest);
            if is_current && never_ran && has_artifact {
                actions.push(Action::Start(id));
            }
        }
        (DesiredState::Drain, Some(Phase::Discovered | Phase::Running)) => {
            actions.push(Action::BeginDrain(id))
        }
        (
            DesiredState::Stop | DesiredState::Gone,
            Some(Phase::Discovered | Phase::Running | Phase::Draining),
        ) if is_current => {
            actions.push(Action::Stop(id));
        }
        (DesiredState::Stop | DesiredState::Gone, Some(Phase::Exited | Phase::Unstarted)) if is_current => {
            actions.push(Action::Remove(id));
        }
        (DesiredState::Run | DesiredState::Drain | DesiredState::Stop | DesiredState::Gone, _) => {}
    }
}

#[cfg(test)]
mod tests;

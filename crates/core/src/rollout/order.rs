//! Decides when a deployment of one of several services may go ahead.
//!
//! All of them are built first. Each is then rolled out once those before it have succeeded. The requests arrive one
//! by one, and no member begins before the last has arrived. Until then, each is its environment's queued deployment,
//! which a newer one supersedes. Two orders can therefore never wait for each other.

use crate::model::{Cause, ClusterState, Deployment, DeploymentId, Millis, Phase};

/// How long a deployment waits for the requests of the other services. Their client may have been killed.
pub(crate) const REQUEST_TIMEOUT: Millis = 2 * 60_000;

/// What keeps a deployment from changing its environment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Blocker {
    Requests,
    /// A later member has no image yet.
    Build(DeploymentId),
    /// An earlier member has not finished.
    Rollout(DeploymentId),
}

pub(crate) fn blocker(state: &ClusterState, deployment: &Deployment) -> Option<Blocker> {
    let order = deployment.order.as_ref().filter(|_| deployment.phase <= Phase::Building)?;
    if !order.is_complete {
        return Some(Blocker::Requests);
    }
    let mut unfinished = other_members(state, deployment).filter(|(other, _)| !other.phase.is_terminal());
    unfinished.find_map(|(other, is_earlier)| {
        if is_earlier {
            let is_live = order.until_live && other.phase == Phase::Watching && !other.is_being_undone();
            return (!is_live).then_some(Blocker::Rollout(other.id));
        }
        let is_built =
            has_artifact(state, other) && other.build_failure.is_none() && !other.is_being_undone();
        (!is_built).then_some(Blocker::Build(other.id))
    })
}

/// Like [`blocker`], unless the deployment has its own image to build meanwhile.
pub(crate) fn idle_for(state: &ClusterState, deployment: &Deployment) -> Option<Blocker> {
    blocker(state, deployment)
        .filter(|blocker| *blocker == Blocker::Requests || has_artifact(state, deployment))
}

/// Returns the member whose failure cancels the deployment.
pub(crate) fn failed_member(state: &ClusterState, deployment: &Deployment) -> Option<DeploymentId> {
    // A later member that has only given way to a newer deployment is no reason to stop.
    let has_given_way = |other: &Deployment| {
        other.phase == Phase::Superseded || matches!(other.cause.as_deref(), Some(Cause::OtherService { .. }))
    };
    let mut others = other_members(state, deployment).filter(|_| deployment.phase <= Phase::Building);
    others
        .find(|(other, is_earlier)| has_failed(other) && (*is_earlier || !has_given_way(other)))
        .map(|(other, _)| other.id)
}

pub(crate) fn has_failed(deployment: &Deployment) -> bool {
    deployment.phase.is_terminal() && deployment.phase != Phase::Succeeded
}

fn has_artifact(state: &ClusterState, deployment: &Deployment) -> bool {
    state.releases.get(&deployment.to).is_some_and(|release| release.artifact.is_some())
}

/// Returns the other members in their order, each with whether it comes before `deployment`.
fn other_members<'a>(
    state: &'a ClusterState,
    deployment: &'a Deployment,
) -> impl Iterator<Item = (&'a Deployment, bool)> {
    let members = deployment.order.as_ref().map_or(&[][..], |order| order.members.as_slice());
    let position = members.iter().position(|id| *id == deployment.id);
    let others = members.iter().enumerate().filter(move |(index, _)| Some(*index) != position);
    others.filter_map(move |(index, id)| Some((state.deployments.get(id)?, Some(index) < position)))
}

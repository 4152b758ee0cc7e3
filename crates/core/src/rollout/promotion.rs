//! Handles the promotion of a deployment that has finished its steps. Such a promotion accepts the release,
//! and ends its watch period or probation.

use crate::model::{ClusterState, Deployment, DeploymentId, Phase, ReleaseId};

/// Returns the release that promoting this deployment would accept, if that release is being watched or is on
/// probation.
#[must_use]
pub fn release_to_keep(state: &ClusterState, id: DeploymentId) -> Option<ReleaseId> {
    let deployment = state.deployments.get(&id)?;
    if deployment.phase == Phase::Watching {
        return (deployment.cancelled_by.is_none() && !deployment.is_irreversible()).then_some(deployment.to);
    }
    let environment = state.environments.get(&deployment.environment).filter(|e| e.probation.is_some())?;
    let current = state.release(environment.current)?;
    let replaces_it =
        |d: &Deployment| (d.is_rollback() || d.phase == Phase::Watching) && !d.is_being_undone();
    (deployment.phase.is_terminal()
        && [current.id, current.origin()].contains(&deployment.to)
        && !state.open_deployments_of(environment.id).any(replaces_it))
    .then_some(current.id)
}

/// Whether to suggest promoting the deployment, which accepts its release and prevents an automatic rollback.
#[must_use]
pub fn can_keep(state: &ClusterState, deployment: &Deployment) -> bool {
    !deployment.is_promoted && release_to_keep(state, deployment.id).is_some()
}

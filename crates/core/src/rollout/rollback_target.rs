//! Finds the next older release of an environment, so that repeated rollbacks go further back.

use crate::model::{ClusterState, Deployment, DeploymentId, DeploymentKind, Environment, Phase};

/// Returns the newest rollback target that predates the first deployment of the current release, or `None` if
/// no older one is retained.
#[must_use]
pub fn next_older_target(state: &ClusterState, environment: &Environment) -> Option<DeploymentId> {
    older_deployments(state, environment).find(|d| state.is_rollback_target(environment, d)).map(|d| d.id)
}

/// Returns the deployments of other releases that predate the first deployment of the current one, newest first.
pub(crate) fn older_deployments<'a>(
    state: &'a ClusterState,
    environment: &Environment,
) -> impl Iterator<Item = &'a Deployment> + use<'a> {
    let watched = watched_rollback(state, environment);
    let current_release = state.release(watched.map(|d| d.to).or(environment.current));
    let mut first_deployment = watched.or_else(|| state.deployment_of(current_release?));
    // If the deployment is a rollback, follow it back to the deployment that it restored.
    while let Some(Deployment { kind: DeploymentKind::Rollback { target }, id, .. }) = first_deployment {
        first_deployment = state.deployments.get(target).filter(|earlier| earlier.id < *id);
    }
    state.deployments_of(environment.id).filter(move |deployment| {
        let releases = state.releases.get(&deployment.to).zip(current_release);
        first_deployment.is_some_and(|first| deployment.id < first.id)
            && releases.is_some_and(|(release, current)| !release.is_equivalent(current))
    })
}

/// Whether a rollback without a target goes to [`next_older_target`]. Otherwise it undoes the unfinished deployment, or
/// is the same as the unfinished rollback.
#[must_use]
pub fn goes_further_back(state: &ClusterState, environment: &Environment) -> bool {
    state.open_deployments_of(environment.id).next().is_none()
        || watched_rollback(state, environment).is_some()
}

fn watched_rollback<'a>(state: &'a ClusterState, environment: &Environment) -> Option<&'a Deployment> {
    let newest = state.open_deployments_of(environment.id).next();
    newest.filter(|d| d.is_rollback() && d.phase == Phase::Watching && d.cancelled_by.is_none())
}

//! Which release comes before the one that an environment has: each rollback goes further back.

use crate::model::{ClusterState, Deployment, DeploymentId, Environment, Kind};

/// The newest deployment to go back to that is older than the one which first brought what runs now. `None` where nothing
/// older is kept.
#[must_use]
pub fn further(state: &ClusterState, environment: &Environment) -> Option<DeploymentId> {
    let current = state.release(environment.current)?;
    let mut brought =
        state.deployments_of(environment.id).find(|d| d.took_effect() && Some(d.to) == environment.current);
    // A rollback brought what an earlier deployment had brought.
    while let Some(Deployment { kind: Kind::Rollback { to }, id, .. }) = brought {
        brought = state.deployments.get(to).filter(|earlier| earlier.id < *id);
    }
    let first = brought?.id;
    let differs = |id: &DeploymentId| {
        let release = state.deployments.get(id).and_then(|d| state.releases.get(&d.to));
        release.is_some_and(|release| !release.is_as(current))
    };
    state.rollback_targets(environment).filter(|id| *id < first).find(differs)
}

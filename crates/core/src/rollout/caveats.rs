//! What a deployment's summary must say besides its request counts.

use crate::model::{ClusterState, Deployment, Phase};

/// Returns the deployment's incidents, and what could not be checked, as sentences without final periods.
#[must_use]
pub fn caveats(state: &ClusterState, deployment: &Deployment) -> Vec<String> {
    let mut caveats: Vec<_> = deployment.incidents.describe().collect();
    let release = state.releases.get(&deployment.to).filter(|_| deployment.phase == Phase::Succeeded);
    let Some(release) = release else { return caveats };
    let (requests, needed) =
        (deployment.traffic.release_counts(release.id).requests, release.spec.rollback.min_requests);
    for (name, process) in &release.spec.processes {
        if process.http && requests < needed {
            caveats.push(format!(
                "Not checked: the responses of {name}, which got {requests} of the {needed} requests needed"
            ));
        } else if !process.http && process.check.is_none() {
            caveats.push(format!("Not checked: whether {name} does its work, because it has no `check`"));
        }
    }
    caveats
}

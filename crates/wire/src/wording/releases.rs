//! How a deployment names its release.

use crate::proto::Deployment;

/// Returns `r4`. If a rollback runs a copy of the release that was chosen, returns `r4 (copied as r10)`.
#[must_use]
pub fn name(deployment: &Deployment) -> String {
    match deployment.chosen_release {
        Some(chosen) => format!("r{chosen} (copied as r{})", deployment.release),
        None => format!("r{}", deployment.release),
    }
}

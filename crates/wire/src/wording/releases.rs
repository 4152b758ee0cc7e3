//! How a release is named.

use crate::proto::{Deployment, EnvironmentStatus};

/// Returns `r4`. If a rollback runs a copy of the release that was chosen, returns `r4 (copied as r10)`.
#[must_use]
pub fn name(deployment: &Deployment) -> String {
    with_choice(deployment.release, deployment.chosen_release)
}

/// Like [`name`], for the release that an environment serves.
#[must_use]
pub fn serving(environment: &EnvironmentStatus) -> Option<String> {
    environment.release.map(|release| with_choice(release, environment.chosen_release))
}

fn with_choice(release: u64, chosen: Option<u64>) -> String {
    chosen.map_or_else(|| format!("r{release}"), |chosen| format!("r{chosen} (copied as r{release})"))
}

//! A path whose requests began to fail with a release.

use serde::{Deserialize, Serialize};

use crate::model::Ratio;

/// Maximum number of paths that a deployment names.
pub const MAX_BROKEN_PATHS: usize = 5;

/// The counts are those at the time at which the leader noticed the failures.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokenPath {
    /// The method and the path without its IDs, such as `POST /orders/:id`.
    pub path: String,
    pub failures: Ratio,
    /// The failures of the previous release.
    pub before: Ratio,
}

impl BrokenPath {
    #[must_use]
    pub fn describe(&self) -> String {
        let Self { path, failures, before } = self;
        format!(
            "{path}: {} of {} failed, before {} of {}",
            failures.count, failures.total, before.count, before.total
        )
    }
}

//! Computes how much free disk space a node needs. All sizes are in bytes.

use crate::model::{Artifact, ClusterState, NodeFacts, Source};

const GIB: u64 = 1 << 30;
/// Space that must stay free after a deployment, for logs and the cluster's own data.
const HEADROOM: u64 = 256 << 20;

/// Returns the free space below which a disk counts as nearly full: a tenth of its size, from 1 to 10 GiB.
#[must_use]
pub fn low_threshold(disk_size: Option<u64>) -> u64 {
    (disk_size.unwrap_or(0) / 10).clamp(GIB, 10 * GIB)
}

#[must_use]
pub fn is_low(facts: &NodeFacts) -> bool {
    facts.free_disk.is_some_and(|free| free < low_threshold(facts.disk_size))
}

/// Returns the free space that is needed to deploy any permanent environment again at its current size.
#[must_use]
pub fn needed_for_any_deployment(state: &ClusterState) -> u64 {
    let environments = state.environments.values().filter(|environment| environment.preview.is_none());
    let releases = environments.filter_map(|environment| state.release(environment.current));
    releases
        .map(|release| needed_for_deployment(&release.source, release.artifact.as_ref()))
        .max()
        .unwrap_or(HEADROOM)
}

/// Returns the minimum free space for a deployment of `source`. With less, the deployment is refused.
pub(crate) fn needed_for_deployment(source: &Source, current_artifact: Option<&Artifact>) -> u64 {
    // The size of an image is unknown before the build, so estimate it from the current image. Each image
    // is stored twice: packed, and unpacked in the container engine.
    let image_bytes = match source {
        Source::Bundle { .. } => 0,
        Source::Build { .. } | Source::Image { .. } => {
            current_artifact.map_or(0, |a| a.size().saturating_mul(3))
        }
    };
    let upload_bytes = source.uploaded_artifact().map_or(0, |a| a.bytes.saturating_mul(2));
    upload_bytes.saturating_add(image_bytes).saturating_add(HEADROOM)
}

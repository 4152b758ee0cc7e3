//! Computes how much free disk space a node needs. All sizes are in bytes.

use crate::model::{Artifact, ClusterState, NodeFacts, Source};
use crate::version::LogFormat;

/// How many uncompressed copies of a layer a container engine stores when it imports an image. The containerd
/// image store keeps the layer's archive beside its files. The classic store keeps the archive until the import ends.
pub const ENGINE_COPIES: u64 = 2;
/// The uncompressed size of a typical image, as a multiple of its size in the artifact store.
const COMPRESSION_RATIO: u64 = 3;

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
        .map(|release| needed_for_deployment(&release.source, release.artifact.as_ref(), state.format()))
        .max()
        .unwrap_or(HEADROOM)
}

/// Returns the minimum free space for a deployment of `source`. With less, the deployment is refused.
pub(crate) fn needed_for_deployment(
    source: &Source,
    current_artifact: Option<&Artifact>,
    format: LogFormat,
) -> u64 {
    // The size of an image is unknown before the build, so estimate it from the current image. A node
    // stores it compressed in the artifact store, and uncompressed in the container engine.
    let factor = if format.counts_engine_copies() { 1 + ENGINE_COPIES * COMPRESSION_RATIO } else { 3 };
    let image_bytes = match source {
        Source::Bundle { .. } => 0,
        Source::Build { .. } | Source::Image { .. } => {
            current_artifact.map_or(0, |a| a.size().saturating_mul(factor))
        }
    };
    let upload_bytes = source.uploaded_artifact().map_or(0, |a| a.bytes.saturating_mul(2));
    upload_bytes.saturating_add(image_bytes).saturating_add(HEADROOM)
}

#[cfg(test)]
mod tests {
    use super::{HEADROOM, needed_for_deployment};
    use crate::model::{Artifact, ArtifactKind, NodeId, Source};
    use crate::version::{FORMAT_0_17, FORMAT_0_18, LogFormat};

    /// An image of 72 MB was measured at 26 MB in the artifact store, and at 145 MB in the containerd image store.
    #[test]
    fn deployment_needs_space_for_every_copy_of_its_image() {
        let kind = ArtifactKind::Image { id: String::new(), total_bytes: 26_000_000, architecture: None };
        let image = Artifact { kind, ..Artifact::default() };
        let source = Source::Image { reference: String::new(), id: String::new(), node: NodeId(1) };
        let needed = |format| needed_for_deployment(&source, Some(&image), LogFormat(format)) - HEADROOM;
        assert_eq!([FORMAT_0_18, FORMAT_0_17].map(needed), [182_000_000, 78_000_000]);
    }
}

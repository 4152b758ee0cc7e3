//! Interface for building images on this node, independent of the build engine.

use std::collections::BTreeSet;

use async_trait::async_trait;
use temps_core::model::{Artifact, DeploymentId};
use temps_core::nodes::assignment::BuildTask;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BuildError {
    /// The source cannot be built; retrying would not help.
    #[error("{reason}")]
    Failed {
        /// User-facing description of the failure.
        reason: String,
        /// The last lines of the build log, at most 20.
        log_tail: Vec<String>,
        /// Whether the build needed more memory than the node had free.
        out_of_memory: bool,
    },
    /// A transient failure unrelated to the source, such as an unresponsive engine. The build should be
    /// retried.
    #[error("{0}")]
    Transient(String),
}

pub type OnBuilt<'a> = &'a (dyn Fn(Artifact) + Send + Sync);

#[async_trait]
pub trait Build: Send + Sync + 'static {
    /// Builds an image, stores it and returns the stored artifact. Only one build runs at a time. Dropping
    /// the future cancels the build. `on_built` gets the [unstored](Artifact::unstored_image) image before it is stored.
    ///
    /// # Errors
    /// Returns a [`BuildError`] and leaves no partial image behind.
    async fn build(
        &self,
        deployment: DeploymentId,
        task: &BuildTask,
        on_built: OnBuilt<'_>,
    ) -> Result<Artifact, BuildError>;

    /// Removes the build log of every deployment that is not in `keep`, and the pulled images that no release needs.
    async fn prune(&self, keep: &BTreeSet<DeploymentId>);
}

//! Sources that users deploy, and the stored artifacts that are produced from them.

mod age;

use serde::{Deserialize, Serialize};

use crate::model::id::{Millis, NodeId, ReleaseId};
use crate::model::projects::container::BuildOptions;

/// A content-addressed stored file.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Artifact {
    /// SHA-256 of the stored file, in hex.
    pub digest: String,
    /// File size, in bytes.
    pub bytes: u64,
    #[serde(rename = "form", default)]
    pub kind: ArtifactKind,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ArtifactKind {
    /// A packed directory: a bundle to run, or the source of a build.
    #[default]
    Bundle,
    /// A manifest that lists the chunks of a container image. The chunks are stored as separate files.
    Image {
        /// Docker image ID: `sha256:` and 64 hexadecimal digits.
        id: String,
        /// Size of all chunks, in bytes.
        #[serde(rename = "total")]
        total_bytes: u64,
        /// CPU architecture of the image, in the same notation as in [`NodeFacts`](crate::model::NodeFacts).
        #[serde(rename = "processors", default, skip_serializing_if = "Option::is_none")]
        architecture: Option<String>,
    },
}

impl Artifact {
    /// Creates a bundle artifact from its hex SHA-256 and its size in bytes.
    #[must_use]
    pub fn bundle(digest: impl Into<String>, bytes: u64) -> Self {
        Self { digest: digest.into(), bytes, kind: ArtifactKind::Bundle }
    }

    /// Describes an image that exists only in the engine that built it. `id` is that engine's ID for the image.
    #[must_use]
    pub fn unstored_image(id: String, architecture: Option<String>) -> Self {
        Self { kind: ArtifactKind::Image { id, total_bytes: 0, architecture }, ..Self::default() }
    }

    /// Whether the artifact was created by [`Self::unstored_image`].
    #[must_use]
    pub fn is_unstored_image(&self) -> bool {
        self.digest.is_empty() && self.kind != ArtifactKind::Bundle
    }

    /// Returns the total storage size in bytes, including image chunks.
    #[must_use]
    pub fn size(&self) -> u64 {
        match &self.kind {
            ArtifactKind::Bundle => self.bytes,
            ArtifactKind::Image { total_bytes, .. } => self.bytes.saturating_add(*total_bytes),
        }
    }

    /// Returns the CPU architecture, or `None` if the artifact uses the default architecture or is
    /// architecture-independent.
    #[must_use]
    pub fn architecture(&self) -> Option<&str> {
        match &self.kind {
            ArtifactKind::Image { architecture, .. } => architecture.as_deref(),
            ArtifactKind::Bundle => None,
        }
    }

    /// Returns the runtime that a node needs to run the artifact.
    #[must_use]
    pub fn runtime(&self) -> RuntimeKind {
        match self.kind {
            ArtifactKind::Bundle => RuntimeKind::Process,
            ArtifactKind::Image { .. } => RuntimeKind::Docker,
        }
    }
}

/// The input that a user deploys. Deploying the same source and configuration again reuses the release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Source {
    /// A packed directory that runs as local processes.
    Bundle {
        /// The packed directory, stored on at least one node.
        bundle: Artifact,
    },
    /// A packed directory from which an image is built.
    Build {
        /// The build context, stored on at least one node.
        context: Artifact,
        /// Path of the Dockerfile within the context.
        dockerfile: String,
        /// Time limit for the build.
        timeout: Millis,
        #[serde(default, skip_serializing_if = "BuildOptions::is_none")]
        options: BuildOptions,
    },
    /// An existing image, referenced by name.
    Image {
        /// The reference as the user wrote it, for display.
        reference: String,
        /// Image ID that the reference resolved to when the deployment was accepted: `sha256:` and 64
        /// hexadecimal digits.
        id: String,
        /// The node on which the image is available.
        node: NodeId,
    },
}

impl Source {
    /// Whether two sources have the same content.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            // Compare only the image IDs: the reference and the node do not affect the content.
            (Source::Image { id, .. }, Source::Image { id: other, .. }) => id == other,
            (Source::Bundle { .. } | Source::Build { .. } | Source::Image { .. }, _) => self == other,
        }
    }

    /// Returns the release that the environment's last `--rebuild` created. See
    /// [`BuildOptions::last_rebuild`].
    #[must_use]
    pub fn last_rebuild(&self) -> Option<ReleaseId> {
        if let Source::Build { options, .. } = self { options.last_rebuild } else { None }
    }

    /// Returns the source in the form that a release stores: with `rebuild` cleared and `last_rebuild` set.
    /// Building the returned source uses no layers that were cached before the release `last_rebuild`.
    pub(crate) fn with_last_rebuild(&self, last_rebuild: Option<ReleaseId>) -> Self {
        let mut source = self.clone();
        if let Source::Build { options, .. } = &mut source {
            (options.rebuild, options.last_rebuild) = (false, last_rebuild);
        }
        source
    }

    /// Returns the artifact if the source can run as is, without a build or import.
    #[must_use]
    pub fn runnable_artifact(&self) -> Option<&Artifact> {
        match self {
            Source::Bundle { bundle } => Some(bundle),
            Source::Build { .. } | Source::Image { .. } => None,
        }
    }

    /// Returns the uploaded bundle or build context, if any.
    #[must_use]
    pub fn uploaded_artifact(&self) -> Option<&Artifact> {
        match self {
            Source::Bundle { bundle: file } | Source::Build { context: file, .. } => Some(file),
            Source::Image { .. } => None,
        }
    }

    /// Describes the source for display. Empty for a bundle.
    #[must_use]
    pub fn describe(&self) -> String {
        match self {
            Source::Bundle { .. } => String::new(),
            Source::Build { context, dockerfile, .. } => {
                format!("source: {}, {dockerfile}", crate::text::bytes(context.bytes))
            }
            Source::Image { reference, id, .. } => {
                let digits = id.strip_prefix("sha256:").unwrap_or(id);
                format!("image: {reference} = {}", digits.get(..12).unwrap_or(digits))
            }
        }
    }

    /// Returns the runtime that a node needs to run the resulting artifact.
    #[must_use]
    pub fn runtime(&self) -> RuntimeKind {
        match self {
            Source::Bundle { .. } => RuntimeKind::Process,
            Source::Build { .. } | Source::Image { .. } => RuntimeKind::Docker,
        }
    }
}

/// How a node runs its instances.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RuntimeKind {
    /// Local processes.
    Process,
    /// Docker containers.
    Docker,
}

impl RuntimeKind {
    /// Returns the name used in configuration and output.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            RuntimeKind::Process => "process",
            RuntimeKind::Docker => "docker",
        }
    }
}

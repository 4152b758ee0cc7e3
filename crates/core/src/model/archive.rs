//! Archives of a release's public, content-hashed files, which open pages still request after the release is gone.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::artifact::Artifact;
use super::id::{InstanceId, Millis};

/// `[assets]` of `temps.toml`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AssetRules {
    /// Whether assets are archived and served from archives.
    pub archive: bool,
    /// How long an archive is kept after its release stopped serving.
    pub keep: Millis,
    /// URL path by directory, in addition to the detected ones. Relative to the instance's working directory.
    pub directories: BTreeMap<String, String>,
}

impl Default for AssetRules {
    fn default() -> Self {
        Self { archive: true, keep: 7 * 24 * 60 * 60 * 1_000, directories: BTreeMap::new() }
    }
}

impl AssetRules {
    /// Whether nothing is configured.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// The archive of one release. It can outlive the release's record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Archive {
    /// What it holds.
    pub content: ArchiveContent,
    /// The oldest instance from which it may be collected. Older ones may hold visitors' uploads, or have failed.
    pub source: InstanceId,
    /// When it is deleted, on the cluster clock. `None` while its release is in use, and once it is purged.
    pub expires_at: Option<Millis>,
    /// The release's allowlist.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub allow: Vec<String>,
    /// Whether the release required a password.
    #[serde(default)]
    pub login: bool,
}

/// What an [`Archive`] holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ArchiveContent {
    /// A node is collecting the files.
    Pending,
    /// The release has no assets.
    Empty,
    /// Somebody purged it.
    Purged,
    /// Every node stores it.
    Stored(StoredArchive),
}

/// An archive file, in the format of [`crate::assets::file`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredArchive {
    /// The stored file.
    pub artifact: Artifact,
    /// Number of assets in it.
    pub files: u64,
}

impl Archive {
    /// Its file, if it has one.
    #[must_use]
    pub fn stored(&self) -> Option<&StoredArchive> {
        match &self.content {
            ArchiveContent::Stored(stored) => Some(stored),
            ArchiveContent::Pending | ArchiveContent::Empty | ArchiveContent::Purged => None,
        }
    }
}

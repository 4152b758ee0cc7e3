//! Archives of a release's public, content-hashed files. Pages that are already open in a browser still
//! request these files after the release is replaced.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::model::deployments::artifact::Artifact;
use crate::model::id::{InstanceId, Millis};

/// The `[assets]` section of `temps.toml`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AssetRules {
    /// Whether assets are archived and served from archives.
    pub archive: bool,
    /// How long to keep an archive after its release stops serving traffic.
    pub keep: Millis,
    /// Maps additional asset directories to their URL paths. These supplement the auto-detected directories
    /// and are relative to the instance's working directory.
    pub directories: BTreeMap<String, String>,
}

impl Default for AssetRules {
    fn default() -> Self {
        Self { archive: true, keep: 7 * 24 * 60 * 60 * 1_000, directories: BTreeMap::new() }
    }
}

impl AssetRules {
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// The asset archive of one release. The archive can outlive the release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Archive {
    pub content: ArchiveContent,
    /// Lowest ID of an instance that assets may be collected from. Older instances may contain visitors'
    /// uploads, or collection from them has failed.
    pub source: InstanceId,
    /// When to delete the archive, on the cluster clock. `None` if the release is in use or the archive was
    /// purged.
    pub expires_at: Option<Millis>,
    /// Client networks that the release allowed. Empty allows all clients.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub allow: Vec<String>,
    /// Whether the release required a password.
    #[serde(default)]
    pub login: bool,
    /// The HTTP status of the release's home page, which is requested after the assets are collected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub home_status: Option<u16>,
    /// The HTTP status of the previous release's home page. If that page worked and `home_status` is a server
    /// error, this release counts as failing. To turn this check off, the field is cleared once the release
    /// has the verdict `Good` or an operator has chosen the release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous_home_status: Option<u16>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ArchiveContent {
    /// A node is collecting the files.
    Pending,
    /// The release has no assets.
    Empty,
    /// A user purged the archive.
    Purged,
    /// The archive is stored on every node.
    Stored(StoredArchive),
}

/// An archive file, in the format of [`crate::assets::file`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredArchive {
    pub artifact: Artifact,
    /// Number of assets in the archive.
    pub files: u64,
}

impl Archive {
    /// Returns the current and the previous HTTP status of the home page, if the page used to work and now
    /// responds with a server error.
    pub(crate) fn broken_home_page(&self) -> Option<(u16, u16)> {
        self.home_status.zip(self.previous_home_status).filter(|(now, before)| *now >= 500 && *before < 400)
    }

    #[must_use]
    pub fn stored(&self) -> Option<&StoredArchive> {
        match &self.content {
            ArchiveContent::Stored(stored) => Some(stored),
            ArchiveContent::Pending | ArchiveContent::Empty | ArchiveContent::Purged => None,
        }
    }
}

//! Destinations and status of scheduled backups.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::model::deployments::artifact::Artifact;
use crate::model::id::{DeploymentId, EnvironmentId, Index, Millis, ProjectId, ReleaseId};
use crate::model::redacted::Redacted;

/// A storage location outside the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupTarget {
    /// A directory, such as a network share, that has the same path on every node.
    Directory {
        /// An absolute path.
        path: String,
    },
    /// A bucket in an S3-compatible object store.
    Bucket {
        /// The URL of the store, such as `https://s3.eu-central-1.amazonaws.com`.
        endpoint: String,
        bucket: String,
        /// Prefix of all object names. May be empty.
        prefix: String,
        /// Region used for request signing.
        region: String,
        access_key: String,
        secret_key: Redacted,
    },
}

impl BackupTarget {
    /// Returns whether the backup programs of databases can use the target. They need a bucket and TLS.
    #[must_use]
    pub fn holds_databases(&self) -> bool {
        matches!(self, Self::Bucket { endpoint, .. } if endpoint.starts_with("https://"))
    }

    /// Returns whether two targets point to the same location, even if their access settings differ.
    #[must_use]
    pub fn has_same_location(&self, other: &Self) -> bool {
        match (self, other) {
            (
                Self::Bucket { endpoint, bucket, prefix, .. },
                Self::Bucket { endpoint: other_endpoint, bucket: other_bucket, prefix: other_prefix, .. },
            ) => (endpoint, bucket, prefix) == (other_endpoint, other_bucket, other_prefix),
            _ => self == other,
        }
    }
}

/// Formats the location as users type it, without the endpoint and the access keys.
impl fmt::Display for BackupTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory { path } => f.write_str(path),
            Self::Bucket { bucket, prefix, .. } if prefix.is_empty() => write!(f, "s3://{bucket}"),
            Self::Bucket { bucket, prefix, .. } => write!(f, "s3://{bucket}/{prefix}"),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedBackup {
    pub file: String,
    pub bytes: u64,
    /// Time of the backup, in Unix milliseconds.
    #[serde(rename = "wall")]
    pub taken_at: Millis,
    /// The data that can be recovered with this backup. `None` if the backup was saved in an older log
    /// format.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub contents: Option<Box<BackupContents>>,
    /// Whether this backup was not read back to verify it. This happens if the destination denied the read or
    /// is declared write-only. Always `false` if `contents` is `None`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_write_only: bool,
    /// Whether the access key has not been shown to delete objects, which volumes, databases and images need.
    /// Recorded since log format 23.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cannot_delete: bool,
}

/// Lists the data that can be recovered with a cluster backup. Database and volume backups can only be
/// restored with a cluster backup that contains their keys and locations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupContents {
    /// The last log entry in the backup.
    pub index: Index,
    /// The public key that encrypts the backup.
    pub recipient: String,
    /// The name of the backup destination of each database that has one.
    pub databases: BTreeMap<ProjectId, String>,
    /// The destination from which each environment's volumes would be restored.
    pub volumes: BTreeMap<EnvironmentId, String>,
    /// The backup repository ID ([`crate::model::Database::repository`]) of each database that can be
    /// restored from its destination.
    #[serde(default)]
    pub repositories: BTreeMap<ProjectId, Millis>,
    /// The live release of each environment whose images are sent to a destination.
    #[serde(default)]
    pub releases: BTreeMap<EnvironmentId, ReleaseId>,
    /// The live deployments whose release command removes parts of the schema. Such a command runs at the end
    /// of the deployment, so it may not have run when the backup was taken.
    #[serde(default)]
    pub pending_migrations: BTreeSet<DeploymentId>,
}

/// The images and bundles that have been copied to a backup destination, and the status of that copying.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OffsiteImages {
    /// The saved images, by digest.
    pub saved: Arc<BTreeMap<String, SavedImage>>,
    /// The log index of the last request to check the saved images.
    pub check_request: Index,
    /// The log index at which the last attempt to save or check all images ended, or 0.
    #[serde(default, skip_serializing_if = "crate::model::is_default")]
    pub last_attempt: Index,
    /// The current series of failed attempts to save images. `None` while saving works.
    pub failure: Option<BackupFailure>,
    /// Start of the current delay in saving images, on the cluster clock. `None` if no image is known to be
    /// missing. A cluster backup sets it when the destination lacks an image, so a delay is noticed even if
    /// no upload ever starts. Each successful upload moves it forward to the current time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing_since: Option<Millis>,
    /// The wall-clock time at which saving or checking all images last finished without a failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub completed_at: Option<Millis>,
    /// The Debian package of Temps that is saved in the destination. An error says why the package of the
    /// leader's version could not be saved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub package: Option<Result<SavedPackage, String>>,
}

/// A Debian package of Temps that is saved in a backup destination.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedPackage {
    pub version: String,
    /// The Debian architecture name, such as `amd64`.
    pub architecture: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedImage {
    pub artifact: Artifact,
    /// Cluster time since which the image is no longer needed for a recovery. `None` while it is needed.
    pub unneeded_since: Option<Millis>,
}

/// A series of consecutive backup failures.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupFailure {
    /// Human-readable reason.
    #[serde(rename = "why")]
    pub reason: String,
    /// Time of the first failure in the series, in Unix milliseconds.
    pub since: Millis,
    /// When the failure was last reported in a notification, on the cluster clock.
    #[serde(rename = "told")]
    pub notified_at: Millis,
}

/// A destination for scheduled backups, with its schedule and status.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupDestination {
    pub target: BackupTarget,
    /// Time between backups.
    #[serde(rename = "every")]
    pub interval: Millis,
    /// Name of the actor that added the destination.
    #[serde(rename = "by")]
    pub created_by: String,
    /// Time of the next backup, on the cluster clock.
    #[serde(rename = "due")]
    pub due_at: Millis,
    /// The last successful backup.
    pub last: Option<SavedBackup>,
    /// Failures since the last successful backup.
    pub failure: Option<BackupFailure>,
    /// Whether volumes and new databases use this destination unless they name one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_default: bool,
    /// Whether an admin has declared that the access key has no read permission. If so, backups are not read
    /// back to verify them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_write_only: bool,
    /// When the destination's directory or bucket was last set, in Unix milliseconds. Backups from before
    /// that time may be in a previous location.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub located_at: Option<Millis>,
    #[serde(default, skip_serializing_if = "crate::model::is_default")]
    pub images: OffsiteImages,
}

impl BackupDestination {
    /// Returns whether the last backup of the cluster succeeded and was read back, with a key that may delete.
    /// Only such a destination takes over the backups of volumes, databases and images.
    #[must_use]
    pub fn is_working(&self) -> bool {
        let is_proof = |backup: &SavedBackup| {
            backup.contents.is_some() && !backup.is_write_only && !backup.cannot_delete
        };
        self.failure.is_none() && !self.is_write_only && self.last.as_ref().is_some_and(is_proof)
    }

    /// Returns whether the destination unexpectedly denied reading the last backup, which means that a
    /// recovery with the same access key would fail. Always `false` for a destination that is declared
    /// write-only.
    #[must_use]
    pub fn is_unreadable(&self) -> bool {
        !self.is_write_only && self.last.as_ref().is_some_and(|backup| backup.is_write_only)
    }
}

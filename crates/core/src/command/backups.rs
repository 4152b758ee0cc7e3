//! Commands for scheduled backups.

use serde::{Deserialize, Serialize};

use crate::model::{Artifact, BackupTarget, Millis, SavedBackup};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupCommand {
    /// Adds a backup destination, replacing any with the same name. The first backup is saved immediately.
    #[serde(rename = "add_place")]
    AddDestination {
        name: String,
        target: BackupTarget,
        /// Time between backups.
        #[serde(rename = "every")]
        interval: Millis,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_write_only: bool,
    },
    /// Removes a destination. Backups already saved there remain.
    #[serde(rename = "remove_place")]
    RemoveDestination { name: String },
    /// Saves a backup to a destination as soon as possible.
    SaveNow { name: String },
    /// Makes a destination the default.
    Protect { name: String },
    /// Records the result of the leader's backup attempt.
    #[serde(rename = "tried")]
    Attempted { name: String, outcome: Result<SavedBackup, String> },
    /// Records the leader's progress in saving images to a destination.
    Images {
        name: String,
        /// The destination's `located_at` when the leader began to save the images. The command is ignored if
        /// the destination has moved to another location since then.
        located_at: Option<Millis>,
        report: ImageReport,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ImageReport {
    Saved(Artifact),
    /// The destination's copy of the image with this digest is incomplete.
    Damaged(String),
    /// The leader has uploaded the Debian package of its Temps version, or checked that the destination has
    /// it.
    Package(Result<crate::model::SavedPackage, String>),
    /// The leader has finished an attempt to save all images. Applying this report also deletes the records
    /// of expired images.
    Finished {
        failure: Option<String>,
    },
}

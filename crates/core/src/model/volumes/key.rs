//! Tracks which password the backups of volumes use. The password itself is derived from the cluster's seal.

use serde::{Deserialize, Serialize};

use super::volume::BackupPlace;
use crate::model::id::Millis;

/// Identifies a backup password, which is derived from this ID. The first password has ID 0, and each later
/// ID is the wall-clock time of its rotation. A counter would go back when the cluster is recovered from an
/// older backup, and the next rotation would then reuse a password.
pub type VolumeKeyId = Millis;

/// The last change of the password.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeKeyRotation {
    pub key: VolumeKeyId,
    /// The backup locations whose repositories may still use an earlier password. The list may include
    /// locations that no longer exist.
    pub pending: Vec<PendingPlace>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingPlace {
    pub place: BackupPlace,
    /// Why the last attempt failed.
    pub failure: Option<String>,
}

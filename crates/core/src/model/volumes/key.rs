//! Tracks which password encrypts the backups of volumes. The password itself is derived from the cluster's
//! encryption key (the seal).

use serde::{Deserialize, Serialize};

use super::volume::BackupPlace;
use crate::model::id::Millis;

/// Identifies a backup password, which is derived from this ID. The first password has ID 0, and each later
/// ID is the wall-clock time of its rotation. The ID is not a counter, because recovering the cluster from an
/// older backup would reset a counter, and the next rotation would reuse a password.
pub type VolumeKeyId = Millis;

/// The most recent rotation of the backup password.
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

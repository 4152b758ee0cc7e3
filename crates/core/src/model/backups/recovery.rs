//! The cluster's recovery key and its recovery history.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::model::id::{DeploymentId, EnvironmentId, Index, Millis, NodeId, ProjectId};

/// The public half of the recovery key. Decrypting backups requires the private half, which the cluster never
/// stores.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryKey {
    /// The age recipient (`age1…`) that backups are encrypted to.
    pub recipient: String,
    /// The key that verifies signatures made with the recovery key, in hex. Although it is a public key, it
    /// must be kept secret: a backup is accepted as authentic if it contains this key.
    pub verifier: String,
    /// When the key was set, in Unix milliseconds. For display only.
    #[serde(rename = "set")]
    pub set_at: Millis,
    #[serde(rename = "by")]
    pub set_by: String,
}

/// A generation of the cluster. A new era starts when the cluster is restored from a backup or recovered from
/// a single surviving node. If an abandoned node comes back, it is still in the previous era and must be told
/// that the cluster was recovered.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Era {
    /// Number of recoveries so far.
    pub number: u32,
    /// Time of the last recovery, in Unix milliseconds.
    #[serde(rename = "began")]
    pub started_at: Millis,
    /// The recovery key's signature over [`Era::message_to_sign`], in hex. Empty if the cluster was recovered
    /// from a surviving node.
    #[serde(rename = "proof")]
    pub signature: String,
    /// Abandoned nodes, with the `host:port` of their gRPC endpoints.
    #[serde(rename = "former")]
    pub former_nodes: BTreeMap<NodeId, String>,
}

/// The progress of the last `temps recover`, which brings back the data and the applications of a lost cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryRecord {
    /// The file name of the cluster's backup.
    pub backup: String,
    /// When that backup was made, in Unix milliseconds.
    pub taken_at: Millis,
    /// The log index at which the recovery began.
    pub index: Index,
    /// Whether this recovery is only a rehearsal. A rehearsal never writes to a backup destination, because
    /// the real cluster still uses the same destinations.
    pub is_rehearsal: bool,
    pub applications: BTreeMap<EnvironmentId, RecoveredApplication>,
    pub databases: BTreeSet<ProjectId>,
    /// Deployments that the recovery cancelled, because they were not yet live when the backup was taken.
    pub cancelled_deployments: BTreeSet<DeploymentId>,
    /// Deployments whose release command was still pending when the backup was taken. The command may or may
    /// not have run before the cluster was lost, so the operator must check.
    pub pending_migrations: BTreeSet<DeploymentId>,
    /// The applications that cannot be rolled back, because the image of their previous release was lost.
    pub lost_rollbacks: BTreeSet<EnvironmentId>,
    /// One description for each path outside `[volumes]` where an application had written data, which is now
    /// lost.
    pub lost_container_data: Vec<String>,
    /// Whether the recovery lost any previews, or any preview databases whose backups were stored inside the
    /// cluster.
    pub has_lost_previews: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveredApplication {
    pub stage: RecoveryStage,
    /// Progress of restoring the application's volumes. `None` if it has no volumes.
    pub volumes: Option<RecoveredVolumes>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecoveryStage {
    /// The application stays stopped until the data that it needs has been restored.
    Held,
    Starting,
    Started,
    /// An operator stopped the application, either before the cluster was lost or during the recovery.
    Stopped,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecoveredVolumes {
    Pending,
    /// Restored from a backup that was made at this wall-clock time.
    Restored(Millis),
    /// An operator has chosen to start the application with empty volumes.
    GivenUp,
}

impl RecoveredApplication {
    pub(crate) fn is_finished(self) -> bool {
        matches!(self.stage, RecoveryStage::Started | RecoveryStage::Stopped)
            && self.volumes != Some(RecoveredVolumes::Pending)
    }
}

impl Era {
    /// Returns whether the cluster has never been recovered.
    #[must_use]
    pub fn is_first(&self) -> bool {
        self.number == 0
    }

    /// Returns the message that the recovery key signs.
    #[must_use]
    pub fn message_to_sign(number: u32, started_at: Millis) -> String {
        format!("temps: era {number} began at {started_at}")
    }
}

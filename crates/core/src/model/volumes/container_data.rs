//! Data that an application writes outside `[volumes]`, and the copies that nodes keep of it.

use serde::{Deserialize, Serialize};

use crate::model::id::{EnvironmentId, Millis, NodeId, ReleaseId, VolumeId};
use crate::model::records::{MAX_GROUPS, Record};

/// A path in a container whose content is lost when the container is replaced.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct UnsavedData {
    /// The path in the container, sanitized by [`crate::container_data::printable_path`].
    pub path: String,
    pub kind: UnsavedKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UnsavedKind {
    /// A path that the image declares as a `VOLUME`. All other kinds of data are in the container's writable
    /// layer.
    ImageVolume,
    DatabaseDirectory,
    /// A database file. Its directory cannot become a volume, because the directory also contains the
    /// application's code.
    DatabaseFile,
    Uploads,
    /// A single file. Its directory cannot be copied as a whole, because the directory also contains a volume
    /// or a disposable path.
    File,
}

impl UnsavedKind {
    #[must_use]
    pub fn is_file(self) -> bool {
        matches!(self, Self::DatabaseFile | Self::File)
    }
}

/// Describes a volume in which a node preserves the data that a removed container wrote outside `[volumes]`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptData {
    /// The volume's name in the container engine.
    pub engine_name: String,
    pub project: String,
    pub environment: String,
    /// ID of the container's environment. `None` if the environment was removed before the node looked it up.
    pub environment_id: Option<EnvironmentId>,
    pub preview: bool,
    pub release: ReleaseId,
    /// The process that the container ran. `None` for a job, a release command or `temps run`.
    pub process: Option<String>,
    pub source: UnsavedData,
    /// How long the container ran.
    pub run_time: Millis,
    /// When the container was removed, in wall-clock time.
    pub removed_at: Millis,
    /// When the volume will be deleted, on the cluster clock. `None` until the node has read that clock.
    pub expires_at: Option<Millis>,
    /// Size of the data. `None` until it is measured.
    pub bytes: Option<u64>,
    /// Whether the volume has disappeared, or the container's data could not be copied into it.
    pub is_missing: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptVolume {
    pub id: VolumeId,
    pub node: NodeId,
    pub data: KeptData,
    pub status: KeptStatus,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KeptStatus {
    Kept,
    /// The data was copied into one of the application's volumes.
    Adopted,
    /// A user has asked to remove the volume, and its node must delete it.
    Removed,
}

/// An extra step in a volume task, which gives an application the data of a volume that is not in use. The
/// target node copies the volume `kept` into one of the application's new volumes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Adoption {
    pub kept: VolumeId,
    /// The volume that receives the data, identified by its key in `[volumes]`.
    pub name: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeptGroup {
    ByNode(NodeId),
    ByEnvironment(EnvironmentId),
}

impl Record for KeptVolume {
    type Id = VolumeId;
    type Group = KeptGroup;

    fn groups(&self) -> [Option<KeptGroup>; MAX_GROUPS] {
        let environment = self.data.environment_id.map(KeptGroup::ByEnvironment);
        [Some(KeptGroup::ByNode(self.node)), environment, None, None, None, None, None]
    }
}

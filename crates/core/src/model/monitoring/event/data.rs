//! Events about data that containers write outside the paths in `[volumes]`.

use serde::{Deserialize, Serialize};

use crate::container_data::budget::KEEP_DAYS;
use crate::container_data::warnings::{describe_lost, describe_unsaved};
use crate::model::{NodeId, UnsavedData, VolumeId};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "kind")]
pub enum DataEvent {
    UnsavedData {
        data: UnsavedData,
        /// The volume that the new release mounts at the same path.
        new_volume: Option<String>,
    },
    DataKept {
        volume: VolumeId,
        node: NodeId,
        path: String,
    },
    DataNotKept {
        node: NodeId,
        path: String,
    },
    VolumeUnmounted {
        name: String,
        path: String,
    },
}

impl DataEvent {
    pub(super) fn describe(&self, node_name: &dyn Fn(NodeId) -> String) -> String {
        match self {
            Self::UnsavedData { data, new_volume } => {
                format!("Warning: {}", describe_unsaved(data, new_volume.as_deref()))
            }
            Self::DataKept { volume, node, path } => format!(
                "Kept {path} of a removed container on {} for up to {KEEP_DAYS} days; to use it, run `temps volumes adopt {volume}`",
                node_name(*node)
            ),
            Self::VolumeUnmounted { name, path } => format!(
                "Warning: this release does not mount the volume {name}, so it runs without the data in {path}. The volume is kept for a release that has it under [volumes]"
            ),
            Self::DataNotKept { node, path } => {
                format!("Warning: {}", describe_lost(path, &node_name(*node)))
            }
        }
    }
}

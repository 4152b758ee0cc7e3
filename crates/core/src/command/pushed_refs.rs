//! The command that records the result of a `git push`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::model::{CloneKind, DeploymentId};

/// The ref updates that a node accepted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefChanges {
    pub project: String,
    /// The directory in the remote's URL. Empty for the repository root.
    pub directory: String,
    /// The new target of each ref, by full name. `None` deletes the ref.
    pub refs: BTreeMap<String, Option<RefTarget>>,
    /// Who pushed over HTTPS, and from which kind of clone.
    pub sender: Option<(String, CloneKind)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefTarget {
    /// Full hash of the commit or annotated tag.
    pub hash: String,
    pub deployment: Option<DeploymentId>,
}

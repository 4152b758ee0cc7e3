//! Commands that record problems.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::model::{BrokenPath, DeploymentId, FailingTask, InstanceId, NodeId, ProblemRecord};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProblemCommand {
    /// Replaces the list of a node's failing background tasks. The keys are the task names.
    TaskFailures { node: NodeId, failures: BTreeMap<String, FailingTask> },
    /// Sets or removes problem records. A notification is sent when a record's `notice` is set or cleared.
    Record { changes: BTreeMap<String, Option<ProblemRecord>> },
    /// Adds to the paths that a deployment has broken.
    BrokenPaths { deployment: DeploymentId, paths: Vec<BrokenPath> },
    /// Replaces the list of a node's instances that have nearly reached their memory limit.
    NearMemoryLimit { node: NodeId, instances: BTreeSet<InstanceId> },
}

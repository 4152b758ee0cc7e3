//! Commands that record problems.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::model::{FailingTask, NodeId, ProblemRecord};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProblemCommand {
    /// Replaces the list of a node's failing background tasks. The keys are the task names.
    TaskFailures { node: NodeId, failures: BTreeMap<String, FailingTask> },
    /// Sets or removes problem records. A notification is sent when a record's `notice` is set or cleared.
    Record { changes: BTreeMap<String, Option<ProblemRecord>> },
}

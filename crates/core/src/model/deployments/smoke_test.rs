//! A command that must succeed in a new instance before its release gets traffic.

use serde::{Deserialize, Serialize};

use crate::model::id::{InstanceId, Millis, NodeId};

/// The `[smoke_test]` section of a release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SmokeTest {
    pub command: String,
    pub timeout: Millis,
}

/// The latest run of a deployment's smoke test. The test runs again if its instance goes away before
/// reporting a result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SmokeTestRun {
    pub instance: InstanceId,
    pub node: NodeId,
    pub result: Option<SmokeTestResult>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SmokeTestResult {
    Passed,
    Failed {
        reason: String,
        /// Last lines of the command's output.
        log_tail: Vec<String>,
    },
}

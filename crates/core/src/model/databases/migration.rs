//! The two safety checks for a release command. The rehearsal first runs the command against a scratch copy
//! of the schema. The lock guard then stops the real run if it blocks the application for too long. See
//! docs/design/migrations.md.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::model::deployments::evidence::Ratio;
use crate::model::id::{DeploymentId, InstanceId, Millis, ProjectId};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MigrationChecks {
    pub stage: MigrationStage,
    /// When the stage began, on the cluster clock.
    pub since: Millis,
    /// The managed databases that take part in this stage.
    pub databases: BTreeSet<ProjectId>,
    /// The databases whose report for this stage is still missing.
    pub pending: BTreeSet<ProjectId>,
    /// The instance that runs the release command against the scratch servers.
    pub rehearsal: Option<InstanceId>,
    /// The first report that makes the deployment fail, with the name of the database that sent it.
    pub objection: Option<(String, MigrationReport)>,
    #[serde(default, skip_serializing_if = "crate::model::is_default")]
    pub attempt: RehearsalAttempt,
    /// The latest report of each database in `pending` that still has old transactions open. The release
    /// command does not start until those transactions have ended.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub open_transactions: BTreeMap<ProjectId, MigrationReport>,
    /// Whether the `Closing` stage began because the release command timed out.
    #[serde(default, skip_serializing_if = "crate::model::is_default")]
    pub has_timed_out: bool,
    /// Notes for the user. During the rehearsal, they list what is missing from the scratch copies of the
    /// databases. After the release command has run, they list what needs repair.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

/// The current attempt of a rehearsal. A rehearsal is retried once if the release command violated a foreign
/// key to a table whose rows were not copied to the scratch server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RehearsalAttempt {
    #[default]
    First,
    /// The first attempt has failed. The stage `Judging` now only checks whether missing rows were the cause.
    Failed,
    MissedRows,
    /// The second attempt. The scratch copies now contain no rows, except in the bookkeeping tables of
    /// migration tools.
    Second,
}

/// The stages of the checks, in order. The stage only moves forward, except when the rehearsal is retried.
/// Without a rehearsal, the checks begin with `Guarding`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MigrationStage {
    /// Each primary copies its schema to a scratch server.
    #[default]
    Copying,
    /// The release command runs against the scratch servers.
    Rehearsing,
    /// Each primary checks whether the live release would still work with the migrated schema on the scratch
    /// server.
    Judging,
    /// Each primary creates logins for the release command and waits for old transactions to end. It then
    /// watches whether the command's sessions block the application.
    Guarding,
    /// The release command has exited or timed out, and each primary closes the command's sessions.
    Closing,
}

/// A primary's report about the rehearsal or the real run of a release command. Its text never quotes values
/// from the database.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MigrationReport {
    pub id: DeploymentId,
    pub outcome: MigrationOutcome,
    #[serde(default)]
    pub summary: String,
    #[serde(default)]
    pub details: Vec<String>,
    /// Whether the rehearsal violated a foreign key to a table that has rows in the real database, but is
    /// empty on the scratch server.
    #[serde(default, skip_serializing_if = "crate::model::is_default")]
    pub missed_rows: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MigrationOutcome {
    /// The scratch server has a copy of the schema and accepts connections.
    Ready,
    Passed,
    /// The migration would break the live release.
    Refused,
    /// The rehearsal cannot be carried out.
    Unavailable,
    /// The release command's logins exist, but the command must wait for open transactions that would block
    /// it.
    Waiting,
    /// The release command's logins exist, and the command may start.
    Guarded,
    /// The release command blocked the application for too long, so the primary closed the command's
    /// sessions.
    Blocked,
    /// The release command's sessions are closed. The report's `details` list what needs repair.
    Closed,
}

/// The live release's failures between the start of a deployment and the start of its release command. Later
/// failures are compared with this baseline, to detect that the command harmed the application.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandBaseline {
    pub failures: Ratio,
    pub had_outage: bool,
}

impl RehearsalAttempt {
    #[must_use]
    pub fn has_failed(self) -> bool {
        matches!(self, Self::Failed | Self::MissedRows)
    }
}

impl MigrationStage {
    #[must_use]
    pub fn is_rehearsal(self) -> bool {
        self < Self::Guarding
    }
}

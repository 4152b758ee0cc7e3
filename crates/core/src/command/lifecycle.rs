//! What ends an environment, for a while or for good.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::model::{InstanceId, ReleaseId};

/// Stops, starts or removes what there is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Lifecycle {
    /// Nothing of an environment runs until it is started or deployed to.
    Stop {
        /// Name of the project.
        project: String,
        /// Name of the environment.
        environment: String,
    },
    /// The current release of an environment that was stopped runs again.
    Start {
        /// Name of the project.
        project: String,
        /// Name of the environment.
        environment: String,
    },
    /// As `Start`, and accepts empty volumes in place of those that were lost with a node.
    StartEmpty {
        /// Name of the project.
        project: String,
        /// Name of the environment.
        environment: String,
    },
    /// Removes an environment, or a project with all of them, once nothing of it runs any more.
    Remove {
        /// Name of the project.
        project: String,
        /// Name of the environment; the whole project where `None`.
        environment: Option<String>,
    },
    /// As many instances run again as the file says.
    Unscale {
        /// Name of the project.
        project: String,
        /// Name of the environment.
        environment: String,
        /// Of which processes; of all where empty.
        processes: BTreeSet<String>,
    },
    /// Deletes archived assets.
    PurgeAssets {
        /// Name of the project.
        project: String,
        /// Name of the environment.
        environment: String,
        /// Of which release; of all where `None`.
        release: Option<ReleaseId>,
    },
    /// Somebody runs a command in an environment. It changes nothing here, and is written down for the audit log.
    RunCommand {
        /// Name of the project.
        project: String,
        /// Name of the environment.
        environment: String,
        /// Beside which instance; on its own where `None`.
        instance: Option<InstanceId>,
        /// What of it may be told: its program, and what that is to do.
        command: String,
    },
}

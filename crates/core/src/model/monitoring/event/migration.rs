//! Events about the safety checks for a release command: its rehearsal on a copy of the database schema, and
//! the lock guard, which limits how long it may block other database sessions.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "kind")]
pub enum MigrationEvent {
    RehearsalStarted,
    RehearsalPassed {
        database: String,
        summary: String,
        /// Describes what the rehearsal could not check.
        gaps: Vec<String>,
    },
    NotRehearsed {
        /// Identifies why the rehearsal was skipped. If true, the environment has no live release to check.
        /// If false, no managed database is linked to the environment.
        has_database: bool,
    },
    NotGuarded {
        database: String,
        reason: UnguardedReason,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UnguardedReason {
    OldImage,
    NoUrl,
    NoResponse,
}

impl MigrationEvent {
    #[must_use]
    pub fn describe(&self) -> String {
        match self {
            Self::RehearsalStarted => "Rehearsing the release command on a copy of the schema".to_owned(),
            Self::RehearsalPassed { database, summary, .. } => {
                format!("Rehearsal on {database} passed: {summary}")
            }
            Self::NotRehearsed { has_database: true } => {
                "The rehearsal did not run, because there is no live release to check".to_owned()
            }
            Self::NotRehearsed { has_database: false } => {
                "The rehearsal did not run, because no managed database is linked to this environment"
                    .to_owned()
            }
            Self::NotGuarded { database, reason } => {
                let reason = match reason {
                    UnguardedReason::OldImage => format!("it needs `temps databases update {database}`"),
                    UnguardedReason::NoUrl => "no variable or secret has its URL".to_owned(),
                    UnguardedReason::NoResponse => "its primary did not respond".to_owned(),
                };
                format!("The release command has no lock guard on {database}, because {reason}")
            }
        }
    }

    /// Returns the warnings that this event adds to the deployment's summary, as sentences without final
    /// periods.
    pub(crate) fn caveats(&self) -> Vec<String> {
        match self {
            Self::RehearsalStarted => Vec::new(),
            Self::RehearsalPassed { gaps, .. } => {
                gaps.iter().map(|gap| format!("Rehearsal: {}", gap.trim_end_matches('.'))).collect()
            }
            Self::NotRehearsed { .. } | Self::NotGuarded { .. } => vec![self.describe()],
        }
    }
}

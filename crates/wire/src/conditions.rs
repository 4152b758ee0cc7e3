//! The problems in a status response.

use temps_core::problems::{ProblemKind, ProblemSeverity};

use crate::proto::Condition;

impl Condition {
    /// Parses the `kind` field. Returns `None` for a kind that this version does not know.
    #[must_use]
    pub fn kind(&self) -> Option<ProblemKind> {
        ProblemKind::from_name(&self.kind)
    }

    /// Returns `true` if the condition reports a failure, and `false` if it is only advice.
    #[must_use]
    pub fn is_problem(&self) -> bool {
        self.severity == ProblemSeverity::Problem.as_str()
    }
}

/// Returns whether this kind of problem is already visible in the status of an environment or a node.
/// The plain-text lists of a status response omit such problems.
#[must_use]
pub fn is_implied_by_status(kind: ProblemKind) -> bool {
    matches!(
        kind,
        ProblemKind::AppDown
            | ProblemKind::VolumesLost
            | ProblemKind::InstancesMissing
            | ProblemKind::NodeLost
            | ProblemKind::NodeRebooting
            | ProblemKind::NodeUnreachable
            | ProblemKind::DiskFull
            | ProblemKind::EngineFailing
    )
}

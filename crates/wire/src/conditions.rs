//! Builds the list of problems that clients show, from the status response of a node of any version.
//!
//! Nodes up to version 0.16 send problems as plain sentences. They omit outages and lost nodes, which the
//! client must derive from the rest of the status.

use temps_core::problems::{ProblemKind, ProblemSeverity};

use crate::proto::{Condition, StatusResponse};
use crate::states::{NodeState, Standing};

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

/// Returns whether this kind of problem is already visible in the status of an environment or a node. Old
/// clients derive such problems from that status, so the server omits them from the plain-text lists.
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

/// Returns the conditions in a status response from a node of any version.
#[must_use]
pub fn of_status(status: &StatusResponse) -> Vec<Condition> {
    if status.has_conditions { status.conditions.clone() } else { of_old_status(status) }
}

fn of_old_status(status: &StatusResponse) -> Vec<Condition> {
    let untyped = |severity: ProblemSeverity, text: &String| Condition {
        kind: "unknown".to_owned(),
        severity: severity.into(),
        text: text.clone(),
        ..Condition::default()
    };
    let typed = |kind: ProblemKind, subject: &str, predicate: &str| Condition {
        kind: kind.into(),
        subject: subject.to_owned(),
        ..untyped(kind.severity(), &format!("{subject}{predicate}"))
    };
    let mut list: Vec<_> =
        status.problems.iter().map(|text| untyped(ProblemSeverity::Problem, text)).collect();
    for e in status.environments.iter().filter(|e| !e.preview) {
        let name = format!("{} ({})", e.project, e.environment);
        let is_open = e.standing() == Some(Standing::Open);
        let kind = if is_open { ProblemKind::AppDown } else { ProblemKind::VolumesLost };
        match &e.outage {
            Some(reason) => list.push(typed(kind, &name, &format!(" is down: {reason}"))),
            None => list.extend(e.processes_below_target().map(|p| {
                let predicate =
                    format!(": {} of {} instances of `{}` are serving", p.serving, p.wanted, p.name);
                typed(ProblemKind::InstancesMissing, &name, &predicate)
            })),
        }
    }
    for node in &status.nodes {
        let name = format!("node {}", node.name);
        if node.status() == Some(NodeState::Lost) && (!node.rebooting || node.overdue) {
            list.push(typed(ProblemKind::NodeLost, &name, " is lost"));
        } else if !node.trouble.is_empty() {
            // Classify every node problem as `EngineFailing`, because an old node describes it only in free
            // text. The real cause may be the container engine, the disk or the network.
            list.push(typed(ProblemKind::EngineFailing, &name, &format!(": {}", node.trouble)));
        } else if node.rebooting {
            list.push(typed(ProblemKind::NodeRebooting, &name, " is rebooting"));
        }
    }
    list.extend(status.warnings.iter().map(|text| untyped(ProblemSeverity::Warning, text)));
    list
}

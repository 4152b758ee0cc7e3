//! Decides what the leader records about problems: when each began, and when to send its notification.

use std::collections::BTreeMap;

use super::{Announcement, Clocks, Freshness, Owner, Problem, list};
use crate::command::{Command, ProblemCommand};
use crate::model::{ClusterState, ProblemNotice, ProblemRecord};
use crate::plan::waits::{RECOVERY_DELAY, REPORT_DELAY};
use crate::text;

/// Maximum number of record changes in one log entry. Further changes go into the next entry.
const MAX_CHANGES: usize = 500;
const MAX_TEXT_CHARS: usize = 500;

/// Returns a command that updates the stored records to match the current problems, or `None` if they already
/// match.
#[must_use]
pub fn plan_records(state: &ClusterState, clocks: &Clocks) -> Option<Command> {
    let problems = list(state, clocks, Freshness::Current, &|_| true);
    let mut by_key: BTreeMap<_, _> = state.problems.iter().map(|(key, _)| (key.clone(), None)).collect();
    by_key.extend(problems.iter().map(|problem| (key(problem), Some(problem))));
    let changes = by_key.into_iter().filter_map(|(key, problem)| {
        let stored = state.problems.get(&key);
        let record = next_record(state, clocks, stored, problem);
        (record.as_ref() != stored).then_some((key, record))
    });
    let changes: BTreeMap<_, _> = changes.take(MAX_CHANGES).collect();
    (!changes.is_empty()).then_some(Command::Problems(ProblemCommand::Record { changes }))
}

/// Returns the key of a problem's record. It includes the severity, so a warning that becomes a problem gets a new
/// record and a new notification.
pub(super) fn key(problem: &Problem) -> String {
    let owner = match problem.owner {
        Owner::Everyone | Owner::Cluster => 0,
        Owner::Token(id) => id.0,
        Owner::Project(id) | Owner::Database(id) => id.0,
        Owner::Environment(id) | Owner::DatabasePart(id) => id.0,
    };
    format!("{}/{}/{owner}/{}", problem.severity.as_str(), problem.kind.as_str(), problem.subject)
}

fn next_record(
    state: &ClusterState,
    clocks: &Clocks,
    stored: Option<&ProblemRecord>,
    problem: Option<&Problem>,
) -> Option<ProblemRecord> {
    let new =
        ProblemRecord { since: clocks.wall_now, has_ended: false, changed_at: clocks.now, notice: None };
    let mut record = stored.cloned().unwrap_or(new);
    if record.has_ended != problem.is_none() {
        (record.has_ended, record.changed_at) = (problem.is_none(), clocks.now);
    }
    let age = clocks.now.saturating_sub(record.changed_at);
    let Some(problem) = problem else {
        return (record.notice.is_some() && age < RECOVERY_DELAY).then_some(record);
    };
    if record.notice.is_none() && age >= REPORT_DELAY && needs_notice(state, problem) {
        let (project, environment) = problem.owner.names(state);
        record.notice = Some(ProblemNotice {
            is_warning: problem.is_warning(),
            project: project.to_owned(),
            environment: environment.to_owned(),
            text: text::sanitize(&problem.text, MAX_TEXT_CHARS),
            command: problem.command.clone(),
        });
    }
    Some(record)
}

fn needs_notice(state: &ClusterState, problem: &Problem) -> bool {
    problem.kind.announcement() == Announcement::Notice
        && !problem.owner.is_preview(state)
        && !matches!(problem.owner, Owner::DatabasePart(_))
}

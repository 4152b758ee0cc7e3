//! Finds the [waits](crate::waits), records when each began, and reports those that are problems.

mod deployments;
mod environments;
mod nodes;
pub(super) mod processes;
pub(super) mod requests;

use std::collections::BTreeMap;

use super::{Plan, plan_environment};
use crate::command::Action;
use crate::model::{ClusterState, Environment, Millis, WaitRecord, WaitSubject};
use crate::sort;
use crate::waits::{Wait, WayOut, describe_subject};

pub(super) use environments::add_waits;

/// A wait that exceeds its deadline by this much counts as a problem, regardless of its cause.
const OVERDUE_AFTER: Millis = 30_000;
/// What happens at the deadline of a wait that Temps cannot end by itself.
const OVERDUE: &str = "the wait is reported as overdue";
/// How long a problem must last before it is reported.
pub(crate) const REPORT_DELAY: Millis = 30_000;
/// How long a reported problem must be absent to count as over. This keeps a crash loop from being reported
/// repeatedly.
pub(crate) const RECOVERY_DELAY: Millis = 90_000;

#[must_use]
pub fn of_environment(state: &ClusterState, environment: &Environment, now: Millis) -> Vec<Wait> {
    // Ignore a panic while planning this environment, so that the caller can still list the other
    // environments. The leader reports the panic from its own planning.
    let mut plan = Plan { isolates_panics: true, ..Plan::default() };
    let now = now.max(state.clock);
    if state.active_environments().environments().contains_key(&environment.id) {
        plan.add_part(String::new, |plan| plan_environment(state, environment, now, plan));
    }
    complete(state, now, &mut plan)
}

/// Returns what each draining or rebooting node is waiting for.
#[must_use]
pub fn of_nodes(state: &ClusterState, now: Millis) -> Vec<Wait> {
    let mut plan = Plan::default();
    let now = now.max(state.clock);
    nodes::add_waits(state, now, &mut plan);
    complete(state, now, &mut plan)
}

/// Removes the waits from a plan and returns them. Fills in each wait's start time, and marks overdue waits
/// as problems.
fn complete(state: &ClusterState, now: Millis, plan: &mut Plan) -> Vec<Wait> {
    let mut waits = std::mem::take(&mut plan.waits);
    sort::by(&mut waits, |a, b| a.subject.cmp(&b.subject));
    for wait in &mut waits {
        wait.since =
            state.waits.get(&wait.subject).map(|record| record.since.max(wait.since.unwrap_or_default()));
        wait.is_problem |=
            wait.deadline.is_some_and(|at| plan.check_due(now, at.saturating_add(OVERDUE_AFTER)));
    }
    waits
}

/// Plans the actions that update the stored wait records to match the current waits.
pub(super) fn plan_records(state: &ClusterState, now: Millis, plan: &mut Plan) {
    nodes::add_waits(state, now, plan);
    let waits = complete(state, now, plan);
    let mut subjects: BTreeMap<_, _> = state.waits.iter().map(|(subject, _)| (subject, None)).collect();
    subjects.extend(waits.iter().map(|wait| (&wait.subject, Some(wait))));
    for (subject, wait) in subjects {
        let stored = state.waits.get(subject).copied();
        let mut record =
            stored.unwrap_or(WaitRecord { since: now, changed_at: now, ..WaitRecord::default() });
        let is_problem = wait.is_some_and(|wait| wait.is_problem);
        if !is_problem && record.is_reported && has_other_problem(state, subject, &waits) {
            continue;
        }
        if is_problem != record.is_problem {
            (record.is_problem, record.changed_at) = (is_problem, now);
        }
        let delay = if is_problem { REPORT_DELAY } else { RECOVERY_DELAY };
        let mut report = Vec::new();
        if is_problem != record.is_reported
            && (record.is_reported || needs_report(state, subject))
            && plan.check_due(now, record.changed_at.saturating_add(delay))
        {
            record.is_reported = is_problem;
            report = match wait.filter(|_| is_problem) {
                Some(wait) => wait.lines(state, now),
                None => vec![describe_subject(state, subject)],
            };
        }
        let record = Some(record).filter(|record| wait.is_some() || record.is_reported);
        if record != stored {
            plan.actions.push(Action::RecordWait { subject: subject.clone(), record, report });
        }
    }
}

/// Whether the subject's environment has another problem. If so, the end of this wait must not be announced
/// as a recovery.
fn has_other_problem(state: &ClusterState, subject: &WaitSubject, waits: &[Wait]) -> bool {
    let (WaitSubject::Release(id) | WaitSubject::Requests(id)) = subject else { return false };
    state.notifications.outages.contains_key(id)
        || waits.iter().any(|wait| wait.is_problem && wait.subject.environment() == Some(*id))
}

/// Whether a wait needs its own notification. It does not if an outage or a lost node causes it, because
/// those events send their own notifications. Environments whose problems are not reported get none either.
fn needs_report(state: &ClusterState, subject: &WaitSubject) -> bool {
    let environment = subject.environment().and_then(|id| state.environments.get(&id));
    let is_reported_otherwise = match subject {
        WaitSubject::Process(id, name) => {
            state.notifications.outages.get(id).is_some_and(|o| o.processes.contains_key(name))
        }
        WaitSubject::Node(id) => state.up_nodes().all(|node| node.id != *id),
        WaitSubject::Release(_)
        | WaitSubject::Deployment(..)
        | WaitSubject::Job(..)
        | WaitSubject::Requests(_)
        | WaitSubject::Volumes(_) => false,
    };
    !is_reported_otherwise && environment.is_none_or(|e| state.reports_problems_of(e))
}

/// Builds a `Wait` that is not marked as a problem.
fn wait(
    subject: WaitSubject,
    blocker: impl Into<String>,
    (deadline, on_expiry): (Option<Millis>, &str),
    way_out: WayOut,
) -> Wait {
    let (blocker, on_expiry) = (blocker.into(), on_expiry.to_owned());
    Wait { subject, blocker, since: None, deadline, on_expiry, way_out, keep: None, is_problem: false }
}

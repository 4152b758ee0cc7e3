//! Fails a deployment if the rehearsal or the lock guard of its release command finds a problem.

use crate::databases::{DatabaseView, migrations};
use crate::model::{
    Cause, ClusterState, Deployment, MigrationChecks, MigrationOutcome, MigrationReport, MigrationStage,
    Millis, RehearsalAttempt, RotationStage,
};

const OVERRIDE: &str =
    "The database is unchanged. To run the release command anyway, use `temps deploy --skip-rehearsal`.";
const NO_NETWORK: &str = "A rehearsal reaches only copies of the managed databases, with few rows, and has no volumes. The command can leave out other work while TEMPS_REHEARSAL is set.";
const RAISE_LIMIT: &str = "To let the application wait longer, raise `max_blocking` under [release].";

/// Returns a cause if the rehearsal or the lock guard requires the deployment to fail.
pub(super) fn failure(state: &ClusterState, deployment: &Deployment, now: Millis) -> Option<Cause> {
    let checks = deployment.open_checks();
    if let Some((database, report)) = checks.and_then(|checks| checks.objection.as_ref()) {
        return Some(objection(database, report));
    }
    let is_overdue = migrations::deadline(deployment).is_some_and(|deadline| now >= deadline);
    let timed_out = |blocker: &str| could_not_run(&format!("the deployment timed out waiting for {blocker}"));
    let blocker = || migrations::blocker(state, deployment, now);
    match checks {
        Some(checks) if checks.stage.is_rehearsal() => {
            let may_repeat = checks.attempt == RehearsalAttempt::MissedRows
                || checks.attempt == RehearsalAttempt::Failed && !checks.pending.is_empty();
            interruption(state, checks)
                .or_else(|| command_failure(state, checks).filter(|_| is_overdue || !may_repeat))
                .or_else(|| is_overdue.then(|| timed_out(blocker().as_deref().unwrap_or("a node"))))
        }
        None if is_overdue => blocker().as_deref().map(timed_out),
        Some(_) | None => None,
    }
}

fn objection(database: &str, MigrationReport { outcome, summary, details, .. }: &MigrationReport) -> Cause {
    let (reason, advice) = if *outcome == MigrationOutcome::Blocked {
        (format!("the lock guard of {database} stopped the release command: {summary}"), RAISE_LIMIT)
    } else if *outcome == MigrationOutcome::Refused {
        (format!("the rehearsal on {database} refused the migration: {summary}"), OVERRIDE)
    } else {
        (format!("the rehearsal could not run on {database}: {summary}"), OVERRIDE)
    };
    Cause::Migration {
        reason,
        details: details.iter().cloned().chain([advice.to_owned()]).collect(),
        log_tail: Vec::new(),
    }
}

/// Returns why the release command cannot be rehearsed on one of the linked databases.
fn interruption(state: &ClusterState, checks: &MigrationChecks) -> Option<Cause> {
    checks.databases.iter().filter_map(|id| state.databases.get(id)).find_map(|database| {
        let name = &database.name;
        if !DatabaseView::new(state, database).has_current_copies() {
            return Some(could_not_run(&format!("{name} needs `temps databases update {name}`")));
        }
        // Fail while a password rotation is being prepared. The rehearsal's scratch server has only the
        // logins that existed when it was created, so it may lack the new ones.
        let is_rotating = database.access.rotation?.stage == RotationStage::Preparing;
        is_rotating
            .then(|| could_not_run(&format!("the passwords of {name} are being rotated; deploy again")))
    })
}

fn command_failure(state: &ClusterState, checks: &MigrationChecks) -> Option<Cause> {
    let may_have_failed = checks.stage == MigrationStage::Rehearsing || checks.attempt.has_failed();
    let instance = state.instances.get(&checks.rehearsal?).filter(|_| may_have_failed)?;
    match &instance.exit {
        Some(exit) if exit.external_cause => Some(could_not_run(&exit.describe())),
        Some(exit) => Some(Cause::Migration {
            reason: format!("the release command failed in its rehearsal: {}", exit.describe()),
            details: checks.notes.iter().cloned().chain([NO_NETWORK, OVERRIDE].map(str::to_owned)).collect(),
            log_tail: exit.log_tail.clone(),
        }),
        None => instance.lost.then(|| could_not_run(&format!("{} was lost", state.node_name(instance.node)))),
    }
}

fn could_not_run(why: &str) -> Cause {
    let reason = format!("the rehearsal could not run: {why}");
    Cause::Migration { reason, details: vec![OVERRIDE.to_owned()], log_tail: Vec::new() }
}

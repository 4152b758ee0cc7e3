//! Ends a deployment because of its rehearsal or its lock guard.

use crate::databases::{DatabaseView, migrations};
use crate::model::{
    Cause, ClusterState, Deployment, MigrationChecks, MigrationOutcome, MigrationReport, MigrationStage,
    Millis,
};

const OVERRIDE: &str =
    "The database is unchanged. To run the release command anyway, use `temps deploy --skip-rehearsal`.";
const NO_NETWORK: &str = "A rehearsal reaches only copies of the managed databases, with few rows, and has no volumes. The command can leave out other work while TEMPS_REHEARSAL is set.";
const RAISE_LIMIT: &str = "To let the application wait longer, raise `max_blocking` under [release].";

/// Returns why the checks around the release command end the deployment, if they do.
pub(super) fn failure(state: &ClusterState, deployment: &Deployment, now: Millis) -> Option<Cause> {
    let checks = deployment.open_checks();
    if let Some((database, report)) = checks.and_then(|checks| checks.objection.as_ref()) {
        return Some(objection(database, report));
    }
    if checks.is_some_and(|checks| !checks.stage.is_rehearsal()) {
        return None;
    }
    checks.and_then(|checks| rehearsal_failure(state, checks)).or_else(|| {
        deployment.deadline.filter(|deadline| now >= *deadline)?;
        let blocker = migrations::blocker(state, deployment, now)?;
        Some(could_not_run(&format!("the deployment timed out waiting for {blocker}")))
    })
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

fn rehearsal_failure(state: &ClusterState, checks: &MigrationChecks) -> Option<Cause> {
    let mut databases = checks.databases.iter().filter_map(|id| state.databases.get(id));
    if let Some(database) =
        databases.find(|database| !DatabaseView::new(state, database).has_current_copies())
    {
        let name = &database.name;
        return Some(could_not_run(&format!("{name} needs `temps databases update {name}`")));
    }
    let instance =
        state.instances.get(&checks.rehearsal?).filter(|_| checks.stage == MigrationStage::Rehearsing)?;
    match &instance.exit {
        Some(exit) if exit.external_cause => Some(could_not_run(&exit.describe())),
        Some(exit) => Some(Cause::Migration {
            reason: format!("the release command failed in its rehearsal: {}", exit.describe()),
            details: vec![NO_NETWORK.to_owned(), OVERRIDE.to_owned()],
            log_tail: exit.log_tail.clone(),
        }),
        None => instance.lost.then(|| could_not_run(&format!("{} was lost", state.node_name(instance.node)))),
    }
}

fn could_not_run(why: &str) -> Cause {
    let reason = format!("the rehearsal could not run: {why}");
    Cause::Migration { reason, details: vec![OVERRIDE.to_owned()], log_tail: Vec::new() }
}

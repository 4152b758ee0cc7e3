//! Queries about the two checks that databases run around a release command. The rehearsal first runs the
//! command against a temporary scratch server. The lock guard watches the locks that the real run takes. See
//! docs/design/migrations.md.

use std::collections::{BTreeMap, BTreeSet};

use super::is_alive;
use super::logins::Login;
use super::routing::{linked_postgres, users_of_link};
use crate::model::{
    ClusterState, Database, Deployment, DesiredState, EnvironmentId, Instance, MigrationChecks,
    MigrationStage, Millis, ObservedState, Phase, ProjectId, RELEASE_PROCESS, Redacted, ReleaseCommand,
    ReleaseId,
};

/// How long a deployment waits for a database primary to start or stop the lock guard. The timeout is long
/// enough for a failover to finish.
pub(crate) const GUARD_TIMEOUT: Millis = 30_000;
/// Timeout for each stage of a rehearsal. It is not configurable, because other projects may be waiting for
/// the same scratch server.
pub(crate) const SCRATCH_TIMEOUT: Millis = 5 * 60_000;
/// How long a release command waits for old database transactions to end. After that it starts anyway,
/// because it might not need the tables that those transactions have locked.
pub(crate) const TRANSACTION_TIMEOUT: Millis = 60_000;

#[must_use]
pub fn command_of<'a>(state: &'a ClusterState, deployment: &Deployment) -> Option<&'a ReleaseCommand> {
    state.releases.get(&deployment.to)?.spec.release.as_ref()
}

/// Returns the deployments whose release command is being rehearsed on this database, or runs under its lock
/// guard.
pub fn open_checks(
    state: &ClusterState,
    database: ProjectId,
) -> impl Iterator<Item = (&Deployment, &MigrationChecks)> {
    let all =
        state.active_deployments().filter_map(|deployment| Some((deployment, deployment.open_checks()?)));
    all.filter(move |(_, checks)| checks.databases.contains(&database))
}

pub(crate) fn databases_to_rehearse(state: &ClusterState, deployment: &Deployment) -> BTreeSet<ProjectId> {
    let is_wanted =
        deployment.from.is_some() && command_of(state, deployment).is_some_and(|command| command.rehearse);
    let environment = state.environments.get(&deployment.environment).filter(|_| is_wanted);
    environment.into_iter().flat_map(|e| linked_postgres(state, e)).map(|database| database.id).collect()
}

/// Describes what the deployment's migration checks are waiting for, if they block its next step.
pub(crate) fn blocker(state: &ClusterState, deployment: &Deployment, now: Millis) -> Option<String> {
    if !deployment.is_in_command_phase() {
        return None;
    }
    let Some(checks) = &deployment.migration else {
        // Wait for any other rehearsal on the same database, because a primary has only one scratch server.
        let databases = databases_to_rehearse(state, deployment)
            .into_iter()
            .filter(|_| deployment.command_instance.is_none());
        let (other, _) =
            databases.flat_map(|id| open_checks(state, id)).find(|(_, c)| c.stage.is_rehearsal())?;
        return Some(format!("the rehearsal of deployment {} on the same database", other.id));
    };
    if let Some((id, report)) = checks.open_transactions.first_key_value() {
        let is_waiting = now < checks.since.saturating_add(TRANSACTION_TIMEOUT);
        return is_waiting.then(|| format!("{} on {}", report.summary, name_of(state, *id)));
    }
    let name = name_of(state, *checks.pending.first()?);
    Some(match checks.stage {
        MigrationStage::Copying => format!("{name} to copy its schema"),
        MigrationStage::Rehearsing => "the rehearsal of its release command".to_owned(),
        MigrationStage::Judging => format!("{name} to check the rehearsed migration"),
        MigrationStage::Guarding | MigrationStage::Closing
            if now >= checks.since.saturating_add(GUARD_TIMEOUT) =>
        {
            return None;
        }
        MigrationStage::Guarding => format!("{name} to start the lock guard"),
        MigrationStage::Closing => format!("{name} to end the sessions of its release command"),
    })
}

fn name_of(state: &ClusterState, database: ProjectId) -> &str {
    state.databases.get(&database).map_or("a removed database", |database| &database.name)
}

/// Returns the time at which the deployment stops waiting for its migration checks (see [`blocker`]).
pub(crate) fn deadline(deployment: &Deployment) -> Option<Millis> {
    match deployment.open_checks() {
        Some(checks) if checks.stage.is_rehearsal() => {
            deployment.deadline.into_iter().chain([checks.since.saturating_add(SCRATCH_TIMEOUT)]).min()
        }
        Some(checks) if !checks.open_transactions.is_empty() => {
            Some(checks.since.saturating_add(TRANSACTION_TIMEOUT))
        }
        Some(_) | None => deployment.deadline,
    }
}

/// Whether a release command has timed out under the lock guard. If so, the database primaries must terminate
/// the command's sessions, and report what needs repair.
pub(crate) fn must_close(state: &ClusterState, deployment: &Deployment, now: Millis) -> bool {
    let is_guarding =
        |checks: &MigrationChecks| checks.stage == MigrationStage::Guarding && !checks.databases.is_empty();
    let is_running = |i: &Instance| i.exit.is_none() && !i.lost && i.observed != ObservedState::Pending;
    state.format().closes_timed_out_commands()
        && deployment.open_checks().is_some_and(is_guarding)
        && deployment.command_instance.and_then(|id| state.instances.get(&id)).is_some_and(is_running)
        && deployment.deadline.is_some_and(|deadline| now >= deadline)
}

/// Returns each login in the release's database URLs, paired with the temporary login that the release
/// command uses instead. The primary identifies the release command's sessions by the temporary login.
#[must_use]
pub fn logins(state: &ClusterState, database: &Database, deployment: &Deployment) -> Vec<(Login, Login)> {
    let Some(release) = state.releases.get(&deployment.to) else { return Vec::new() };
    let is_used = |login: &Login| {
        let credentials = login.credentials();
        release.variables.values().chain(release.files.values()).any(|value| value.0.contains(&credentials))
    };
    let with_replacement = |login: Login| {
        // Derive the temporary login from the deployment and the role only, so that a password rotation does
        // not end the release command's sessions.
        let secret =
            database.derive(&format!("release command {} as {}", deployment.id.0, login.role.name()));
        let name = format!("temps_release_{}_{}", deployment.id.0, secret.get(..8).unwrap_or_default());
        let password = Redacted(secret.chars().skip(32).collect());
        (login.clone(), Login { name, password, ..login })
    };
    database.valid_logins().into_iter().filter(is_used).map(with_replacement).collect()
}

/// Returns pairs of normal and temporary database credentials, to be substituted in a release command's
/// variables and secret files. Empty for any other instance.
pub(crate) fn credentials_of(state: &ClusterState, instance: &Instance) -> Vec<(String, String)> {
    let deployment = instance.deployment.and_then(|id| state.deployments.get(&id));
    let Some(deployment) = deployment.filter(|d| d.command_instance == Some(instance.id)) else {
        return Vec::new();
    };
    let databases = deployment.migration.iter().flat_map(|checks| &checks.databases);
    databases
        .filter_map(|id| state.databases.get(id))
        .flat_map(|database| logins(state, database, deployment))
        .map(|(old, new)| (old.credentials(), new.credentials()))
        .collect()
}

/// Returns, for each environment that is linked to the database, the release that is querying the database.
/// The value is `None` while several releases of that environment are querying it.
#[must_use]
pub fn working_releases(
    state: &ClusterState,
    database: &Database,
) -> BTreeMap<EnvironmentId, Option<ReleaseId>> {
    let environments = database.links.keys().flat_map(|id| users_of_link(state, *id));
    environments.map(|id| (id, working_release(state, id))).collect()
}

fn working_release(state: &ClusterState, environment: EnvironmentId) -> Option<ReleaseId> {
    let watched = state.active_deployment(environment).filter(|d| d.phase == Phase::Watching);
    let live = watched.map(|d| d.to).or(state.environments.get(&environment)?.current)?;
    // Ignore the release command's instance. Also ignore old instances that keep running for a quick
    // rollback, because they get no requests.
    let is_idle = |i: &Instance| {
        i.process == RELEASE_PROCESS || watched.is_some() && i.desired == DesiredState::Run && !i.is_one_off()
    };
    state.instances_in(environment).all(|i| i.release == live || !is_alive(i) || is_idle(i)).then_some(live)
}

//! Builds the notes and warnings that a deployment's summary shows besides its request counts.

use super::command_harm;
use crate::model::{
    BrokenPath, Cause, ClusterState, DAY, Deployment, Environment, EventGroup, EventKind, Excused, Instance,
    InstanceGroup, MigrationEvent, Millis, Phase, Reason, Release, Traffic,
};
use crate::text::DRAIN_ADVICE;

const HARM_WARNING_TIME: Millis = 60 * 60_000;
/// How many of an environment's newest instances are checked for requests that a drain has cut off.
const RECENT_INSTANCES: usize = 100;

/// Returns the notes for a deployment's summary: its incidents, and the checks that could not be made. Each
/// note is a sentence without a final period.
#[must_use]
pub fn caveats(state: &ClusterState, deployment: &Deployment) -> Vec<String> {
    let mut caveats: Vec<_> = deployment.incidents.describe_faults().collect();
    caveats.extend(deployment.broken_paths.iter().map(path_caveat));
    caveats.extend(release_command_caveat(deployment));
    caveats.extend(limit_caveats(state, deployment));
    if deployment.command_instance.is_some() {
        let leftovers = deployment.migration.iter().flat_map(|checks| &checks.notes);
        caveats.extend(leftovers.map(|note| note.trim_end_matches('.').to_owned()));
        // Omit the "not rehearsed" note for a first deployment that failed. First deployments are never
        // rehearsed, and the note would distract from the cause of the failure.
        let is_failed_first = deployment.from.is_none() && deployment.cause.is_some();
        for event in state.events.in_group(EventGroup::ByDeployment(deployment.id)) {
            if let EventKind::Migration { change } = &event.kind
                && !(is_failed_first && matches!(**change, MigrationEvent::NotRehearsed { .. }))
            {
                caveats.extend(change.caveats());
            }
        }
    }
    if !deployment.uncounted_nodes.is_empty() {
        let names: Vec<_> = deployment.uncounted_nodes.iter().map(|id| state.node_name(*id)).collect();
        caveats.push(format!(
            "Not counted: some requests to {}, from which reports are missing",
            names.join(", ")
        ));
    }
    let stays = deployment.phase == Phase::Succeeded || deployment.is_kept;
    if let Some(release) = state.releases.get(&deployment.to).filter(|_| stays) {
        caveats.extend(unchecked_processes(deployment, release).chain(excused_requests(deployment)));
    }
    caveats
}

/// Returns the warnings that the status shows about the running release's deployment.
#[must_use]
pub fn warnings(state: &ClusterState, environment: &Environment) -> Vec<String> {
    let deployment = state
        .deployments_of(environment.id)
        .find(|d| d.phase.is_active() || d.took_effect())
        .filter(|d| d.phase.is_active() || environment.current == Some(d.to));
    let own = deployment.into_iter().flat_map(|d| sign_warnings(state, d).chain(migration_warning(d)));
    own.chain(harm_warning(state, environment)).chain(cut_warning(state, environment)).collect()
}

/// Returns a caveat for each limit that has made requests fail: the drain timeout and `concurrency`.
fn limit_caveats(state: &ClusterState, deployment: &Deployment) -> impl Iterator<Item = String> {
    let Traffic { cut, overloaded, .. } = deployment.traffic.total().traffic;
    let mut events = state.events.in_group(EventGroup::ByDeployment(deployment.id));
    let has_timed_out = cut > 0 && events.any(|event| matches!(event.kind, EventKind::DrainTimedOut { .. }));
    let cut = has_timed_out.then(|| format!("Requests cut off at the drain timeout: {cut}; {DRAIN_ADVICE}"));
    let overloaded = (overloaded > 0).then(|| {
        format!("Requests refused at the `concurrency` limit: {overloaded}; raise it, or add instances")
    });
    cut.into_iter().chain(overloaded)
}

/// Returns a temporary warning if replacing an unhealthy instance has cut off requests. Such repairs happen
/// outside deployments, so no deployment's summary shows them.
fn cut_warning(state: &ClusterState, environment: &Environment) -> Option<String> {
    let is_repair = |i: &Instance| {
        matches!(
            i.decisions.withdrawn.as_ref().map(|decision| &decision.reason),
            Some(Reason::Unhealthy { .. })
        )
    };
    let is_recent =
        |i: &Instance| i.stopped_at.is_some_and(|at| state.clock < at.saturating_add(HARM_WARNING_TIME));
    let mut newest =
        state.instances.in_group(InstanceGroup::ByEnvironment(environment.id)).rev().take(RECENT_INSTANCES);
    let instance = newest.find(|i| i.aborted_requests > 0 && is_repair(i) && is_recent(i))?;
    Some(format!(
        "Requests were cut off when {} was replaced for failing its health check; {DRAIN_ADVICE}.",
        instance.id
    ))
}

/// Warns that a release command has harmed the live release. The warning lasts for a while after the deployment,
/// unless a working release has replaced the harmed one.
fn harm_warning(state: &ClusterState, environment: &Environment) -> Option<String> {
    let deployment = state.deployments_of(environment.id).find(|d| d.started_at.is_some())?;
    let is_recent = deployment.ended_at.is_none_or(|at| state.clock < at.saturating_add(HARM_WARNING_TIME));
    let is_replaced = deployment.phase == Phase::Succeeded && !deployment.contracts_schema;
    let harm = command_harm::describe(deployment).filter(|_| is_recent && !is_replaced)?;
    Some(format!(
        "The release command of deployment {} is the likely reason why {harm}. Temps does not undo it.",
        deployment.id
    ))
}

/// Warns for a day if the deployment's new workers logged many errors, or if it has broken paths.
fn sign_warnings(state: &ClusterState, deployment: &Deployment) -> impl Iterator<Item = String> {
    let is_recent = deployment.ended_at.is_none_or(|at| state.clock < at.saturating_add(DAY));
    let jump = deployment.error_jump.iter().map(|jump| jump.describe());
    let signs = jump.chain(deployment.broken_paths.iter().map(path_caveat)).filter(move |_| is_recent);
    signs.map(|sign| format!("Since deployment {}, {sign}. See its logs with --level error.", deployment.id))
}

fn path_caveat(path: &BrokenPath) -> String {
    format!("{} (counted when this was noticed)", path.describe())
}

/// Warns if a release command that ran after the rollout did not succeed.
fn migration_warning(deployment: &Deployment) -> Option<String> {
    (deployment.phase == Phase::Failed && deployment.is_irreversible()).then(|| {
        format!(
            "The release command of deployment {} did not succeed, so its migration may be incomplete, and a rollback may be refused. To run it again: temps restart",
            deployment.id
        )
    })
}

/// Explains why a release has passed although requests failed or were slow.
fn excused_requests(deployment: &Deployment) -> Option<String> {
    let Excused { errors, unanswered, slow } = deployment.traffic.release_counts(deployment.to).excused;
    // Subtract the unanswered requests, because they are also counted in `slow`.
    let kinds = [(errors, "failed"), (unanswered, "unanswered"), (slow.saturating_sub(unanswered), "slow")];
    let counts: Vec<_> =
        kinds.iter().filter(|(count, _)| *count > 0).map(|(count, kind)| format!("{count} {kind}")).collect();
    (!counts.is_empty()).then(|| {
        format!(
            "Not held against the release, because one client address caused them while other requests succeeded: {} requests",
            counts.join(" and ")
        )
    })
}

fn unchecked_processes(deployment: &Deployment, release: &Release) -> impl Iterator<Item = String> {
    let requests = deployment.traffic.release_counts(release.id).requests;
    let needed = release.spec.rollback.min_requests;
    release.spec.processes.iter().filter_map(move |(name, process)| match process.http {
        true if requests < needed => Some(format!(
            "Not checked: the responses of {name}, which answered {requests} of the {needed} requests needed"
        )),
        false if process.check.is_none() => {
            Some(format!("Not checked: whether {name} does its work, because it has no `check`"))
        }
        true | false => None,
    })
}

/// Describes how a release command may have affected the live release, which uses the same database.
fn release_command_caveat(deployment: &Deployment) -> Option<String> {
    deployment.command_instance.and(deployment.from).filter(|_| deployment.phase.is_terminal())?;
    let harm = command_harm::describe(deployment);
    if deployment.phase == Phase::Succeeded && harm.is_none() {
        return None;
    }
    let is_unfinished = matches!(
        deployment.cause.as_deref(),
        Some(
            Cause::ReleaseCommand { .. }
                | Cause::Migration { .. }
                | Cause::OtherService { .. }
                | Cause::Cancelled { .. }
        )
    ) && (deployment.progress.is_empty() || deployment.contracts_schema);
    let is_guarded = deployment.migration.as_ref().is_some_and(|checks| !checks.databases.is_empty());
    let effect = match is_unfinished {
        true if is_guarded => "What the release command had already committed was not undone",
        true => {
            "What the release command has changed is not undone, and a statement of it may still run in the database"
        }
        false => "The release command has run and was not undone",
    };
    Some(harm.map_or_else(
        || effect.to_owned(),
        |harm| format!("{effect}; the command is the likely reason why {harm}"),
    ))
}

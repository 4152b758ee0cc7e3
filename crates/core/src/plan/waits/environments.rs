//! Finds what an environment is waiting for. The waits of individual processes come from `converge` instead.

use super::{deployments, processes, requests, wait};
use crate::databases::failover;
use crate::model::{
    ClusterState, DeploymentId, Environment, Millis, RELEASE_PROCESS, Release, ReleaseId, RotatedSecrets,
    TaskKind, Verdict, WaitSubject,
};
use crate::plan::{JobWait, Plan, place_job, probation};
use crate::rollout::kept;
use crate::rollout::promotion::can_keep;
use crate::rollout::rollback_target::{is_same, next_older_target};
use crate::volumes;
use crate::waits::{Wait, WayOut};

pub(in crate::plan) fn add_waits(
    state: &ClusterState,
    environment: &Environment,
    now: Millis,
    plan: &mut Plan,
) {
    plan.waits.extend(for_release(state, environment, now));
    let failing_requests = requests::find(state, environment, now, plan);
    plan.waits.extend(failing_requests);
    for deployment in state.open_deployments_of(environment.id) {
        let found = deployments::find(state, environment, deployment, now, plan);
        plan.waits.push(Wait { since: deployments::stage_start(state, deployment), ..found });
    }
    plan.waits.extend(environment.jobs.keys().filter_map(|job| for_job(state, environment, job, now)));
    plan.waits.extend(for_command(state, environment));
    plan.waits.extend(for_volumes(state, environment));
}

fn for_release(state: &ClusterState, environment: &Environment, now: Millis) -> Option<Wait> {
    let (probation, release) = probation::watched_release(state, environment)?;
    let subject = WaitSubject::Release(environment.id);
    let id = release.id;
    let logs = WayOut::ShowLogs(environment.id);
    let can_start = release.verdict != Verdict::CannotStart;
    let keep = state.deployment_of(release).filter(|d| can_start && can_keep(state, d)).map(|d| d.id);
    let cause = probation.cause.as_ref().map(|cause| cause.describe_with(&|node| state.node_name(node)));
    let problem = match (release.verdict, cause) {
        (Verdict::Good | Verdict::Unproven, _) => {
            let is_excused = failover::affects_requests(state, environment.id, now);
            let deadline = Some(probation.until).filter(|until| *until > now && !is_excused);
            let expiry = (deadline, "it passes if its instances and its requests are healthy");
            return Some(Wait { keep, ..wait(subject, format!("{id} to prove itself"), expiry, logs) });
        }
        (Verdict::Rejected, _) => {
            format!("{id} was rejected by a person, but nothing has replaced it")
        }
        (Verdict::CannotStart, Some(cause)) => format!("{id} cannot start: {cause}"),
        (Verdict::Failing { .. }, Some(cause)) => format!("{id} is failing: {cause}"),
        (Verdict::CannotStart | Verdict::Failing { .. }, None) => {
            format!("{id} has failed, and has not shown yet that it works again")
        }
    };
    let (deadline, outcome) = match probation::next_retry(state, environment, now) {
        Some((other, at)) => (Some(at.max(now)), format!("{other} is tried again")),
        None => (None, format!("{id} stays until it recovers or you deploy another release")),
    };
    let has_failed =
        |id: &ReleaseId| matches!(state.verdict(*id), Verdict::Failing { .. } | Verdict::CannotStart);
    let hint = environment
        .alternatives()
        .find(|other| has_failed(other) && has_failed(&id))
        .map(|other| format!(". Both {id} and {other} have failed, so a dependency is the likely cause"));
    let blocker = format!("a release that works: {problem}{}", hint.unwrap_or_default());
    let way_out = suggested_rollback(state, environment)
        .map_or(logs, |target| WayOut::RollBackTo(environment.id, target));
    Some(Wait { is_problem: true, keep, ..wait(subject, blocker, (deadline, &outcome), way_out) })
}

/// Returns the deployment to suggest as a rollback target: the one whose release is most likely to work.
fn suggested_rollback(state: &ClusterState, environment: &Environment) -> Option<DeploymentId> {
    if state.open_deployments_of(environment.id).next().is_some() {
        return None;
    }
    let current = state.release(environment.current)?;
    let targets =
        next_older_target(state, environment).into_iter().chain(state.rollback_targets(environment));
    let releases = targets.filter_map(|id| Some((id, state.releases.get(&state.deployments.get(&id)?.to)?)));
    // A rollback changes nothing if the releases differ only in what it keeps, such as a database's URL.
    let changes_nothing = |r: &Release| {
        kept::after_request(state, environment, r, None).is_some_and(|r| current.is_equivalent(&r))
    };
    releases
        .filter(|(_, r)| {
            r.id != current.origin()
                && !is_same(state, r, current, RotatedSecrets::Keep)
                && !changes_nothing(r)
        })
        // Among the bad releases, prefer one that an operator has rejected. It may well work, and Temps never
        // returns to it automatically.
        .min_by_key(|(_, release)| (release.verdict.is_bad(), release.verdict != Verdict::Rejected))
        .map(|(id, _)| id)
}

fn for_job(state: &ClusterState, environment: &Environment, name: &str, now: Millis) -> Option<Wait> {
    let (job, subject) = (environment.jobs.get(name)?, WaitSubject::Job(environment.id, name.to_owned()));
    let mut instances = state.instances_in(environment.id).filter(|i| i.job() == Some(name));
    if let Some(stopping) = instances.find(|i| i.occupies_node() && !i.is_active()) {
        return Some(processes::for_exit(state, subject, stopping));
    }
    job.waiting_run()?;
    let reason = place_job(state, environment, name, now).err()?;
    if reason == JobWait::Node {
        return Some(processes::no_node(state, subject, environment, state.live_release(environment)));
    }
    let expiry = match job.running() {
        Some(run) => (Some(run.deadline), "the previous run is stopped"),
        None => (None, "the run starts afterwards"),
    };
    let way_out = WayOut::CancelJob(environment.id, name.to_owned());
    Some(wait(subject, format!("its turn: {}", reason.describe()), expiry, way_out))
}

/// Returns the wait for a release command that is being stopped, or for the command that cleans up after a preview.
fn for_command(state: &ClusterState, environment: &Environment) -> Option<Wait> {
    let subject = WaitSubject::Process(environment.id, RELEASE_PROCESS.to_owned());
    let command =
        state.instances_in(environment.id).find(|i| i.process == RELEASE_PROCESS && i.occupies_node())?;
    if !command.is_active() {
        return Some(processes::for_exit(state, subject, command));
    }
    let expiry = (None, "the preview is removed when the command has exited or timed out");
    command
        .deployment
        .is_none()
        .then(|| wait(subject, "the preview's cleanup", expiry, WayOut::Explain(command.id)))
}

fn for_volumes(state: &ClusterState, environment: &Environment) -> Option<Wait> {
    let (subject, way_out) = (WaitSubject::Volumes(environment.id), WayOut::ShowVolumes(environment.id));
    let set = state.volumes.get(&environment.id)?;
    let task = set.task.as_ref().filter(|task| task.kind != TaskKind::Backup)?;
    let blocker =
        format!("a stage of the {}: {}", task.kind.as_str(), volumes::describe_stage(state, set, task));
    Some(wait(subject, blocker, (None, "if a stage fails, the old volumes stay in use"), way_out))
}

//! Watches an environment's current release until it has passed, and changes the target if it fails.

use std::mem::discriminant;

use super::target::{self, judge};
use super::waits::requests;
use super::{Plan, rollback};
use crate::command::Action;
use crate::databases::failover;
use crate::model::{
    Cause, ClusterState, Environment, Instance, MILLION, Millis, ObservedState, Phase, Probation,
    ProcessFailures, Release, ReleaseId, ReleaseVerdict, TargetChange, WaitSubject,
};
use crate::rollout::analysis::Analysis;
use crate::sort;

/// How long a release must answer its requests to show that it works again, or that a rollback has helped.
const PROOF_TIME: Millis = 10_000;
/// How long failures that are too few for a verdict can extend a probation.
const MAX_DOUBT_TIME: Millis = 60_000;
/// A crash loop is over once no instance has failed for this long after the last restart.
const CRASH_FREE_TIME: Millis = 60_000;
/// The pause before a further attempt with a release that has failed.
const RETRY_PAUSE: Millis = 5 * 60_000;
/// With their backoff, this many crashes take minutes.
const LASTING_CRASHES: u32 = 15;
/// How many attempts follow once each alternative has had one. The pause doubles before each.
const MAX_REPEATS: u32 = 3;
/// The interval of checks that depend on time alone, such as the end of a failover.
pub(super) const CHECK_INTERVAL: Millis = 1_000;

/// Returns the decisions about the current release. Other planning must wait until they are applied.
pub(super) fn plan_probation(
    state: &ClusterState,
    environment: &Environment,
    now: Millis,
    plan: &mut Plan,
) -> Vec<Action> {
    let Some((probation, release)) = watched_release(state, environment) else { return Vec::new() };
    plan.schedule_wakeup(now.saturating_add(CHECK_INTERVAL));
    if failover::affects(state, environment.id, now) {
        return Vec::new();
    }
    let analysis = Analysis::of_probation(probation, release);
    let failure = match release.verdict {
        ReleaseVerdict::Rejected => {
            Some((release.verdict, Cause::Cancelled { actor: "an operator".to_owned() }))
        }
        _ => failure(state, environment, (probation, release), now)
            .and_then(|cause| Some((target::verdict_for(state, release, &cause)?, cause))),
    };
    let Some((verdict, cause)) = failure else {
        let serving_since = probation.until.saturating_sub(release.spec.rollback.watch);
        let has_proof = now >= serving_since.saturating_add(PROOF_TIME) && analysis.has_succeeded(now);
        let has_ended = now >= probation.until
            && (!analysis.is_doubtful(now)
                || !release.verdict.is_bad() && now >= probation.until.saturating_add(MAX_DOUBT_TIME));
        let next = match release.verdict {
            _ if !is_complete(state, environment, release) => None,
            ReleaseVerdict::Good | ReleaseVerdict::Unproven
                if is_being_restored(state, environment, release) =>
            {
                None
            }
            ReleaseVerdict::Good => (has_proof || has_ended).then_some(ReleaseVerdict::Good),
            ReleaseVerdict::Unproven => has_ended.then_some(ReleaseVerdict::Good),
            ReleaseVerdict::CannotStart => Some(ReleaseVerdict::Unproven),
            ReleaseVerdict::Failing { .. }
                if requests::failing_edges(state, environment).next().is_some() =>
            {
                None
            }
            ReleaseVerdict::Failing { .. } => {
                // Nothing checks a home page again, so time shows nothing unless another release has failed too.
                let status = environment.archives.get(&release.id).and_then(|archive| archive.home_status);
                let needs_proof =
                    status >= Some(500) && !environment.alternatives().any(|id| state.verdict(id).is_bad());
                (has_proof || has_ended && !needs_proof).then_some(ReleaseVerdict::Unproven)
            }
            ReleaseVerdict::Rejected => None,
        };
        return next.map(|verdict| judge(release.id, verdict, None)).into_iter().collect();
    };
    let alternatives = alternatives(state, environment, (probation, release), verdict);
    let is_news =
        probation.cause.as_deref().is_none_or(|known| differs((known, release.verdict), (&cause, verdict)));
    let retry =
        next_retry(state, environment, now).filter(|(_, at)| !is_news && verdict.is_down() && now >= *at);
    let change = target::better_target(state, verdict, &alternatives, probation.may_return)
        .or(retry.map(|(id, _)| (id, TargetChange::Retry)));
    let judgement = (is_news || change.is_some()).then(|| judge(release.id, verdict, Some(cause.clone())));
    let retarget = change.map(|(to, change)| Action::Retarget { from: release.id, to, change, cause });
    judgement.into_iter().chain(retarget).collect()
}

/// Returns the releases for which the current one may be left, given its bad verdict. Temps goes back once: after that,
/// it leaves a release only if that is down.
fn alternatives<'a>(
    state: &'a ClusterState,
    environment: &Environment,
    (probation, release): (&Probation, &Release),
    verdict: ReleaseVerdict,
) -> Vec<&'a Release> {
    let has_gone_back = probation.may_return || environment.alternatives().any(|id| id > release.origin());
    if has_gone_back && !verdict.is_down() {
        Vec::new()
    } else {
        target::alternatives(state, environment, release)
    }
}

/// Whether two failures differ by more than the noise of a measurement.
fn differs(a: (&Cause, ReleaseVerdict), b: (&Cause, ReleaseVerdict)) -> bool {
    match (a, b) {
        ((Cause::Traffic { finding: a }, _), (Cause::Traffic { finding: b }, _))
            if a.verdict != b.verdict =>
        {
            true
        }
        _ if discriminant(a.0) != discriminant(b.0) => true,
        ((_, ReleaseVerdict::Failing { severity: a }), (_, ReleaseVerdict::Failing { severity: b })) => {
            a.abs_diff(b) > MILLION / 10
        }
        _ => a.1 != b.1,
    }
}

/// Returns the release on probation, unless it is not meant to run now.
pub(super) fn watched_release<'a>(
    state: &'a ClusterState,
    environment: &'a Environment,
) -> Option<(&'a Probation, &'a Release)> {
    let (probation, release) = (environment.probation.as_deref()?, state.release(environment.current)?);
    let is_replaced = state.active_deployment(environment.id).is_some_and(|d| {
        let keeps_old =
            d.progress.values().any(|p| p.steps.get(p.current_step).is_some_and(|s| s.keep_old > 0));
        d.phase == Phase::Watching || d.phase == Phase::Stepping && (d.is_rollback() || !keeps_old)
    });
    let is_replaced = is_replaced || state.queued_deployment(environment.id).is_some_and(|d| d.is_rollback());
    (environment.status.is_active() && !is_replaced && !crate::volumes::is_held(state, environment.id))
        .then_some((probation, release))
}

/// Returns the alternative that is tried again if the current release does not recover, and when.
///
/// Two releases that fail at the same time say nothing about which of them works once the common cause has ended. But
/// an attempt can fail requests, so it is made only while there is little to lose, and only if it can be undone.
pub(super) fn next_retry(
    state: &ClusterState,
    environment: &Environment,
    now: Millis,
) -> Option<(ReleaseId, Millis)> {
    let (probation, release) = watched_release(state, environment)?;
    // A rejected release that has to stop for the attempt cannot come back, so its failure must have lasted.
    let has_been_down = |cause: Cause| {
        target::verdict_for(state, release, &cause).is_some_and(ReleaseVerdict::is_down)
            && has_lasted(state, release, &cause, now)
    };
    if !release.verdict.is_down()
        || release.verdict == ReleaseVerdict::Rejected
            && !failure(state, environment, (probation, release), now).is_some_and(has_been_down)
        || !state.can_start(release.id) && target::routed_instances(state, release).next().is_some()
        || state.open_deployments_of(environment.id).next().is_some()
    {
        return None;
    }
    let mut alternatives = alternatives(state, environment, (probation, release), release.verdict);
    alternatives.retain(|r| r.verdict != ReleaseVerdict::Rejected);
    let next = alternatives.first()?;
    let repeats = probation.retries.saturating_add(1).saturating_sub(u32::try_from(alternatives.len()).ok()?);
    (repeats <= MAX_REPEATS).then(|| (next.id, probation.since.saturating_add(RETRY_PAUSE << repeats)))
}

/// Whether a failure has outlasted a reboot, a repair or a short outage of a dependency.
fn has_lasted(state: &ClusterState, release: &Release, cause: &Cause, now: Millis) -> bool {
    if let Cause::Traffic { finding } = cause {
        return finding.window >= Some(RETRY_PAUSE);
    }
    let has_waited = |process: &String| {
        let record = state.waits.get(&WaitSubject::Process(release.environment, process.clone()));
        record.is_some_and(|record| now >= record.since.saturating_add(RETRY_PAUSE))
    };
    matches!(cause, Cause::CrashLoop { crashes, .. } if *crashes >= LASTING_CRASHES)
        || release.spec.processes.keys().filter(|name| target::is_essential(release, name)).any(has_waited)
}

/// Returns how the release fails now. Single instances that fail are left to the repair.
fn failure(
    state: &ClusterState,
    environment: &Environment,
    (probation, release): (&Probation, &Release),
    now: Millis,
) -> Option<Cause> {
    let mut processes: Vec<_> = wanted_processes(environment, release).collect();
    sort::by_key(&mut processes, |process| !target::is_essential(release, process));
    let process_failure = |process: &&str| {
        let instances: Vec<_> =
            state.instances_of(environment.id, process).filter(|i| i.release == release.id).collect();
        let failures = environment.failures_of(release.id, process);
        let has_crash_loop = |f: &&ProcessFailures| {
            f.crashes >= release.spec.rollback.crash_limit && now < f.retry_at.saturating_add(CRASH_FREE_TIME)
        };
        if let Some(failures) = failures.filter(has_crash_loop) {
            return Some(rollback::crash_loop(failures.crashes, instances.iter().copied()));
        }
        let active = || instances.iter().copied().filter(|i| i.is_active());
        let is_late = |i: &Instance| now >= i.created_at.saturating_add(release.spec.deploy.deadline);
        let is_promising = |i: &Instance| {
            i.observed == ObservedState::Ready || i.observed < ObservedState::Ready && !is_late(i)
        };
        if active().any(is_promising) {
            return None;
        }
        if let Some(late) = active().find(|i| i.observed < ObservedState::Ready) {
            return Some(rollback::missed_deadline(state, release, late));
        }
        // One failure may be due to its node, so its replacement decides. A failed check takes too long to repeat.
        let failed_starts = failures.map_or(0, |f| f.failed_starts.values().sum::<u32>());
        let is_conclusive = |i: &&&Instance| !i.excused && failed_starts > u32::from(!i.is_active());
        instances.iter().rev().filter(is_conclusive).find_map(|i| rollback::failure_of(release, i))
    };
    // The state of a worker says little while the HTTP process is still starting.
    let (first, others) = processes.split_first()?;
    process_failure(first)
        .or_else(|| Analysis::of_probation(probation, release).breach(now, Some(probation.until)))
        .or_else(|| others.iter().filter(|_| is_serving(state, release, first)).find_map(process_failure))
}

fn wanted_processes<'a>(environment: &'a Environment, release: &'a Release) -> impl Iterator<Item = &'a str> {
    let names = release.spec.processes.keys().map(String::as_str);
    names.filter(|name| environment.instance_count(&release.spec, name) > 0)
}

fn is_serving(state: &ClusterState, release: &Release, process: &str) -> bool {
    state
        .instances_in(release.environment)
        .any(|i| i.release == release.id && i.process == process && i.is_serving())
}

/// Whether every process serves, and no longer needs the instances of another release.
fn is_complete(state: &ClusterState, environment: &Environment, release: &Release) -> bool {
    let is_rolling_out = state.active_deployment(environment.id).is_some_and(|d| d.phase != Phase::Reverting);
    let mut others = state.instances_in(environment.id).filter(|i| i.release != release.id);
    wanted_processes(environment, release).all(|process| is_serving(state, release, process))
        && (is_rolling_out || !others.any(Instance::is_serving))
}

/// Whether a rollback to the release still lacks instances. If they cannot start, its alternatives are needed.
fn is_being_restored(state: &ClusterState, environment: &Environment, release: &Release) -> bool {
    let lacks_instances = |process: &str| {
        let instances = state.instances_of(environment.id, process);
        instances.filter(|i| i.release == release.id && i.is_serving()).count()
            < environment.instance_count(&release.spec, process) as usize
    };
    state.active_deployment(environment.id).is_some_and(|d| d.phase == Phase::Reverting)
        && wanted_processes(environment, release).any(lacks_instances)
}

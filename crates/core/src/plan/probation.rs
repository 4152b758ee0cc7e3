//! Watches an environment's current release until it passes its probation. If the release fails, selects
//! another release to run.

use std::mem::discriminant;

use super::target::{self, judge};
use super::waits::requests;
use super::{Plan, rollback};
use crate::backoff;
use crate::command::Action;
use crate::databases::failover;
use crate::model::{
    Cause, ClusterState, Environment, Instance, MILLION, Millis, ObservedState, Phase, Probation,
    ProcessFailures, Release, ReleaseId, ReleaseVerdict, TargetChange, WaitSubject,
};
use crate::rollout::analysis::Analysis;
use crate::sort;

/// How long a recovered release, or the target of a rollback, must answer requests successfully before it
/// counts as working.
const PROOF_TIME: Millis = 10_000;
/// Maximum extension of a probation whose result is unclear: the release's failure rate is too high to pass,
/// but too low to mark the release as failing.
const MAX_DOUBT_TIME: Millis = 60_000;
/// A crash loop is over once no instance has failed for this long after the last restart.
const CRASH_FREE_TIME: Millis = 60_000;
/// Delay before a release that has failed is tried again.
const RETRY_PAUSE: Millis = 5 * 60_000;
/// Number of crashes after which a crash loop is considered persistent. With the restart backoff, this many
/// crashes take several minutes.
const LASTING_CRASHES: u32 = 15;
/// Number of further retries after every candidate release has been tried once. The delay doubles before each
/// retry.
const MAX_REPEATS: u32 = 3;
/// Polling interval for conditions that change with time alone, such as the end of a failover.
pub(super) const CHECK_INTERVAL: Millis = 1_000;

/// Returns the actions that judge or replace the release on probation. The rest of the environment's planning
/// must wait until these actions are applied.
pub(super) fn plan_probation(
    state: &ClusterState,
    environment: &Environment,
    now: Millis,
    plan: &mut Plan,
) -> Vec<Action> {
    let Some((probation, release)) = watched_release(state, environment) else { return Vec::new() };
    plan.schedule_wakeup(now.saturating_add(CHECK_INTERVAL));
    if failover::affects_requests(state, environment.id, now) {
        return Vec::new();
    }
    let failure = match release.verdict {
        ReleaseVerdict::Rejected => {
            Some((release.verdict, Cause::Cancelled { actor: "an operator".to_owned() }))
        }
        _ => failure(state, environment, (probation, release), now),
    };
    let Some((verdict, cause)) = failure else {
        let next = better_verdict(state, environment, (probation, release), now);
        return next.map(|verdict| judge(release.id, verdict, None)).into_iter().collect();
    };
    let is_known = |known: &Cause| is_alike((known, release.verdict), (&cause, verdict));
    let is_new_failure = !probation.cause.as_deref().is_some_and(is_known);
    // Roll back automatically only once. After that, switch releases only if the current one is down.
    let has_gone_back = probation.may_return || environment.alternatives().any(|id| id > release.origin());
    let mut change = None;
    if verdict.is_down() || !has_gone_back {
        let alternatives = target::alternatives(state, environment, release);
        change = target::better_target(state, verdict, &alternatives, probation.may_return);
    }
    if change.is_none() && !is_new_failure && verdict.is_down() {
        let retry = next_retry(state, environment, now).filter(|(_, at)| now >= *at);
        change = retry.map(|(id, _)| (id, TargetChange::Retry));
    }
    let judgement =
        (is_new_failure || change.is_some()).then(|| judge(release.id, verdict, Some(cause.clone())));
    let retarget = change.map(|(to, change)| Action::Retarget { from: release.id, to, change, cause });
    judgement.into_iter().chain(retarget).collect()
}

/// Returns the next better verdict for a release that is no longer failing, once it has worked for long
/// enough. A bad verdict becomes `Unproven`, and `Unproven` becomes `Good`.
fn better_verdict(
    state: &ClusterState,
    environment: &Environment,
    (probation, release): (&Probation, &Release),
    now: Millis,
) -> Option<ReleaseVerdict> {
    let analysis = Analysis::of_probation(probation, release);
    let is_doubtful = analysis.is_doubtful(now);
    let proof_at = probation.until.saturating_sub(release.spec.rollback.watch).saturating_add(PROOF_TIME);
    let has_proof = now >= proof_at && analysis.has_enough_successes() && !is_doubtful;
    let has_ended = now >= probation.until && !is_doubtful
        || now >= probation.until.saturating_add(MAX_DOUBT_TIME) && !release.verdict.is_bad();
    let is_due = match release.verdict {
        ReleaseVerdict::Good => has_proof || has_ended,
        ReleaseVerdict::Unproven => has_ended,
        ReleaseVerdict::Failing { .. } => {
            (has_proof || has_ended) && requests::failing_edges(state, environment).next().is_none()
        }
        ReleaseVerdict::CannotStart => true,
        ReleaseVerdict::Rejected => false,
    };
    let next = if release.verdict.is_bad() { ReleaseVerdict::Unproven } else { ReleaseVerdict::Good };
    (is_due && is_complete(state, environment, release)).then_some(next)
}

/// Whether two failures are of the same kind, and their severities differ only by measurement noise.
fn is_alike(a: (&Cause, ReleaseVerdict), b: (&Cause, ReleaseVerdict)) -> bool {
    use ReleaseVerdict::Failing;
    let finding =
        |cause: &Cause| if let Cause::Traffic { finding } = cause { Some(finding.verdict) } else { None };
    let is_same_kind = discriminant(a.0) == discriminant(b.0) && finding(a.0) == finding(b.0);
    match (a.1, b.1) {
        (Failing { severity: a }, Failing { severity: b }) => is_same_kind && a.abs_diff(b) <= MILLION / 10,
        (a, b) => is_same_kind && a == b,
    }
}

/// Returns the probation and its release. Returns `None` while the release is not meant to run, for example
/// because the environment is stopped or a deployment is replacing the release.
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

/// Returns the release to retry if the current release does not recover, and the time of that retry.
///
/// Retrying is useful because two releases may have failed from a common cause that has since gone away. A
/// retry can itself make requests fail, so it happens only while the current release is down. It must also be
/// possible to switch back to the current release.
pub(super) fn next_retry(
    state: &ClusterState,
    environment: &Environment,
    now: Millis,
) -> Option<(ReleaseId, Millis)> {
    let (probation, release) = watched_release(state, environment)?;
    // If an operator has rejected the current release, switch away only after a persistent failure. A
    // rejected release is never restarted, so the switch cannot be undone.
    let has_been_down =
        |(verdict, cause)| ReleaseVerdict::is_down(verdict) && has_lasted(state, release, &cause, now);
    if !release.verdict.is_down()
        || release.verdict == ReleaseVerdict::Rejected
            && !failure(state, environment, (probation, release), now).is_some_and(has_been_down)
        || !state.can_start(release.id) && target::routed_instances(state, release).next().is_some()
        || state.open_deployments_of(environment.id).next().is_some()
    {
        return None;
    }
    let mut alternatives = target::alternatives(state, environment, release);
    alternatives.retain(|r| r.verdict != ReleaseVerdict::Rejected);
    let next = alternatives.first()?;
    let repeats = probation.retries.saturating_add(1).saturating_sub(u32::try_from(alternatives.len()).ok()?);
    let pause = backoff::delay(RETRY_PAUSE, Millis::MAX, repeats);
    (repeats <= MAX_REPEATS).then_some((next.id, probation.since.saturating_add(pause)))
}

/// Whether a failure has lasted too long to be explained by a reboot, a repair or a short outage of a
/// dependency.
fn has_lasted(state: &ClusterState, release: &Release, cause: &Cause, now: Millis) -> bool {
    if let Cause::Traffic { finding } = cause {
        return finding.window >= Some(RETRY_PAUSE);
    }
    let has_waited = |process: &String| {
        let record = state.waits.get(&WaitSubject::Process(release.environment, process.clone()));
        record.is_some_and(|record| now >= record.since.saturating_add(RETRY_PAUSE))
    };
    matches!(cause, Cause::CrashLoop { crashes, .. } if *crashes >= LASTING_CRASHES)
        || release.spec.processes.keys().filter(|name| release.is_essential(name)).any(has_waited)
}

/// Returns the verdict and the cause if the release is failing now. Failures of single instances are ignored, because
/// those are simply replaced.
fn failure(
    state: &ClusterState,
    environment: &Environment,
    (probation, release): (&Probation, &Release),
    now: Millis,
) -> Option<(ReleaseVerdict, Cause)> {
    let mut processes: Vec<_> = wanted_processes(environment, release).collect();
    sort::by_key(&mut processes, |process| !release.is_essential(process));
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
        // Require two failed starts before blaming the release, because the first may be the node's fault.
        // One failure is enough for an instance that still runs but fails its health check: waiting for a
        // second attempt would take too long.
        let failed_starts = failures.map_or(0, |f| f.failed_starts.values().sum::<u32>());
        let is_conclusive = |i: &&&Instance| !i.excused && failed_starts > u32::from(!i.is_active());
        instances.iter().rev().filter(is_conclusive).find_map(|i| rollback::failure_of(release, i))
    };
    // Check the workers only once the HTTP process serves, because their state means little until then.
    let (first, others) = processes.split_first()?;
    let analysis = Analysis::of_probation(probation, release);
    let cause = process_failure(first)
        .or_else(|| analysis.breach(now, Some(probation.until)))
        .or_else(|| analysis.home_page_failure(state, environment.id))
        .or_else(|| {
            others.iter().filter(|_| serving_count(state, release, first) > 0).find_map(process_failure)
        })?;
    Some((target::verdict_for(state, release, &cause)?, cause))
}

fn wanted_processes<'a>(environment: &'a Environment, release: &'a Release) -> impl Iterator<Item = &'a str> {
    let names = release.spec.processes.keys().map(String::as_str);
    names.filter(|name| environment.instance_count(&release.spec, name) > 0)
}

fn serving_count(state: &ClusterState, release: &Release, process: &str) -> usize {
    let instances = state.instances_of(release.environment, process);
    instances.filter(|i| i.release == release.id && i.is_serving()).count()
}

/// Whether every process of `release` is serving, so that the environment no longer depends on another
/// release's instances.
fn is_complete(state: &ClusterState, environment: &Environment, release: &Release) -> bool {
    let phase = state.active_deployment(environment.id).map(|d| d.phase);
    // During a rollback, require all instances to serve before the probation ends. If some instances cannot
    // start, the probation is still needed to switch to another release.
    let needs_all = phase == Some(Phase::Reverting) && !release.verdict.is_bad();
    let needed = |process| if needs_all { environment.instance_count(&release.spec, process) } else { 1 };
    let mut others = state.instances_in(environment.id).filter(|i| i.release != release.id);
    wanted_processes(environment, release)
        .all(|name| serving_count(state, release, name) >= needed(name) as usize)
        && (phase.is_some_and(|phase| phase != Phase::Reverting) || !others.any(Instance::is_serving))
}

//! Watches an environment's current release until it passes its probation. If the release fails, selects
//! another release to run.

use std::mem::discriminant;

use super::Plan;
use super::judge::{CHECK_INTERVAL, Judgement, Record, Watch};
use super::target::{self, record_verdict};
use crate::backoff;
use crate::command::Action;
use crate::model::{
    Cause, ClusterState, Environment, MILLION, Millis, Phase, Probation, Release, ReleaseId, TargetChange,
    Verdict, WaitSubject,
};

/// Delay before a release that has failed is tried again.
const RETRY_PAUSE: Millis = 5 * 60_000;
/// Number of crashes after which a crash loop is considered persistent. With the restart backoff, this many
/// crashes take several minutes.
const LASTING_CRASHES: u32 = 15;
/// Number of further retries after every candidate release has been tried once. The delay doubles before each
/// retry.
const MAX_REPEATS: u32 = 3;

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
    let cause = match Watch::new(state, environment, release, Record::Probation(probation), now).judge() {
        Judgement::Wait => return Vec::new(),
        Judgement::Pass if release.verdict.is_bad() => {
            return vec![record_verdict(release.id, Verdict::Unproven, None)];
        }
        Judgement::Pass => return vec![record_verdict(release.id, Verdict::Good, None)],
        Judgement::Fail(cause) => cause,
    };
    let verdict = target::verdict_for(state, release, &cause).unwrap_or(release.verdict);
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
    let judgement = (is_new_failure || change.is_some())
        .then(|| record_verdict(release.id, verdict, Some(cause.clone())));
    let retarget = change.map(|(to, change)| Action::Retarget { from: release.id, to, change, cause });
    judgement.into_iter().chain(retarget).collect()
}

/// Whether two failures are of the same kind, and their severities differ only by measurement noise.
fn is_alike(a: (&Cause, Verdict), b: (&Cause, Verdict)) -> bool {
    use Verdict::Failing;
    let finding =
        |cause: &Cause| if let Cause::Traffic { finding } = cause { Some(finding.conclusion) } else { None };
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
    let has_been_down = |cause: Cause| {
        target::verdict_for(state, release, &cause).is_some_and(Verdict::is_down)
            && has_lasted(state, release, &cause, now)
    };
    if !release.verdict.is_down()
        || release.verdict == Verdict::Rejected
            && !Watch::new(state, environment, release, Record::Probation(probation), now)
                .failure()
                .is_some_and(has_been_down)
        || !state.can_start(release.id) && target::routed_instances(state, release).next().is_some()
        || state.open_deployments_of(environment.id).next().is_some()
    {
        return None;
    }
    let mut alternatives = target::alternatives(state, environment, release);
    alternatives.retain(|r| r.verdict != Verdict::Rejected);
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

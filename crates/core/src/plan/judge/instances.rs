//! Finds the failures of instances that count against their release. One failed instance fails a deployment. On
//! probation, single instances are simply replaced, and only a whole process can fail.

use crate::databases::failover;
use crate::model::{
    Cause, ClusterState, Deployment, Environment, Exit, Instance, Millis, ObservedState, ProcessFailures,
    RELEASE_PROCESS, Release,
};
use crate::rollout::strategy::limits;

/// A crash loop is over once no instance has failed for this long after the last restart.
const CRASH_FREE_TIME: Millis = 60_000;
/// How long a crash counts as part of a crash loop. This is longer than the maximum restart backoff, so the
/// last crash still counts while its restart is pending.
const RECENT: Millis = 120_000;

/// Returns a cause if the new instances exit or fail their health checks.
pub(in crate::plan) fn instance_failure(
    state: &ClusterState,
    deployment: &Deployment,
    release: &Release,
    now: Millis,
) -> Option<Cause> {
    let is_failing_over = failover::affects(state, deployment.environment, now);
    let is_excused = |i: &Instance| {
        i.excused
            || i.was_ready && is_failing_over
            || may_recover(state, deployment, i, now)
            || is_shared_failure(state, deployment, i)
    };
    let has_crash_loop = deployment.crashes >= release.spec.rollback.crash_limit;
    let failure =
        new_instances(state, deployment).find_map(|i| failure_of(release, i).filter(|_| !is_excused(i)));
    failure
        .or_else(|| has_crash_loop.then(|| crash_loop(deployment.crashes, new_instances(state, deployment))))
}

/// Returns a cause if a process of a release on probation keeps crashing, or has no instance that may work.
pub(super) fn process_failure(
    state: &ClusterState,
    environment: &Environment,
    release: &Release,
    process: &str,
    now: Millis,
) -> Option<Cause> {
    let instances: Vec<_> =
        state.instances_of(environment.id, process).filter(|i| i.release == release.id).collect();
    let failures = environment.failures_of(release.id, process);
    let has_crash_loop = |f: &&ProcessFailures| {
        f.crashes >= release.spec.rollback.crash_limit
            && now < f.retry_at.saturating_add(CRASH_FREE_TIME)
            // Failed health checks continue the backoff too, but they are another failure.
            && instances.iter().any(|i| has_just_crashed(state, i))
    };
    if let Some(failures) = failures.filter(has_crash_loop) {
        return Some(crash_loop(failures.crashes, instances.iter().copied()));
    }
    let active = || instances.iter().copied().filter(|i| i.is_active());
    let is_late = |i: &Instance| now >= i.created_at.saturating_add(release.spec.deploy.deadline);
    let is_promising =
        |i: &Instance| i.observed == ObservedState::Ready || i.observed < ObservedState::Ready && !is_late(i);
    if active().any(is_promising) {
        return None;
    }
    if let Some(late) = active().find(|i| i.observed < ObservedState::Ready) {
        return Some(missed_deadline(state, release, late));
    }
    // Require two failed starts before blaming the release, because the first may be the node's fault.
    // One failure is enough for an instance that still runs but fails its health check: waiting for a
    // second attempt would take too long.
    let failed_starts = failures.map_or(0, |f| f.failed_starts.values().sum::<u32>());
    let is_conclusive = |i: &&&Instance| !i.excused && failed_starts > u32::from(!i.is_active());
    instances.iter().rev().filter(is_conclusive).find_map(|i| failure_of(release, i))
}

/// Returns the instances of the new release that the deployment has started, except for its release command.
pub(in crate::plan) fn new_instances<'a>(
    state: &'a ClusterState,
    deployment: &'a Deployment,
) -> impl DoubleEndedIterator<Item = &'a Instance> {
    let instances = state.instances_created_by(deployment.id).filter(|i| i.release == deployment.to);
    instances.filter(|i| i.process != RELEASE_PROCESS)
}

/// Whether the deployment must not end yet, because some of its instances may still recover.
pub(super) fn awaits_recovery(state: &ClusterState, deployment: &Deployment, now: Millis) -> bool {
    new_instances(state, deployment).any(|i| may_recover(state, deployment, i, now))
}

/// Whether an instance fails its health check, but may only need time to recover from the loss of a database's copy.
/// Without surge it gets no time, because it would be stopped before a replacement has shown that the release works.
fn may_recover(state: &ClusterState, deployment: &Deployment, instance: &Instance, now: Millis) -> bool {
    instance.was_ready
        && instance.is_unhealthy()
        && state.releases.get(&instance.release).is_some_and(|r| limits(&r.spec, &instance.process).surge > 0)
        && deployment.watch_until.is_none_or(|end| now < end.saturating_add(failover::MAX_FAILOVER_TIME))
        && failover::has_just_lost_copy(state, deployment.environment, now)
}

/// Returns a cause if an instance exited before it was healthy, or fails its health check.
pub(in crate::plan) fn failure_of(release: &Release, instance: &Instance) -> Option<Cause> {
    if instance.lost {
        return None;
    }
    if let Some(exit) = crash_exit(instance).filter(|_| !instance.was_ready) {
        return Some(Cause::Exited {
            instance: instance.id,
            node: instance.node,
            exit_reason: exit.describe(),
            log_tail: exit.log_tail.clone(),
        });
    }
    instance.is_unhealthy().then(|| Cause::Unhealthy {
        instance: instance.id,
        node: instance.node,
        failures: release.spec.health.unhealthy_threshold,
        last_check: instance.last_check.clone().unwrap_or_else(|| "none".to_owned()),
        log_tail: instance.log_tail.clone(),
    })
}

fn crash_loop<'a>(crashes: u32, instances: impl DoubleEndedIterator<Item = &'a Instance>) -> Cause {
    let last_crash = instances.filter_map(crash_exit).next_back();
    Cause::CrashLoop {
        crashes,
        exit_reason: last_crash.map_or_else(|| "unknown".to_owned(), Exit::describe),
        log_tail: last_crash.map(|e| e.log_tail.clone()).unwrap_or_default(),
    }
}

pub(in crate::plan) fn missed_deadline(
    state: &ClusterState,
    release: &Release,
    instance: &Instance,
) -> Cause {
    let last_check = instance.last_check.as_deref().unwrap_or("nothing reported");
    Cause::Deadline {
        timeout: release.spec.deploy.deadline,
        waiting_for: format!("{} on {} ({last_check})", instance.id, state.node_name(instance.node)),
        log_tail: instance.log_tail.clone(),
    }
}

/// Whether a previously healthy instance is failing while the previous release is failing too. This suggests
/// a broken shared dependency rather than a bad release. If the failure persists, the deployment still ends
/// at its deadline.
fn is_shared_failure(state: &ClusterState, deployment: &Deployment, instance: &Instance) -> bool {
    let mut old_instances = state
        .instances_of(deployment.environment, &instance.process)
        .filter(|i| Some(i.release) == deployment.from && i.release != deployment.to && i.is_active());
    instance.was_ready && old_instances.any(|i| i.observed == ObservedState::Unready)
}

pub(in crate::plan) fn has_just_crashed(state: &ClusterState, instance: &Instance) -> bool {
    crash_exit(instance).is_some()
        && instance.stopped_at.is_none_or(|at| state.clock < at.saturating_add(RECENT))
}

/// Returns the instance's exit status if the instance crashed.
fn crash_exit(instance: &Instance) -> Option<&Exit> {
    instance.exit.as_ref().filter(|exit| exit.is_crash())
}

//! Chooses which release should run when the target release fails, by comparing the releases' verdicts. See
//! docs/design/verdicts.md.

use std::cmp::Reverse;

use super::judge::instances::has_just_crashed;
use super::placement::candidate_nodes;
use crate::command::Action;
use crate::model::{
    Cause, ClusterState, Conclusion, Deployment, DeploymentKind, Environment, Instance, MILLION, Phase,
    Release, ReleaseId, Schema, TargetChange, Verdict,
};
use crate::rollout::analysis::Analysis;
use crate::rollout::{kept, schema, smoke_test};
use crate::routing::routes::{guard, is_as_strict};
use crate::routing::{moved_domains, shared_hosts};

/// The severity of a failure in which most requests still succeed, such as slow responses or a broken worker.
pub(super) const MINOR: u64 = MILLION / 4;
/// The severity of a crash loop of the HTTP process.
const MAJOR: u64 = MILLION / 2;

/// Returns the actions that follow when a deployment's release has failed or was cancelled.
pub(super) fn leave_deployment(
    state: &ClusterState,
    environment: &Environment,
    deployment: &Deployment,
    cause: Cause,
) -> Vec<Action> {
    let revert = Action::Revert { deployment: deployment.id, cause: cause.clone() };
    let Some(failed) = state.releases.get(&deployment.to) else {
        return vec![revert];
    };
    // Record no verdict while the smoke test is pending, so that the release is abandoned. A release with a
    // verdict may be retried, and this one would then get traffic without having passed the test.
    let verdict =
        verdict_for(state, failed, &cause).filter(|_| smoke_test::pending(state, deployment).is_none());
    let mut actions: Vec<_> =
        verdict.map(|verdict| record_verdict(failed.id, verdict, None)).into_iter().collect();
    let target = match verdict {
        _ if deployment.phase < Phase::Stepping => None,
        Some(verdict) => target_after(state, environment, deployment, (failed, verdict)),
        None => deployment.from,
    };
    let is_kept = verdict.is_some() && target == Some(failed.id);
    let change = if is_kept { TargetChange::Return } else { TargetChange::Rollback };
    actions.extend(target.map(|to| Action::Retarget { from: failed.id, to, change, cause }));
    actions.extend((!is_kept).then_some(revert));
    actions
}

pub(super) fn record_verdict(release: ReleaseId, verdict: Verdict, cause: Option<Cause>) -> Action {
    Action::Judge { release, verdict, cause }
}

/// Returns the release that should run after a deployment has failed. This can be the failed release itself,
/// if no other release is better.
fn target_after(
    state: &ClusterState,
    environment: &Environment,
    deployment: &Deployment,
    (failed, verdict): (&Release, Verdict),
) -> Option<ReleaseId> {
    if deployment.no_rollback && deployment.phase == Phase::Watching {
        return Some(failed.id);
    }
    let alternatives = alternatives(state, environment, failed);
    let previous = alternatives.iter().find(|r| Some(r.id) == deployment.from);
    let is_replacing = deployment.kind == DeploymentKind::Deploy && deployment.phase == Phase::Stepping;
    // Go back to the previous release if its instances still run, because that has no risk.
    let still_runs = |r: &Release| is_replacing && routed_instances(state, r).next().is_some();
    // Also go back to the previous release if it has served well, even if its verdict is still `Unproven`.
    // The last proven release is used only if this rollback fails too, because it may be much older and lack
    // rotated secrets.
    let has_served_well = |r: &Release| {
        r.verdict == Verdict::Unproven
            && Analysis::of_deployment(deployment, &r.spec.rollback).has_sound_baseline()
    };
    if previous.is_some_and(|r| still_runs(r) || has_served_well(r)) {
        return deployment.from;
    }
    // If no alternative is clearly better, keep the failed release. It may have been deployed because the
    // older releases fail too.
    let better = better_target(state, verdict, &alternatives, false).map(|(id, _)| id);
    if better.is_none() && is_replacing && !state.has_served(failed) {
        let is_rejected = previous.is_some_and(|r| r.verdict == Verdict::Rejected);
        return if is_rejected { Some(failed.id) } else { deployment.from };
    }
    better.or(Some(failed.id)).filter(|_| deployment.from.is_some() || !is_replacing)
}

/// Returns the release from `alternatives` that should replace the failing target release. `verdict` is the
/// target's verdict. An alternative must normally be healthier than the target. If `may_return` is set, it
/// may also have failed about as badly.
pub(super) fn better_target(
    state: &ClusterState,
    verdict: Verdict,
    alternatives: &[&Release],
    may_return: bool,
) -> Option<(ReleaseId, TargetChange)> {
    let cannot_start = verdict == Verdict::CannotStart;
    let is_better = |other: &&&Release| match (other.verdict, verdict) {
        (Verdict::Good | Verdict::Unproven, _) => true,
        // Treat severities within 25% of each other as a tie, because they were measured at different times.
        (Verdict::Failing { severity: theirs }, Verdict::Failing { severity }) => {
            may_return && severity >= theirs - theirs / 4 || severity / 3 > theirs
        }
        (Verdict::Failing { .. }, _) => cannot_start,
        (Verdict::CannotStart, _) => {
            cannot_start && (may_return || routed_instances(state, other).any(Instance::is_serving))
        }
        // A rejected release is never started again. It qualifies only if it still runs and its replacement cannot
        // start.
        (Verdict::Rejected, _) => cannot_start && routed_instances(state, other).next().is_some(),
    };
    // Rank a release last if it could not start and has no instance left that receives requests.
    let is_useless =
        |r: &Release| r.verdict == Verdict::CannotStart && routed_instances(state, r).next().is_none();
    let best =
        alternatives.iter().filter(is_better).min_by_key(|r| (is_useless(r), r.verdict, Reverse(r.id)))?;
    Some((best.id, if best.verdict.is_bad() { TargetChange::Return } else { TargetChange::Rollback }))
}

/// Returns the releases that could run in place of `failed`, the least recently tried first.
pub(super) fn alternatives<'a>(
    state: &'a ClusterState,
    environment: &Environment,
    failed: &Release,
) -> Vec<&'a Release> {
    // If no instance of the failed release receives traffic, also consider every release that has such an
    // instance.
    let is_down = routed_instances(state, failed).next().is_none();
    let routed = state.instances_in(environment.id).filter(|i| is_down && i.is_routed());
    let active = state.active_deployment(environment.id);
    // While a release command runs, a candidate must also support the database schema that the command is
    // migrating to.
    let migrating = active.filter(|d| d.phase <= Phase::Releasing && !d.contracts_schema);
    let next_schema = state.release(migrating.map(|d| d.to)).and_then(|r| r.spec.schema);
    let upcoming = active.filter(|d| d.phase != Phase::Reverting).map(|d| d.to);
    let has_node = |release: &Release| candidate_nodes(state, environment, release).next().is_some();
    // Before log format 23, a rollback does not keep the domains, the access rules and the volumes.
    let keeps_all = state.format().rolls_back_only_code();
    let can_run = |release: &&Release| {
        let supports_next = |schema: Schema| next_schema.is_none_or(|n| schema.max >= n.provides);
        schema::is_compatible(environment, release)
            && release.spec.schema.is_none_or(supports_next)
            && (environment.current == Some(release.id)
                || state.can_start(release.id) && (keeps_all || has_no_host_conflict(state, release, failed)))
            && !is_duplicate(state, environment, failed, release)
            && match keeps_all {
                true => keeps_volumes(state, environment, failed, release),
                false => keeps_protections(state, environment, release),
            }
            && (has_node(release) || !has_node(failed) || routed_instances(state, release).next().is_some())
    };
    let mut releases = Vec::<&Release>::new();
    for id in environment.alternatives().chain(environment.current).chain(routed.map(|i| i.release)) {
        if id != failed.id && Some(id) != upcoming && releases.iter().all(|known| known.id != id) {
            releases.extend(state.releases.get(&id).filter(can_run));
        }
    }
    releases
}

/// Whether `release` can run again without taking over a host name that another project or environment has
/// claimed in the meantime.
fn has_no_host_conflict(state: &ClusterState, release: &Release, failed: &Release) -> bool {
    let project = state.project_of_environment(release.environment).unwrap_or_default();
    let (routes, served) = (&release.spec.routes, &failed.spec.routes);
    routes == served
        || moved_domains::names(state, release).is_empty()
            && shared_hosts::overlapping_hosts(state, project, &release.spec)
                .all(|(host, _)| served.domains.contains(host) && served.path_prefix == routes.path_prefix)
}

/// Whether a rollback to `release` would only recreate a release that is already a candidate or has just
/// failed. This can happen because the rollback copies what it keeps into `release`.
fn is_duplicate(
    state: &ClusterState,
    environment: &Environment,
    failed: &Release,
    release: &Release,
) -> bool {
    let known = environment.alternatives().chain(environment.current).chain([failed.id]);
    let mut known = known.filter_map(|id| state.releases.get(&id));
    let copy = kept::after_failure(state, environment, failed, release);
    copy.is_some_and(|copy| known.any(|r| r.is_equivalent(&copy)))
}

/// Whether a rollback to `release` can mount the current release's volumes. A bundle cannot, for example.
fn keeps_volumes(
    state: &ClusterState,
    environment: &Environment,
    failed: &Release,
    release: &Release,
) -> bool {
    let current = state.release(environment.current).filter(|current| current.id != release.id);
    current.filter(|current| !current.spec.volumes.is_empty()).is_none_or(|current| {
        let copy = kept::after_failure(state, environment, failed, release);
        current
            .spec
            .volumes
            .keys()
            .all(|name| copy.as_ref().unwrap_or(release).spec.volumes.contains_key(name))
    })
}

/// Whether a rollback to `release` preserves the current release's password, allowlist and volumes. Losing
/// them would expose the application or unmount its data.
fn keeps_protections(state: &ClusterState, environment: &Environment, release: &Release) -> bool {
    let newer = state.release(environment.current).filter(|current| current.origin() > release.origin());
    let Some(current) = newer else { return true };
    let now = guard(environment, current);
    is_as_strict(&guard(environment, release), &now.allow, now.login.is_some())
        && current.spec.volumes.keys().all(|name| release.spec.volumes.contains_key(name))
}

/// Returns the release's instances that have been added to routing and are still active. Workers count only
/// if the release has no HTTP process.
pub(super) fn routed_instances<'a>(
    state: &'a ClusterState,
    release: &'a Release,
) -> impl Iterator<Item = &'a Instance> {
    essential_instances(state, release).filter(|i| i.is_routed())
}

fn essential_instances<'a>(
    state: &'a ClusterState,
    release: &'a Release,
) -> impl Iterator<Item = &'a Instance> {
    let names = release.spec.processes.keys().filter(|name| release.is_essential(name));
    names.flat_map(|name| state.instances_of(release.environment, name)).filter(|i| i.release == release.id)
}

/// Returns the verdict that a failure implies, or `None` if it shows nothing about the release.
pub(super) fn verdict_for(state: &ClusterState, release: &Release, cause: &Cause) -> Option<Verdict> {
    let failing = |severity| Verdict::Failing { severity };
    Some(match cause {
        Cause::Traffic { finding } if finding.conclusion == Conclusion::Slow => failing(MINOR),
        Cause::Traffic { finding } => failing(finding.new.rate().min(MILLION)),
        Cause::HomePage { .. } => failing(MILLION),
        Cause::WorkerErrors { .. } => failing(MINOR),
        Cause::CrashLoop { .. } => {
            let is_essential = essential_instances(state, release).any(|i| has_just_crashed(state, i));
            failing(if is_essential { MAJOR } else { MINOR })
        }
        Cause::Exited { .. } | Cause::Unhealthy { .. } | Cause::Deadline { .. } => {
            match routed_instances(state, release).map(Instance::is_serving).max() {
                Some(is_serving) => failing(if is_serving { MINOR } else { MILLION }),
                None => Verdict::CannotStart,
            }
        }
        Cause::Build { .. }
        | Cause::Schema { .. }
        | Cause::Migration { .. }
        | Cause::SmokeTest { .. }
        | Cause::ReleaseCommand { .. }
        | Cause::Unserved { .. }
        | Cause::OtherService { .. }
        | Cause::Cancelled { .. } => return None,
    })
}

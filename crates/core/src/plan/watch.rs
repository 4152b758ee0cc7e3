//! Ends the watch period of a deployment whose release has not been rolled back.

use super::probation::CHECK_INTERVAL;
use super::target::{MINOR, judge};
use super::{Plan, prepare, receipt, rollback};
use crate::command::Action;
use crate::databases::failover;
use crate::model::{
    Cause, ClusterState, Deployment, Environment, Finding, Millis, Phase, Progress, ReleaseVerdict,
    RollbackRules, TargetChange,
};
use crate::rollout::analysis::Analysis;
use crate::rollout::visitors;

/// Maximum time by which the end of a deployment is delayed, to see whether its requests keep failing.
const VERDICT_TIME: Millis = 12_000;

/// Returns whether the watch period has ended. If the release's requests still fail too often at that point,
/// the release goes on probation instead of passing.
pub(super) fn plan_end(
    state: &ClusterState,
    environment: &Environment,
    deployment: &Deployment,
    now: Millis,
    plan: &mut Plan,
) -> bool {
    let is_doubtful = analysis(state, deployment).is_some_and(|analysis| analysis.is_doubtful(now));
    let is_excused = failover::affects_requests(state, environment.id, now);
    if seems_to_fail(state, deployment, now) || is_excused {
        plan.schedule_wakeup(now.saturating_add(CHECK_INTERVAL));
    }
    if !plan.check_due(now, deployment.watch_until.unwrap_or(now))
        || awaits_verdict(state, deployment, deployment.watch_until, now)
        || rollback::awaits_recovery(state, deployment, now)
        || !deployment.contracts_schema && !receipt::collect(state, deployment, now, plan)
    {
        return false;
    }
    let has_passed = !is_doubtful && !is_excused && visitor_failures(state, deployment, now).is_none()
        || !is_watched(state, deployment);
    if has_passed && state.verdict(deployment.to) == ReleaseVerdict::Unproven {
        plan.actions.push(judge(deployment.to, ReleaseVerdict::Good, None));
    }
    if !deployment.contracts_schema {
        plan.actions.extend(end(state, deployment, now));
    } else if has_passed || deployment.is_irreversible() {
        prepare::plan_schema_contraction(state, environment, deployment, now, plan);
    } else if plan.check_due(now, deployment.deadline.unwrap_or(now)) {
        // Fail the deployment instead of running its release command. The command removes parts of the schema
        // that the previous release needs, and a rollback must stay possible until the new release has
        // passed.
        let reason =
            "the release command was not run, because the release's requests kept failing".to_owned();
        plan.actions.push(Action::Fail { deployment: deployment.id, cause: Cause::Schema { reason } });
    }
    true
}

/// Returns the actions that end a deployment and leave its release live. The deployment fails if too many
/// visitors' requests have failed. The release then goes on probation, which decides whether to roll it back.
pub(super) fn end(state: &ClusterState, deployment: &Deployment, now: Millis) -> Vec<Action> {
    let Some(finding) = visitor_failures(state, deployment, now) else {
        return vec![Action::End { deployment: deployment.id, phase: Phase::Succeeded }];
    };
    let (id, cause) = (deployment.to, Cause::Traffic { finding });
    let stay = Action::Retarget { from: id, to: id, change: TargetChange::Return, cause: cause.clone() };
    if finding.window.is_none() {
        return vec![stay];
    }
    let previous = deployment.from.filter(|previous| *previous != id && !state.verdict(*previous).is_bad());
    let shared_rate = analysis(state, deployment).and_then(|analysis| analysis.shared_failure_rate(now));
    let blame = |(release, severity), cause| judge(release, ReleaseVerdict::Failing { severity }, cause);
    let shared_blame = previous.zip(shared_rate).map(|failure| blame(failure, None));
    [stay, blame((id, MINOR), Some(cause))].into_iter().chain(shared_blame).collect()
}

fn visitor_failures(state: &ClusterState, deployment: &Deployment, now: Millis) -> Option<Finding> {
    let rules = rules(state, deployment).filter(|_| !deployment.is_promoted)?;
    visitors::failures(deployment, rules, now)
}

/// Returns the time from which slow responses can cause a rollback. That is the end of the watch period, or
/// the end of a canary step that holds for at least half of the watch period.
pub(super) fn latency_counts_at(
    state: &ClusterState,
    deployment: &Deployment,
    rules: &RollbackRules,
    now: Millis,
) -> Option<Millis> {
    let end_of_hold = |progress: &Progress| {
        let step = progress.steps.get(progress.current_step)?;
        progress.hold_until.filter(|_| step.hold >= (rules.watch / 2).max(1))
    };
    match deployment.watch_until {
        Some(end) => (rules.watch > 0 && !awaits_verdict(state, deployment, Some(end), now)).then_some(end),
        None => deployment.progress.values().find_map(end_of_hold),
    }
}

/// Whether a deployment that could have ended at `since` should wait a little longer, because its requests are
/// failing.
pub(super) fn awaits_verdict(
    state: &ClusterState,
    deployment: &Deployment,
    since: Option<Millis>,
    now: Millis,
) -> bool {
    since.is_some_and(|since| now < since.saturating_add(VERDICT_TIME))
        && is_watched(state, deployment)
        && seems_to_fail(state, deployment, now)
}

fn is_watched(state: &ClusterState, deployment: &Deployment) -> bool {
    !deployment.is_promoted && rules(state, deployment).is_some_and(|rules| rules.watch > 0)
}

/// Whether the release's requests are failing. They may be too few to judge it by, as right after a short rollout.
fn seems_to_fail(state: &ClusterState, deployment: &Deployment, now: Millis) -> bool {
    analysis(state, deployment)
        .is_some_and(|analysis| analysis.is_doubtful(now) || analysis.fails_too_often(1))
}

fn analysis<'a>(state: &'a ClusterState, deployment: &'a Deployment) -> Option<Analysis<'a>> {
    rules(state, deployment).map(|rules| Analysis::of_deployment(deployment, rules))
}

fn rules<'a>(state: &'a ClusterState, deployment: &Deployment) -> Option<&'a RollbackRules> {
    state.releases.get(&deployment.to).map(|release| &release.spec.rollback)
}

//! Extends a watch period while a linked database fails, and ends that of a deployment whose release has not been
//! rolled back.

use super::judge::{CHECK_INTERVAL, Judgement, Watch};
use super::target::{MINOR, record_verdict};
use super::{Plan, prepare, receipt};
use crate::command::Action;
use crate::databases::failover;
use crate::model::{Cause, ClusterState, Deployment, Environment, Millis, Phase, TargetChange, Verdict};

/// Keeps the excuse of an environment with a deployment or a probation up to date.
pub(super) fn plan_excuse(state: &ClusterState, environment: &Environment, now: Millis, plan: &mut Plan) {
    let is_watched = state.active_deployment(environment.id).is_some()
        || environment.probation.is_some() && environment.status.is_active();
    if is_watched
        && state.format().postpones_verdicts()
        && failover::affects_requests(state, environment.id, now)
        && environment.excuse.is_none_or(|excuse| plan.check_due(now, excuse.until))
    {
        plan.actions.push(Action::Excuse { environment: environment.id });
    }
}

/// Returns whether the watch period has ended. If the release has not passed by then, it goes on probation.
pub(super) fn plan_end(
    state: &ClusterState,
    environment: &Environment,
    deployment: &Deployment,
    now: Millis,
    plan: &mut Plan,
) -> bool {
    let Some(watch) = Watch::of_deployment(state, deployment, now) else { return false };
    if watch.seems_to_fail() || watch.is_excused {
        plan.schedule_wakeup(now.saturating_add(CHECK_INTERVAL));
    }
    let latest_end = watch.latest_end(deployment);
    let end_at = deployment.watch_until.unwrap_or(now).min(latest_end);
    if !plan.check_due(now, end_at)
        || now < latest_end && watch.is_postponed(deployment)
        || watch.delays_end(deployment, end_at)
        || !deployment.contracts_schema && !receipt::collect(state, deployment, now, plan)
    {
        return false;
    }
    let has_passed = watch.judge() == Judgement::Pass;
    if has_passed && state.verdict(deployment.to) == Verdict::Unproven {
        plan.actions.push(record_verdict(deployment.to, Verdict::Good, None));
    }
    if !deployment.contracts_schema {
        plan.actions.extend(end(state, deployment, &watch, now));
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
pub(super) fn end(
    state: &ClusterState,
    deployment: &Deployment,
    watch: &Watch<'_>,
    now: Millis,
) -> Vec<Action> {
    let Some(finding) = watch.visitor_failures(deployment) else {
        return vec![Action::End { deployment: deployment.id, phase: Phase::Succeeded }];
    };
    let (id, cause) = (deployment.to, Cause::Traffic { finding });
    let stay = Action::Retarget { from: id, to: id, change: TargetChange::Return, cause: cause.clone() };
    // Blame the release only for the requests since it went live, and only if no database can have failed them.
    if finding.window.is_none() || deployment.evidence.was_excused {
        return vec![stay];
    }
    let previous = deployment.from.filter(|previous| *previous != id && !state.verdict(*previous).is_bad());
    let shared_rate = watch.analysis.shared_failure_rate(now);
    let blame = |(release, severity), cause| record_verdict(release, Verdict::Failing { severity }, cause);
    let shared_blame = previous.zip(shared_rate).map(|failure| blame(failure, None));
    [stay, blame((id, MINOR), Some(cause))].into_iter().chain(shared_blame).collect()
}

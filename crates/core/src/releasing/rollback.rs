//! Chooses the target of a requested rollback, and refuses one that would not work.

use super::{Comparison, Request, Trial};
use crate::command::Rejection;
use crate::databases::routing::find_unlinked;
use crate::model::{ClusterState, DeploymentId, RotatedSecrets, Verdict};
use crate::rollout::rollback_target::{
    goes_further_back, next_older_target_with, target_before_queued, watches_restart,
};

/// Returns the deployment before the current one. `None` leaves the decision to `apply`, which then either rolls
/// back an unfinished deployment or reports that there is no target.
pub(super) fn default_target(
    state: &ClusterState,
    Request { project, environment, .. }: &Request,
    secrets: Option<RotatedSecrets>,
) -> Result<Option<DeploymentId>, Rejection> {
    let Some(env) = state.environment(project, environment) else { return Ok(None) };
    if !goes_further_back(state, env) {
        return Ok(target_before_queued(state, env));
    }
    let older_target = next_older_target_with(state, env, secrets.unwrap_or(RotatedSecrets::Keep));
    if older_target.is_none() && next_older_target_with(state, env, RotatedSecrets::Restore).is_some() {
        return Err(invalid(format!(
            "the earlier releases of {project} {environment} differ only in secrets that have been rotated, which a rollback keeps. \
             To restore their earlier values, run: temps rollback -p {project} -e {environment} --restore-secrets"
        )));
    }
    if older_target.is_none() && watches_restart(state, env) {
        return Err(invalid(format!(
            "nothing was rolled back: {project} {environment} was only restarted, and no earlier release can be started"
        )));
    }
    // Report "already runs the oldest retained release" only if no deployment is active. An active deployment
    // may be a rollback that is still in its watch period, and so already does what this request asks for.
    match state.rollback_targets(env).next().filter(|_| state.active_deployment(env.id).is_none()) {
        Some(newer_target) if older_target.is_none() => Err(invalid(format!(
            "{project} {environment} already runs the oldest retained release. Deployment {newer_target} has a newer release; to return to it, run: \
             temps rollback -p {project} -e {environment} --to {}",
            newer_target.0
        ))),
        _ => Ok(older_target),
    }
}

/// Checks the result of a rollback. `to` is the target that the request names.
pub(super) fn check(
    state: &ClusterState,
    Request { project, environment, .. }: &Request,
    to: Option<DeploymentId>,
    trial: &Trial,
    comparison: &Comparison,
) -> Result<(), Rejection> {
    // The person may want to undo a wrong allowlist, so going further back instead could do harm.
    if let Some(target) =
        trial.target.filter(|_| to.is_none() && trial.no_change && !comparison.kept.is_empty())
    {
        return Err(invalid(format!(
            "nothing was rolled back: deployment {target} has the same code and settings, and a rollback keeps {}. \
             To change that, deploy. To go further back, name a deployment with `--to`",
            comparison.kept.join(", ")
        )));
    }
    let env = state.environment(project, environment);
    // A deployment has got in the way of an earlier rollback. Undoing only that deployment would undo both.
    let release = trial.release.id;
    if to.is_none()
        && env.is_some_and(|env| env.current == Some(release))
        && state.verdict(release) == Verdict::Rejected
    {
        return Err(invalid(format!(
            "nothing was rolled back: {project} {environment} would return to {release}, which an earlier rollback was meant to leave. \
             Choose a deployment from `temps deployments list -p {project} -e {environment}`, and name it with `--to`. \
             To get earlier secrets back, add `--restore-secrets`"
        )));
    }
    // A health check may not notice that the release cannot reach its database.
    match env.and_then(|env| find_unlinked(state, env, &trial.release.variables)) {
        Some(database) => Err(invalid(format!(
            "the release to roll back to has the URL of the database {0}, which is no longer linked. Deploy its source again, \
             or first use `temps databases link {0}`",
            database.name
        ))),
        None => Ok(()),
    }
}

fn invalid(reason: String) -> Rejection {
    Rejection::Invalid { reason }
}

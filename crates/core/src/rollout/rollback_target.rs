//! Finds the next older release of an environment, so that repeated rollbacks go further back.

use super::values;
use crate::model::{
    ClusterState, Deployment, DeploymentId, DeploymentKind, Environment, Phase, Release, RotatedSecrets,
};

/// Returns the newest rollback target that predates the first deployment of the current release, or `None` if
/// no older one is retained.
#[must_use]
pub fn next_older_target(state: &ClusterState, environment: &Environment) -> Option<DeploymentId> {
    next_older_target_with(state, environment, state.rotated_secrets(environment))
}

/// Like [`next_older_target`], but `secrets` overrides the environment's setting for whether a rollback keeps
/// rotated secrets.
#[must_use]
pub fn next_older_target_with(
    state: &ClusterState,
    environment: &Environment,
    secrets: RotatedSecrets,
) -> Option<DeploymentId> {
    older_deployments(state, environment, secrets)
        .find(|d| state.is_rollback_target(environment, d))
        .map(|d| d.id)
}

/// Returns the names of the secrets that have been rotated since a deployment's release ran.
#[must_use]
pub fn rotated_names(state: &ClusterState, deployment: &Deployment) -> Vec<String> {
    let found = state.environments.get(&deployment.environment).zip(state.releases.get(&deployment.to));
    found.map_or_else(Vec::new, |(environment, release)| {
        values::rotated_secrets(state, environment, release, None).into_keys().collect()
    })
}

/// Returns the deployments from before the current release was first deployed, newest first. Skips
/// deployments whose release is equivalent to the current release. With `RotatedSecrets::Keep`, releases that
/// differ only in rotated secrets count as equivalent.
pub(crate) fn older_deployments<'a>(
    state: &'a ClusterState,
    environment: &'a Environment,
    secrets: RotatedSecrets,
) -> impl Iterator<Item = &'a Deployment> + use<'a> {
    let watched = watched_rollback(state, environment);
    let current_release = state.release(watched.map(|d| d.to).or(environment.current));
    // Follow rollbacks and restarts back to the deployment that first introduced the release.
    let repeated = |deployment: &&Deployment| {
        let earlier = match deployment.kind {
            DeploymentKind::Rollback { target } => state.deployments.get(&target)?,
            DeploymentKind::Deploy => {
                let (from, current) = state.release(deployment.from).zip(current_release)?;
                state.deployment_of(from).filter(|_| is_same(state, from, current, secrets))?
            }
        };
        (earlier.id < deployment.id).then_some(earlier)
    };
    let newest = watched.or_else(|| state.deployment_of(current_release?));
    let first_deployment = std::iter::successors(newest, repeated).last();
    state.deployments_of(environment.id).filter(move |deployment| {
        let releases = state.releases.get(&deployment.to).zip(current_release);
        first_deployment.is_some_and(|first| deployment.id < first.id)
            && releases.is_some_and(|(release, current)| !is_same(state, release, current, secrets))
    })
}

/// Whether a rollback to `release` would result in a release that is equivalent to `current`.
pub(crate) fn is_same(
    state: &ClusterState,
    release: &Release,
    current: &Release,
    secrets: RotatedSecrets,
) -> bool {
    let with_secrets = |e| values::copy_with(release, &values::rotated_secrets(state, e, release, None));
    release.is_equivalent(current)
        || secrets == RotatedSecrets::Keep
            && release.source.is_same(&current.source)
            && state
                .environments
                .get(&release.environment)
                .is_some_and(|e| with_secrets(e).is_equivalent(current))
}

/// Whether a rollback that names no release should use [`next_older_target`]. If false, it undoes the
/// unfinished deployment, or repeats the unfinished rollback.
#[must_use]
pub fn goes_further_back(state: &ClusterState, environment: &Environment) -> bool {
    has_only_rollbacks_open(state, environment) || watches_restart(state, environment)
}

/// Returns the target of the unfinished rollback, if a deployment is queued behind it. A rollback that undoes the
/// queued deployment must name this target, because the current release is still the one that is being left.
#[must_use]
pub fn target_before_queued(state: &ClusterState, environment: &Environment) -> Option<DeploymentId> {
    state.queued_deployment(environment.id).filter(|queued| !queued.is_rollback())?;
    let active = state.active_deployment(environment.id)?;
    match active.kind {
        DeploymentKind::Rollback { target } => {
            (active.cancelled_by.is_none() && active.phase != Phase::Reverting).then_some(target)
        }
        DeploymentKind::Deploy => None,
    }
}

/// Whether the newest deployment is live, and has changed nothing. Undoing it would leave the same code serving.
pub(crate) fn watches_restart(state: &ClusterState, environment: &Environment) -> bool {
    let watched = watched_deployment(state, environment).filter(|d| !d.is_rollback());
    let releases = state.release(watched.map(|d| d.to)).zip(state.release(environment.current));
    releases.is_some_and(|(new, current)| new.is_equivalent(current) && new.artifact == current.artifact)
}

/// Whether no deployment is unfinished, except a rollback that is being watched.
pub(crate) fn has_only_rollbacks_open(state: &ClusterState, environment: &Environment) -> bool {
    state.open_deployments_of(environment.id).next().is_none()
        || watched_rollback(state, environment).is_some()
}

fn watched_rollback<'a>(state: &'a ClusterState, environment: &Environment) -> Option<&'a Deployment> {
    watched_deployment(state, environment).filter(|d| d.is_rollback())
}

fn watched_deployment<'a>(state: &'a ClusterState, environment: &Environment) -> Option<&'a Deployment> {
    let newest = state.open_deployments_of(environment.id).next();
    newest.filter(|d| d.phase == Phase::Watching && d.cancelled_by.is_none())
}

//! The refs that a project's git remote shows to its clients. See docs/design/push.md.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::apply::has_pending_config;
use crate::model::{
    ClusterState, DeploymentId, DeploymentKind, Environment, EnvironmentStatus, Phase, PushedRef, Release,
};

/// Maximum number of refs that a project remembers. Beyond that, it forgets those that changed longest ago,
/// branches last.
pub const MAX_REFS: usize = 20_000;
/// The value of [`MAX_REFS`] before log format 22.
pub const FORMER_MAX_REFS: usize = 5_000;
pub const MAX_NAME_BYTES: usize = 1_024;
pub const BRANCH_PREFIX: &str = "refs/heads/";
pub const TAG_PREFIX: &str = "refs/tags/";
/// Prefix of a pull request's ref, which ends in the pull request's number. Temps uses this form for every
/// forge.
pub const PULL_PREFIX: &str = "refs/pull/";
/// The branches that deploy to production unless `temps.toml` lists others.
pub const DEFAULT_BRANCHES: [&str; 2] = ["main", "master"];
/// The second word of a `Push` call that asks for a [`RefListing`], and the name of the stream that carries it.
pub const LISTING_STREAM: &str = "refs";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefListing {
    /// Always true. Clients of version 0.17 require it.
    pub is_recorded: bool,
    /// Refs by full name.
    pub refs: BTreeMap<String, ListedRef>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedRef {
    /// `None` if only the name is known. Git needs the name to resolve `HEAD:main` and `:my-branch`.
    pub hash: Option<String>,
    /// Whether pushing the same commit again has an effect, for example after a rollback.
    pub is_redeployable: bool,
}

/// Returns 42 for `refs/pull/42`, and `None` for a branch or a tag.
#[must_use]
pub fn pull_number(reference: &str) -> Option<u64> {
    reference.strip_prefix(PULL_PREFIX)?.parse().ok()
}

/// Lists the refs of the remote for `directory` in `project`.
#[must_use]
pub fn list(state: &ClusterState, project: &str, directory: &str) -> RefListing {
    let project = state.project(project);
    let recorded: Vec<_> = project
        .and_then(|project| project.pushed_refs.remotes.get(directory))
        .into_iter()
        .flatten()
        .collect();
    let environments: Vec<_> = project.into_iter().flat_map(|p| state.environments_of(p.id)).collect();
    let is_main_branch = |(name, pushed): &(&String, &PushedRef)| {
        let environment = pushed.deployment.and_then(|id| deployed_release(state, id));
        name.strip_prefix(BRANCH_PREFIX).is_some_and(|branch| {
            DEFAULT_BRANCHES.contains(&branch) || environment.is_some_and(|(e, _)| e.preview.is_none())
        })
    };
    let mut branches =
        if recorded.iter().any(is_main_branch) { Vec::new() } else { likely_branches(state, &environments) };
    // A release does not say whether it was deployed from a branch or a tag.
    branches
        .retain(|branch| !recorded.iter().any(|(name, _)| name.strip_prefix(TAG_PREFIX) == Some(*branch)));
    let previews = environments.iter().filter(|e| !matches!(e.status, EnvironmentStatus::Removing { .. }));
    let rules = previews.filter_map(|e| e.preview.as_ref()).map(|preview| &preview.rules);
    branches.extend(rules.filter(|rules| rules.pull_request.is_none()).map(|rules| rules.branch.as_str()));
    let mut refs: BTreeMap<_, _> = branches
        .into_iter()
        .map(|branch| (format!("{BRANCH_PREFIX}{branch}"), ListedRef::default()))
        .filter(|(name, _)| is_valid_name(name))
        .collect();
    for (name, pushed) in recorded {
        let branch = name.strip_prefix(BRANCH_PREFIX);
        let later =
            branch.zip(pushed.deployment).and_then(|(branch, id)| later_deployment(state, branch, id));
        let (hash, deployment) =
            later.map_or((&pushed.hash, pushed.deployment), |(hash, id)| (hash, Some(id)));
        let is_redeployable = branch.is_some() && deployment.is_some_and(|id| !is_live(state, id));
        refs.insert(name.clone(), ListedRef { hash: Some(hash.clone()), is_redeployable });
    }
    RefListing { is_recorded: true, refs }
}

/// Returns whether git accepts `name` as a full ref name, and the name is short enough to be stored.
#[must_use]
pub fn is_valid_name(name: &str) -> bool {
    let is_valid_part = |part: &str| !part.is_empty() && !part.starts_with('.') && !part.ends_with(".lock");
    name.len() <= MAX_NAME_BYTES
        && name.strip_prefix("refs/").is_some_and(|rest| rest.split('/').all(is_valid_part))
        && !name.contains(|c: char| c.is_ascii_control() || " ~^:?*[\\".contains(c))
        && !name.contains("..")
        && !name.contains("@{")
        && !name.ends_with('.')
}

/// Returns whether `text` is a full SHA-1 or SHA-256 hash in lowercase hex.
#[must_use]
pub fn is_hash(text: &str) -> bool {
    [40, 64].contains(&text.len()) && text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'))
}

/// Guesses the branches of a remote that has not recorded its main branch yet.
fn likely_branches<'a>(state: &'a ClusterState, environments: &[&Environment]) -> Vec<&'a str> {
    let releases =
        environments.iter().filter(|e| e.preview.is_none()).filter_map(|e| state.release(e.current));
    let names = releases.filter_map(|release| Some(release.spec.commit.as_ref()?.reference.as_str()));
    let names: Vec<_> = names.filter(|name| !name.is_empty()).collect();
    if names.is_empty() { vec!["main"] } else { names }
}

/// Returns the commit and number of a deployment of `branch` that followed the recorded one. Its push is still
/// running or was interrupted, or it came from `temps deploy`.
fn later_deployment<'a>(
    state: &'a ClusterState,
    branch: &str,
    recorded: DeploymentId,
) -> Option<(&'a String, DeploymentId)> {
    let (environment, recorded_release) = deployed_release(state, recorded)?;
    let newest = state
        .deployments_of(environment.id)
        .find(|d| d.phase == Phase::Succeeded || !d.phase.is_terminal())?;
    let commit = state.releases.get(&newest.to)?.spec.commit.as_ref()?;
    let is_later = newest.id > recorded
        && newest.kind == DeploymentKind::Deploy
        && commit.reference == branch
        && !commit.dirty
        && recorded_release.spec.commit.as_ref() != Some(commit);
    is_later.then_some((&commit.hash, newest.id))
}

fn deployed_release(state: &ClusterState, id: DeploymentId) -> Option<(&Environment, &Release)> {
    let deployment = state.deployments.get(&id)?;
    state.environments.get(&deployment.environment).zip(state.releases.get(&deployment.to))
}

/// Returns whether the environment runs the deployment's commit with its current configuration.
fn is_live(state: &ClusterState, id: DeploymentId) -> bool {
    let Some((environment, release)) = deployed_release(state, id) else { return false };
    let is_same_code = |current: &Release| {
        current.spec.commit == release.spec.commit
            && current.source.is_same(&release.source.with_last_rebuild(current.source.last_rebuild()))
    };
    state.deployments.get(&id).is_some_and(|deployment| deployment.phase == Phase::Succeeded)
        && matches!(environment.status, EnvironmentStatus::Active | EnvironmentStatus::Asleep)
        && state.active_deployment(environment.id).is_none()
        && state
            .release(environment.current)
            .is_some_and(|current| is_same_code(current) && !has_pending_config(state, current))
}

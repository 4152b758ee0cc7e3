//! Computes which variables and secrets a rollback changes, and which database links and rotated secrets it
//! carries over.

use std::collections::BTreeSet;

use crate::databases::routing::{find_unlinked, linked};
use crate::model::{
    ClusterState, Deployment, Environment, Phase, Redacted, Release, ReleaseId, RotatedSecrets, Variables,
    Verdict,
};
use crate::previews::config_layers;

/// Returns the names of the variables and secrets whose values differ between two releases.
#[must_use]
pub fn changed_names(from: &Release, to: &Release) -> Vec<String> {
    let pairs = [(&from.variables, &to.variables), (&from.files, &to.files)];
    let names =
        pairs.into_iter().flat_map(|(a, b)| a.keys().chain(b.keys()).filter(|n| a.get(*n) != b.get(*n)));
    names.cloned().collect::<BTreeSet<_>>().into_iter().collect()
}

/// Whether somebody has rolled back or cancelled a release in which `name` had `value`, or lacked one, and no deployment has
/// taken effect since.
pub(crate) fn was_rolled_back(
    state: &ClusterState,
    environment: &Environment,
    name: &str,
    value: Option<&Redacted>,
) -> bool {
    let previous = state.deployments_of(environment.id).skip(1).map(|d| Some(d.to)).chain([None]);
    let recent = state
        .deployments_of(environment.id)
        .zip(previous)
        .take_while(|(d, _)| d.is_rollback() || !d.took_effect());
    let mut undone = recent.flat_map(|(d, previous)| {
        // A rollback replaces the live release, and also the deployment that was still in progress.
        if d.is_rollback() { [d.from, previous] } else { [d.cancelled_by.as_ref().map(|_| d.to), None] }
    });
    undone.any(|id| state.release(id).is_some_and(|release| release.value(name) == value))
}

/// Returns the database links and rotated secrets that an automatic rollback from `failed` to `to` must carry
/// over.
pub(crate) fn to_keep(
    state: &ClusterState,
    environment: &Environment,
    failed: &Release,
    to: &Release,
) -> Variables {
    let mut values = links_to_keep(state, environment, failed, to);
    // Do not carry over rotated secrets if `to` is already the release that should run. An operator has then
    // chosen that release together with its secrets.
    let is_target = to.id == failed.id || environment.current == Some(to.id);
    if state.rotated_secrets(environment) == RotatedSecrets::Keep && !is_target {
        values.extend(rotated_secrets(state, environment, to, Some(failed.id)));
    }
    values
}

/// Returns a copy of a release in which `values` overwrite the variables and secrets of the same names.
pub(crate) fn copy_with(release: &Release, values: &Variables) -> Release {
    let mut copy = release.clone();
    for (name, value) in copy.variables.iter_mut().chain(&mut copy.files) {
        if let Some(kept) = values.get(name) {
            value.clone_from(kept);
        }
    }
    copy
}

/// Returns the secrets of `to` that a later successful deployment has changed, with their new values. `failed` is the
/// release that is being rolled back automatically, if any.
#[must_use]
pub fn rotated_secrets(
    state: &ClusterState,
    environment: &Environment,
    to: &Release,
    failed: Option<ReleaseId>,
) -> Variables {
    secrets_changed_by(state, environment, to, |d| has_succeeded(state, environment, d, failed))
}

/// Like [`rotated_secrets`], but also includes the values of a release that is still being rolled out or watched.
/// Such a value may be the reason for the rollback, so it is kept only if the operator asks for that.
pub(crate) fn newest_secrets(state: &ClusterState, environment: &Environment, to: &Release) -> Variables {
    secrets_changed_by(state, environment, to, |d| {
        matches!(d.phase, Phase::Stepping | Phase::Watching) && !d.is_rollback()
            || has_succeeded(state, environment, d, None)
    })
}

fn has_succeeded(
    state: &ClusterState,
    environment: &Environment,
    d: &Deployment,
    failed: Option<ReleaseId>,
) -> bool {
    let verdict = state.verdict(d.to);
    let was_left = Some(d.to) == failed
        || Some(d.to) != environment.current
            && matches!(verdict, Verdict::Failing { .. } | Verdict::CannotStart);
    // A deployment whose watch period was cut short counts only if its release has not been rolled back since.
    d.phase == Phase::Succeeded && d.ended_at >= d.watch_until
        || !was_left && (d.phase == Phase::Succeeded || d.took_effect() && verdict == Verdict::Good)
}

/// Returns the secrets of `to` that a later deployment has changed, if `counts` accepts that deployment.
fn secrets_changed_by(
    state: &ClusterState,
    environment: &Environment,
    to: &Release,
    counts: impl Fn(&Deployment) -> bool,
) -> Variables {
    let deployments = state.deployments_of(environment.id).filter(|d| counts(d));
    let releases: Vec<_> = deployments.filter_map(|d| state.releases.get(&d.to)).collect();
    let project = state.project_of_environment(environment.id).unwrap_or_default();
    let layers = config_layers(state, project, Some(environment), &to.spec);
    let rotation = |name: &String| {
        let old = to.value(name)?;
        let new = releases.iter().find(|r| r.value(name).is_some()).filter(|r| r.id > to.id)?.value(name)?;
        let fits = !new.is_binary() || to.files.contains_key(name);
        // Leave out the URLs of managed databases, which `links_to_keep` handles.
        (new != old && fits && !is_database_url(state, old) && !is_database_url(state, new))
            .then(|| (name.clone(), new.clone()))
    };
    layers.iter().flat_map(|layer| layer.secrets.keys()).filter_map(rotation).collect()
}

pub(crate) fn is_database_url(state: &ClusterState, value: &Redacted) -> bool {
    state.databases.values().any(|database| database.has_url(value))
}

/// Returns the database URLs that `to` needs in order to keep using the same databases when it replaces
/// `failed`.
pub(super) fn links_to_keep(
    state: &ClusterState,
    environment: &Environment,
    failed: &Release,
    to: &Release,
) -> Variables {
    // A rollback normally keeps using the newer release's database. It returns to the old database only if
    // that one is still linked, and the newer release was rejected or has never served.
    let is_cut_off = || find_unlinked(state, environment, &to.variables).is_some();
    let has_moved = |r: &&Release| {
        r.verdict != Verdict::Rejected && (r.copy_of.is_some() || state.has_served(r)) || is_cut_off()
    };
    let newer =
        environment.alternatives().chain(environment.current).chain([failed.id]).filter(|id| *id > to.id);
    let Some(from) = newer.filter_map(|id| state.releases.get(&id)).filter(has_moved).max_by_key(|r| r.id)
    else {
        return Variables::new();
    };
    let database_of = |url: &Redacted| state.databases.values().find(|d| d.has_url(url)).map(|d| d.id);
    let is_linked = |id| linked(state, environment).any(|database| database.id == id);
    let must_keep = |(name, new): &(&String, &Redacted)| {
        let Some(old) = to.variables.get(*name).filter(|old| old != new) else { return false };
        let (new, old) = (database_of(new), database_of(old));
        new != old && (new.is_some_and(is_linked) || old.is_some_and(|id| !is_linked(id)))
    };
    from.variables.iter().filter(must_keep).map(|(name, value)| (name.clone(), value.clone())).collect()
}

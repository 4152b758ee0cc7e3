//! Hosts that several projects share. Whoever serves one path of a host gets its visitors' cookies, so a project needs the
//! consent of those that are there already.

use std::collections::BTreeSet;

use crate::host::{covers_path, matches};
use crate::model::{ClusterState, EnvironmentId, Grant, Role, Spec};
use crate::routes::{Added, claims};

/// The environments of other projects whose consent `project` needs to serve a host below a path prefix.
///
/// A project that is new to the host needs everybody's. One that shares it already needs only that of whoever serves the prefix
/// now, so it can keep what it has.
pub(crate) fn affected(
    state: &ClusterState,
    project: &str,
    host: &str,
    prefix: &str,
) -> BTreeSet<EnvironmentId> {
    let own = state.project(project).map(|project| project.id);
    let is_own = |id: &EnvironmentId| state.environments.get(id).map(|e| e.project) == own;
    let added = Added::of(state);
    let released = state
        .environments
        .values()
        .flat_map(|e| claims(state, e, &added).into_iter().map(|(host, prefix)| (e.id, host, prefix)));
    // An added domain is reserved before its environment has a release.
    let reserved = state.domains.iter().filter(|(name, _)| overlap(name, host));
    let mut all: Vec<_> = released.filter(|(_, other, _)| overlap(other, host)).collect();
    for (name, id) in reserved {
        if !all.iter().any(|(of, other, _)| of == id && other == name) {
            all.push((*id, name.clone(), "/".to_owned()));
        }
    }
    let same = || all.iter().filter(|(_, other, _)| other == host);
    if same().any(|(id, ..)| is_own(id)) {
        let serving =
            same().filter(|(.., other)| covers_path(other, prefix)).max_by_key(|(.., other)| other.len());
        return serving.map(|(id, ..)| *id).filter(|id| !is_own(id)).into_iter().collect();
    }
    all.iter().map(|(id, ..)| *id).filter(|id| !is_own(id)).collect()
}

/// The hosts of a release that need another project's consent, each with an environment of that project.
pub(crate) fn contested<'a>(
    state: &'a ClusterState,
    project: &'a str,
    spec: &'a Spec,
) -> impl Iterator<Item = (&'a String, EnvironmentId)> {
    let routes = &spec.routes;
    routes.domains.iter().chain(&routes.options.redirect_from).flat_map(move |host| {
        affected(state, project, host, &routes.path_prefix).into_iter().map(move |other| (host, other))
    })
}

/// Whether a token or person can consent for an environment's project, which takes a deployer of it.
pub(crate) fn may_consent(state: &ClusterState, by: &str, environment: EnvironmentId) -> bool {
    let role = |grant: &Grant| grant.within(state.project_of_environment(environment)?);
    state.grant_of(by).and_then(role) >= Some(Role::Deployer)
}

/// Whether a request can match both names.
fn overlap(a: &str, b: &str) -> bool {
    matches(a, b) || matches(b, a)
}

//! Host names that several projects share. A project that serves any path of a host receives all cookies for
//! that host, so it needs the consent of the projects that already serve the host.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use super::address;
use super::host::{covers_path, parent};
use super::routes::{self, AddedDomains, claimed_routes, claiming_releases};
use crate::model::{ClusterState, Environment, EnvironmentId, Grant, Role, RouteRules, Spec};

/// An environment, and the path prefix that it serves on a host.
type Claim = (EnvironmentId, String);

/// An index of the routes of the whole cluster, built once for many queries about hosts.
pub(crate) struct HostClaims<'a> {
    state: &'a ClusterState,
    /// The claims, keyed by parent domain and then by host. This puts `*.example.com` in the same inner map
    /// as the hosts that it matches.
    claims: BTreeMap<String, BTreeMap<String, Vec<Claim>>>,
}

impl<'a> HostClaims<'a> {
    pub(crate) fn new(state: &'a ClusterState) -> Self {
        let mut index = Self { state, claims: BTreeMap::new() };
        let added_domains = AddedDomains::all(state);
        for environment in state.environments.values() {
            for (host, prefix) in claimed_routes(state, environment, &added_domains) {
                index.claims_mut(host).push((environment.id, prefix));
            }
        }
        // An added domain reserves `/` while its environment has no release. Another environment may already
        // serve that path, if the first deployment had a different prefix and has failed.
        let is_shared = state.format().shares_added_domains();
        for (host, id) in state.domains.iter() {
            let claims = index.claims_mut(host.clone());
            if !claims.iter().any(|(owner, prefix)| owner == id || is_shared && prefix == "/") {
                claims.push((*id, "/".to_owned()));
            }
        }
        index
    }

    /// Returns the oldest environment, other than `own`, that already serves one of the routes, and the first
    /// host that conflicts.
    pub(crate) fn first_conflict<'r>(
        &self,
        own: Option<EnvironmentId>,
        routes: &'r RouteRules,
    ) -> Option<(EnvironmentId, &'r String)> {
        let owners = distinct_hosts(routes)
            .filter_map(|host| Some((self.other_owner(own, host, &routes.path_prefix)?, host)));
        owners.min_by_key(|(id, _)| *id)
    }

    /// Returns the oldest environment, other than `own`, that has claimed a host under this path prefix.
    pub(crate) fn other_owner(
        &self,
        own: Option<EnvironmentId>,
        host: &str,
        prefix: &str,
    ) -> Option<EnvironmentId> {
        let sole_owner = self.state.domains.get(host).filter(|_| !self.state.format().shares_added_domains());
        let claims =
            self.claims_of(host).iter().filter(|(id, other)| other == prefix || sole_owner == Some(id));
        claims.map(|(id, _)| *id).filter(|id| Some(*id) != own).min()
    }

    /// Returns the environments of other projects whose consent `project` needs to serve a host under a path
    /// prefix.
    ///
    /// A project that is new to the host needs the consent of every project that serves it. A project that
    /// already shares the host needs only the consent of the prefix's current owner, so it can keep its existing
    /// routes.
    pub(crate) fn affected_environments(
        &self,
        project: &str,
        host: &str,
        prefix: &str,
    ) -> BTreeSet<EnvironmentId> {
        let project_id = self.state.project(project).map(|project| project.id);
        let is_foreign =
            |id: &EnvironmentId| self.state.environments.get(id).map(|e| e.project) != project_id;
        let on_host = self.claims_of(host);
        let claims: Vec<_> = if on_host.iter().any(|(id, _)| !is_foreign(id)) {
            let covering = on_host.iter().filter(|(_, other)| covers_path(other, prefix));
            covering.max_by_key(|(_, other)| other.len()).into_iter().collect()
        } else if host.starts_with("*.") {
            self.claims.get(parent(host)).into_iter().flat_map(BTreeMap::values).flatten().collect()
        } else {
            on_host.iter().chain(self.claims_of(&format!("*.{}", parent(host)))).collect()
        };
        claims.into_iter().map(|(id, _)| *id).filter(is_foreign).collect()
    }

    /// Returns the hosts in `routes` that `project` may serve only with another project's consent. Each host
    /// is paired with an environment of that other project.
    pub(crate) fn into_overlaps(
        self,
        project: &'a str,
        routes: &'a RouteRules,
    ) -> impl Iterator<Item = (&'a String, EnvironmentId)> {
        distinct_hosts(routes).flat_map(move |host| {
            let others = self.affected_environments(project, host, &routes.path_prefix);
            others.into_iter().map(move |other| (host, other))
        })
    }

    fn claims_of(&self, host: &str) -> &[Claim] {
        self.claims.get(parent(host)).and_then(|hosts| hosts.get(host)).map_or(&[], Vec::as_slice)
    }

    fn claims_mut(&mut self, host: String) -> &mut Vec<Claim> {
        self.claims.entry(parent(&host).to_owned()).or_default().entry(host).or_default()
    }
}

/// Returns the release's hosts that need another project's consent. Each host is paired with an environment
/// of the other project.
pub(crate) fn overlapping_hosts<'a>(
    state: &'a ClusterState,
    project: &'a str,
    spec: &'a Spec,
) -> impl Iterator<Item = (&'a String, EnvironmentId)> {
    let claims = distinct_hosts(&spec.routes).next().map(|_| HostClaims::new(state));
    claims.into_iter().flat_map(move |claims| claims.into_overlaps(project, &spec.routes))
}

/// Returns the hosts that an environment has with any release, and that `spec` would move to a new path prefix.
/// These are its added domains and its default addresses.
pub(crate) fn moving_hosts(state: &ClusterState, environment: &Environment, spec: &Spec) -> Vec<String> {
    if !state.format().shares_added_domains() {
        return Vec::new();
    }
    let releases: Vec<_> = claiming_releases(state, environment).collect();
    let claimed: BTreeSet<_> = releases
        .iter()
        .filter(|release| release.spec.routes.path_prefix == spec.routes.path_prefix)
        .flat_map(|release| routes::hosts(state, environment, &release.spec))
        .collect();
    let default_host = address::public_host(state, environment, &state.domain);
    // An environment without a release gets another default address if its own is taken.
    let is_default = |host: &String| {
        !releases.is_empty()
            && (default_host.as_ref() == Some(host) || environment.former_hosts.contains(host))
    };
    let mut hosts = routes::hosts(state, environment, spec);
    hosts.retain(|host| {
        !claimed.contains(host) && (state.domains.get(host) == Some(&environment.id) || is_default(host))
    });
    hosts
}

/// Whether the [`moving_hosts`] of a release can get its path prefix without a conflict, and without another
/// project's consent.
pub(crate) fn can_move_hosts(state: &ClusterState, project: &str, id: EnvironmentId, spec: &Spec) -> bool {
    let Some(environment) = state.environments.get(&id) else { return true };
    let (claims, prefix) = (LazyCell::new(|| HostClaims::new(state)), &spec.routes.path_prefix);
    moving_hosts(state, environment, spec).iter().all(|host| {
        claims.other_owner(Some(environment.id), host, prefix).is_none()
            && claims.affected_environments(project, host, prefix).is_empty()
    })
}

/// Whether a token or user may share a host or a certificate on behalf of an environment's project. This
/// requires the deployer role in that project, or in the whole cluster if the environment no longer exists.
pub(crate) fn may_share(state: &ClusterState, actor: &str, environment: EnvironmentId) -> bool {
    let role = |grant: &Grant| match state.project_of_environment(environment) {
        Some(project) => grant.project_role(project),
        None => grant.global_role(),
    };
    state.grant_of(actor).and_then(role) >= Some(Role::Deployer)
}

fn distinct_hosts(routes: &RouteRules) -> impl Iterator<Item = &String> {
    let mut seen = BTreeSet::new();
    routes.domains.iter().chain(&routes.options.redirect_from).filter(move |host| seen.insert(*host))
}

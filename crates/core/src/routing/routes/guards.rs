//! Per-release access rules (password and allowlist) for the releases that an edge can route to.

use std::collections::BTreeSet;

use sha2::{Digest, Sha256};

use super::{AddedDomains, hosts_including_added};
use crate::model::{Archive, ClusterState, Environment, Release, ReleaseId, RouteOptions};
use crate::routing::host;
use crate::routing::network::{Network, Networks};
use crate::routing::table::{Guard, Options, PREVIEW_LOGIN_PLACEHOLDER};

/// An allowlist entry that matches no address. It is needed because an empty list allows everyone.
const MATCH_NO_ADDRESS: &str = "none";

/// Access rules for an environment's current release, pending releases, and releases with instances.
pub(super) struct Guards<'a> {
    releases: Vec<(&'a Release, Guard)>,
    running_releases: BTreeSet<ReleaseId>,
}

/// The path prefix and the hosts of each release in [`Guards`], used to find the releases that own a route.
/// Empty if all releases have the same access rules, because ownership then makes no difference.
pub(super) struct Ownership<'a>(Vec<(&'a str, BTreeSet<String>)>);

impl Ownership<'_> {
    /// Returns for each release whether its hosts and path prefix cover the given route.
    pub(super) fn of_route(&self, host: &str, prefix: &str) -> Vec<bool> {
        self.0
            .iter()
            .map(|(own, hosts)| host::covers_path(own, prefix) && host::any_matches(hosts, host))
            .collect()
    }
}

impl<'a> Guards<'a> {
    pub(super) fn new(
        state: &'a ClusterState,
        environment: &Environment,
        running_releases: BTreeSet<ReleaseId>,
    ) -> Self {
        let pending_releases = state.open_deployments_of(environment.id).map(|d| d.to);
        let mut ids = running_releases.clone();
        ids.extend(pending_releases.chain(environment.current));
        let releases = ids.iter().filter_map(|id| state.releases.get(id));
        Self {
            releases: releases.map(|release| (release, guard(environment, release))).collect(),
            running_releases,
        }
    }

    /// Whether any release with instances uses session affinity.
    pub(super) fn any_has_affinity(&self) -> bool {
        self.releases
            .iter()
            .any(|(r, _)| r.spec.routes.options.affinity && self.running_releases.contains(&r.id))
    }

    /// Whether some release has `basic_auth`, and the options of all such releases satisfy `predicate`.
    pub(super) fn all_with_basic_auth(&self, predicate: impl Fn(&RouteOptions) -> bool) -> bool {
        let options = self.releases.iter().map(|(release, _)| &release.spec.routes.options);
        let mut protected = options.filter(|options| options.basic_auth.is_some()).peekable();
        protected.peek().is_some() && protected.all(predicate)
    }

    /// Whether every release restricts access at least as much as the archived release did.
    pub(super) fn can_serve_archive(&self, archive: &Archive) -> bool {
        self.releases.iter().all(|(_, guard)| is_as_strict(guard, &archive.allow, archive.login))
    }

    pub(super) fn ownership(
        &self,
        state: &ClusterState,
        environment: &Environment,
        added: &AddedDomains<'_>,
    ) -> Ownership<'a> {
        if self.releases.is_sorted_by(|(first, a), (second, b)| {
            (&a.allow, &a.login, a.login_cookie) == (&b.allow, &b.login, b.login_cookie)
                && first.spec.routes.public == second.spec.routes.public
        }) {
            return Ownership(Vec::new());
        }
        let routes = self.releases.iter().map(|&(release, _)| {
            let hosts = hosts_including_added(state, environment, &release.spec.routes, added);
            (release.spec.routes.path_prefix.as_str(), hosts.into_iter().collect())
        });
        Ownership(routes.collect())
    }

    /// Returns each release's access rules for one route. `owners` says which releases own the route, and
    /// comes from [`Ownership::of_route`].
    pub(super) fn for_route(&self, owners: &[bool]) -> Vec<Guard> {
        let guards = self.releases.iter().zip(owners);
        let for_route = |((release, guard), &owns_route): (&(&Release, Guard), &bool)| {
            let mut guard = Guard { owns_route, ..guard.clone() };
            // A private release must not serve at the public address of the release that it replaces.
            if release.spec.routes.is_private() && !owns_route {
                guard.allow = vec![MATCH_NO_ADDRESS.to_owned()];
            }
            guard
        };
        guards.map(for_route).collect()
    }

    /// Sets the route-level allowlist and password to those that all releases share. A route with `guards` has no
    /// shared rules, so it refuses every request at an edge that ignores the guards.
    pub(super) fn with_shared_rules(&self, options: Options, guards: &[Guard]) -> Options {
        if !guards.is_empty() {
            return Options { allow: vec![MATCH_NO_ADDRESS.to_owned()], ..options };
        }
        let Some((_, shared)) = self.releases.first() else { return options };
        Options { allow: shared.allow.clone(), login: shared.login.clone(), ..options }
    }
}

/// Whether `guard` restricts access at least as much as the allowlist `allow`. If `needs_login` is set, the
/// guard must also require a login.
pub(crate) fn is_as_strict(guard: &Guard, allow: &[String], needs_login: bool) -> bool {
    let is_narrower = || {
        let networks = Networks::new(allow.iter().filter_map(|text| Network::parse(text)).collect());
        guard.allow.iter().all(|text| Network::parse(text).is_some_and(|network| networks.contains(network)))
    };
    (allow.is_empty() || !guard.allow.is_empty() && (guard.allow == allow || is_narrower()))
        && (!needs_login || guard.login.is_some())
}

pub(crate) fn guard(environment: &Environment, release: &Release) -> Guard {
    let options = &release.spec.routes.options;
    // If the variable is missing, the hash is empty and every login fails.
    let hash = |name: &String| {
        release.variables.get(name).map(|login| hex::encode(Sha256::digest(&login.0))).unwrap_or_default()
    };
    // The environment's preview rules come from its newest deployment. They can make a public older release
    // private, but not the reverse.
    let is_private = environment.preview.as_ref().is_some_and(|preview| {
        !preview.rules.public || release.spec.preview.as_ref().is_some_and(|rules| !rules.public)
    });
    let login = options
        .basic_auth
        .as_ref()
        .map(hash)
        .or_else(|| is_private.then(|| PREVIEW_LOGIN_PLACEHOLDER.to_owned()));
    let login_cookie = environment.preview.is_none()
        && options.basic_auth.is_some()
        && options.pass_authorization == Some(false);
    Guard { release: release.id, allow: options.allow.clone(), login, login_cookie, owns_route: true }
}

//! The password and allowlist of each release that an edge can send requests to.

use std::collections::BTreeSet;

use sha2::{Digest, Sha256};

use super::{Added, hosts_with};
use crate::host;
use crate::model::{Archive, ClusterState, Environment, Release, ReleaseId};
use crate::network::Network;
use crate::table::{Guard, Options, PREVIEW_LOGIN};

/// An entry of an allowlist that no address matches. An empty list would admit everybody.
const NO_NETWORK: &str = "none";

/// The releases of one environment that have instances, are current, or are being deployed.
pub(super) struct Guards<'a> {
    releases: Vec<(&'a Release, Guard)>,
    with_instances: BTreeSet<ReleaseId>,
}

impl<'a> Guards<'a> {
    pub(super) fn of(
        state: &'a ClusterState,
        environment: &Environment,
        with_instances: BTreeSet<ReleaseId>,
    ) -> Self {
        let pending = state.open_deployments_of(environment.id).map(|d| d.to);
        let mut ids = with_instances.clone();
        ids.extend(pending.chain(environment.current));
        let releases = ids.iter().filter_map(|id| state.releases.get(id));
        Self {
            releases: releases.map(|release| (release, guard(environment, release))).collect(),
            with_instances,
        }
    }

    /// Whether a release with instances wants each client to keep its instance.
    pub(super) fn any_has_affinity(&self) -> bool {
        self.releases
            .iter()
            .any(|(r, _)| r.spec.routes.options.affinity && self.with_instances.contains(&r.id))
    }

    /// Whether each release is at least as protected as the release of an archive was.
    pub(super) fn protect(&self, archive: &Archive) -> bool {
        let before = || archive.allow.iter().filter_map(|text| Network::parse(text));
        let was_allowed =
            |text: &String| Network::parse(text).is_some_and(|now| before().any(|b| b.contains(now)));
        self.releases.iter().all(|(_, guard)| {
            let is_narrower = !guard.allow.is_empty() && guard.allow.iter().all(was_allowed);
            (archive.allow.is_empty() || is_narrower) && (!archive.login || guard.login.is_some())
        })
    }

    /// The guards of the route for a host and path prefix. Empty if all releases have the same rules.
    pub(super) fn at(
        &self,
        state: &ClusterState,
        environment: &Environment,
        added: &Added<'_>,
        (host, prefix): (&str, &str),
    ) -> Vec<Guard> {
        if self.releases.is_sorted_by(|(_, a), (_, b)| (&a.allow, &a.login) == (&b.allow, &b.login)) {
            return Vec::new();
        }
        let guards = self.releases.iter().map(|(release, guard)| {
            let hosts = hosts_with(state, environment, &release.spec, added);
            let owns_route = host::covers_path(&release.spec.routes.path_prefix, prefix)
                && hosts.iter().any(|own| host::matches(own, host));
            Guard { owns_route, ..guard.clone() }
        });
        guards.collect()
    }

    /// Sets the rules of a route that has these guards.
    ///
    /// Edges up to 0.7.0 ignore guards and apply these rules to every release. So they admit only requests that each release
    /// with instances admits, and that an owner of the route admits.
    pub(super) fn restrict(&self, options: Options, guards: &[Guard]) -> Options {
        let mut all: Vec<_> = guards.iter().filter(|g| self.with_instances.contains(&g.release)).collect();
        if !all.iter().any(|guard| guard.owns_route) {
            all.extend(guards.iter().find(|guard| guard.owns_route));
        }
        if guards.is_empty() {
            all.extend(self.releases.first().map(|(_, guard)| guard));
        }
        // No password has an empty hash.
        let logins = all.iter().filter_map(|guard| guard.login.clone());
        let login = logins.reduce(|a, b| if a == b { a } else { String::new() });
        let lists = all.iter().map(|guard| guard.allow.clone()).filter(|list| !list.is_empty());
        let allow = lists.reduce(|mut a, b| {
            a.retain(|network| b.contains(network));
            if a.is_empty() { vec![NO_NETWORK.to_owned()] } else { a }
        });
        Options { allow: allow.unwrap_or_default(), login, ..options }
    }
}

pub(crate) fn guard(environment: &Environment, release: &Release) -> Guard {
    let options = &release.spec.routes.options;
    // Without its variable there is no hash, and nobody is admitted.
    let hash = |name: &String| {
        release.variables.get(name).map(|login| hex::encode(Sha256::digest(&login.0))).unwrap_or_default()
    };
    // The environment has the rules of the newest deployment. They can protect an older release, but never expose it.
    let is_private = environment.preview.as_ref().is_some_and(|preview| {
        !preview.rules.public || release.spec.preview.as_ref().is_some_and(|own| !own.public)
    });
    let login =
        options.basic_auth.as_ref().map(hash).or_else(|| is_private.then(|| PREVIEW_LOGIN.to_owned()));
    Guard { release: release.id, allow: options.allow.clone(), login, owns_route: true }
}

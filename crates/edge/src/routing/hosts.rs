//! Maps a host and path to a route. Rollouts do not change this index, so successive routing tables share it.

// Clients only look up keys and never insert them, so a fast non-DoS-resistant hash is safe.
use foldhash::HashMap;
use temps_core::model::EnvironmentId;
use temps_core::routing::host;
use temps_core::routing::table::Route;
use tracing::warn;

/// A route mounted at a path prefix of a host.
#[derive(Debug)]
pub(crate) struct RouteMount {
    /// The path prefix, without a trailing `/`. Empty if it matches all paths.
    prefix: Box<str>,
    position: RoutePosition,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct RoutePosition {
    pub(super) environment: EnvironmentId,
    /// Index into the environment's routes.
    pub(super) index: usize,
}

impl RouteMount {
    fn matches_path(&self, path: &str) -> bool {
        match path.strip_prefix(&*self.prefix) {
            Some(rest) => self.prefix.is_empty() || rest.is_empty() || rest.starts_with('/'),
            None => false,
        }
    }
}

/// The routes mounted on each host, sorted by descending prefix length.
#[derive(Debug, Default)]
pub(crate) struct HostIndex {
    exact: HashMap<Box<str>, Vec<RouteMount>>,
    /// Wildcard mounts by parent domain. They match direct subdomains that have no exact entry.
    wildcard: HashMap<Box<str>, Vec<RouteMount>>,
}

impl HostIndex {
    /// Builds the index from each environment's routes.
    pub(super) fn build<'a>(environments: impl Iterator<Item = &'a [Route]>) -> Self {
        let mut hosts = Self::default();
        for (route_index, route) in environments.flat_map(|routes| routes.iter().enumerate()) {
            hosts.add_route(route, route_index);
        }
        for mounts in hosts.exact.values_mut().chain(hosts.wildcard.values_mut()) {
            mounts.sort_by_key(|mount| std::cmp::Reverse(mount.prefix.len()));
        }
        hosts
    }

    /// Returns whether two versions of an environment's routes have the same hosts and path prefixes.
    pub(super) fn has_same_mounts(previous: &[Route], current: &[Route]) -> bool {
        let [previous, current] =
            [previous, current].map(|routes| routes.iter().map(|r| (&r.hosts, &r.path_prefix)));
        previous.eq(current)
    }

    /// Returns the route with the longest prefix that matches `host` and `path`.
    pub(super) fn find(&self, host: &str, path: &str) -> Option<RoutePosition> {
        Some(self.mounts(host)?.iter().find(|mount| mount.matches_path(path))?.position)
    }

    /// Returns the mounts of `host`, falling back to a wildcard.
    pub(crate) fn mounts(&self, host: &str) -> Option<&Vec<RouteMount>> {
        let wildcard_mounts =
            || if self.wildcard.is_empty() { None } else { self.wildcard.get(host.split_once('.')?.1) };
        self.exact.get(host).or_else(wildcard_mounts)
    }

    fn add_route(&mut self, route: &Route, route_index: usize) {
        let environment = route.environment;
        let prefix = route.path_prefix.trim_end_matches('/');
        for name in &route.hosts {
            let (mounts_by_host, name) = match name.strip_prefix("*.") {
                Some(parent_domain) => (&mut self.wildcard, parent_domain),
                None => (&mut self.exact, name.as_str()),
            };
            let name = host::normalise(name).unwrap_or_else(|_| name.to_owned());
            let mounts = mounts_by_host.entry(name.into_boxed_str()).or_default();
            if mounts.iter().any(|mount| &*mount.prefix == prefix) {
                warn!(%environment, prefix, "another environment already serves this host and path; skipping the route");
            } else {
                mounts.push(RouteMount {
                    prefix: prefix.into(),
                    position: RoutePosition { environment, index: route_index },
                });
            }
        }
    }
}

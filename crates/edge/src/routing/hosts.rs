//! Which route a host and a path lead to. A rollout changes none of this, so one table after the other shares it.

// Clients only look keys up and add none, so a quick hash is safe here.
use foldhash::HashMap;
use temps_core::host;
use temps_core::model::EnvironmentId;
use temps_core::table::Route;
use tracing::warn;

/// A route below a path prefix of a host.
#[derive(Debug)]
pub(crate) struct Mount {
    /// Without a trailing `/`; empty for all paths.
    pub(crate) prefix: Box<str>,
    pub(super) environment: EnvironmentId,
    /// The place of the route among those of its environment.
    pub(super) place: usize,
}

impl Mount {
    fn covers(&self, path: &str) -> bool {
        match path.strip_prefix(&*self.prefix) {
            Some(rest) => self.prefix.is_empty() || rest.is_empty() || rest.starts_with('/'),
            None => false,
        }
    }
}

/// The mounts of all hosts; of each, the longest prefix comes first.
#[derive(Debug, Default)]
pub(crate) struct Hosts {
    exact: HashMap<Box<str>, Vec<Mount>>,
    /// For all names right below a host that are not there themselves.
    below: HashMap<Box<str>, Vec<Mount>>,
}

impl Hosts {
    /// Of the routes of one environment after the other.
    pub(super) fn of<'a>(environments: impl Iterator<Item = &'a [Route]>) -> Self {
        let mut hosts = Self::default();
        for (place, route) in environments.flat_map(|routes| routes.iter().enumerate()) {
            hosts.mount(route, place);
        }
        for mounts in hosts.exact.values_mut().chain(hosts.below.values_mut()) {
            mounts.sort_by_key(|mount| std::cmp::Reverse(mount.prefix.len()));
        }
        hosts
    }

    /// Whether the mounts of an environment stay as they are when its routes change so.
    pub(super) fn stay(before: &[Route], now: &[Route]) -> bool {
        let [before, now] = [before, now].map(|routes| routes.iter().map(|r| (&r.hosts, &r.path_prefix)));
        before.eq(now)
    }

    /// The mount of a path of a host.
    pub(crate) fn find(&self, host: &str, path: &str) -> Option<&Mount> {
        self.mounts(host)?.iter().find(|mount| mount.covers(path))
    }

    /// What is there at a host.
    pub(crate) fn mounts(&self, host: &str) -> Option<&Vec<Mount>> {
        let below = || if self.below.is_empty() { None } else { self.below.get(host.split_once('.')?.1) };
        self.exact.get(host).or_else(below)
    }

    /// Whether an environment has some path of a host.
    pub(super) fn belongs_to(&self, host: &str, environment: EnvironmentId) -> bool {
        self.mounts(host).is_some_and(|mounts| mounts.iter().any(|mount| mount.environment == environment))
    }

    fn mount(&mut self, route: &Route, place: usize) {
        let (environment, prefix) = (route.environment, route.path_prefix.trim_end_matches('/'));
        for name in &route.hosts {
            let (names, name) = match name.strip_prefix("*.") {
                Some(base) => (&mut self.below, base),
                None => (&mut self.exact, name.as_str()),
            };
            let name = host::normalise(name).unwrap_or_else(|_| name.to_owned());
            let mounts = names.entry(name.into_boxed_str()).or_default();
            if mounts.iter().any(|mount| &*mount.prefix == prefix) {
                warn!(%environment, prefix, "another environment has this host and path, left out");
            } else {
                mounts.push(Mount { prefix: prefix.into(), environment, place });
            }
        }
    }
}

//! Names of environments: whose they are, where they come from, and which of them need a certificate now.

use std::collections::{BTreeMap, BTreeSet};

use crate::address;
use crate::model::{
    Acme, Certificate, CertificateFrom, CertificateId, ClusterState, Environment, EnvironmentId, Millis,
};
use crate::routes::{Added, claims};

/// Where a name comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    /// It was added.
    Added,
    /// It is in the `temps.toml` of a release.
    Release,
    /// Every environment has one.
    Default,
}

/// Names, with the environments that answer there.
pub type Names = BTreeMap<String, BTreeMap<EnvironmentId, Origin>>;

/// All names of environments, with all environments that answer on some path of them.
#[must_use]
pub fn names(state: &ClusterState) -> Names {
    let mut names = Names::new();
    for (name, environment) in state.domains.iter() {
        names.entry(name.clone()).or_default().insert(*environment, Origin::Added);
    }
    let added = Added::of(state);
    for environment in state.environments.values() {
        let default = default_of(state, environment);
        for (name, _) in claims(state, environment, &added) {
            let origin = if Some(&name) == default.as_ref() { Origin::Default } else { Origin::Release };
            names.entry(name).or_default().entry(environment.id).or_insert(origin);
        }
    }
    names
}

fn default_of(state: &ClusterState, environment: &Environment) -> Option<String> {
    let project = state.projects.get(&environment.project)?;
    Some(address::own(project, environment, &state.domain))
}

/// Whether a certificate is for a name of anybody; one that was given for an environment, for a name of that.
pub(crate) fn is_used(names: &Names, certificate: &Certificate) -> bool {
    names.iter().any(|(name, of)| {
        certificate.covers(name)
            && certificate.environment.is_none_or(|given_for| of.contains_key(&given_for))
    })
}

/// Whether anybody but this machine could know the name: not an address, not `localhost`, not of one part.
#[must_use]
pub fn is_certifiable(name: &str) -> bool {
    let last = name.rsplit('.').next().unwrap_or(name);
    let is_address = name.starts_with('[') || last.bytes().all(|b| b.is_ascii_digit());
    name.contains('.') && !name.starts_with('*') && !is_address && last != "localhost" && !name.contains('_')
}

/// Whether a name is shown to be ours by records of DNS.
#[must_use]
pub fn is_by_dns(acme: &Acme, name: &str) -> bool {
    let base = name.strip_prefix("*.").unwrap_or(name);
    let is_in =
        |zone: &String| base == zone || base.strip_suffix(zone).is_some_and(|rest| rest.ends_with('.'));
    acme.dns.as_ref().is_some_and(|dns| dns.zones.is_empty() || dns.zones.iter().any(is_in))
}

/// The name for which a certificate is ordered so that this one has one. All that environments have of their own share one where it can
/// be had.
fn wanted(state: &ClusterState, acme: &Acme, name: &str, is_own: bool) -> Option<String> {
    let all = format!("*.{}", state.domain);
    if is_own && is_by_dns(acme, &all) && is_certifiable(name) {
        return Some(all);
    }
    let base = name.strip_prefix("*.").filter(|_| is_by_dns(acme, name)).unwrap_or(name);
    is_certifiable(base).then(|| name.to_owned())
}

/// Whether a certificate is ordered for a name.
pub(crate) fn is_wanted(state: &ClusterState, names: &Names, name: &str) -> bool {
    names.contains_key(name) || name.strip_prefix("*.") == Some(&state.domain)
}

/// A certificate that is to be ordered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Due {
    /// For which name.
    pub name: String,
    /// Which it replaces.
    pub replaces: Option<CertificateId>,
    /// How often that failed in a row.
    pub attempts: u32,
}

/// What is to be ordered, and from which moment of wall time on, in Unix milliseconds; the earliest first.
#[must_use]
pub fn schedule(state: &ClusterState) -> Vec<(Millis, Due)> {
    let Some(acme) = &state.tls.acme else { return Vec::new() };
    let is_own = |of: &BTreeMap<_, _>| of.values().all(|origin| *origin == Origin::Default);
    let all: BTreeSet<String> =
        names(state).iter().filter_map(|(name, of)| wanted(state, acme, name, is_own(of))).collect();
    let certificate_for = state.tls.certificates_by_name();
    let mut due = Vec::new();
    for name in all {
        let order = state.tls.orders.get(&name);
        let retry_at = order.map_or(0, |order| order.retry_at);
        let (at, replaces) = match certificate_for(&name) {
            // A person renews what a person gave; until it has ended, nobody takes its place.
            Some((_, c)) if c.from == CertificateFrom::Uploaded => (c.not_after, None),
            Some((id, c)) => (c.renew_at, Some(id)),
            None => (0, None),
        };
        due.push((
            at.max(retry_at),
            Due { name, replaces, attempts: order.map_or(0, |order| order.attempts) },
        ));
    }
    due.sort_by_key(|(at, _)| *at);
    due
}

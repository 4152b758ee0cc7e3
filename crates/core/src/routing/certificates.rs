//! Which environments a certificate serves, and which of them keep it in use.

use std::collections::{BTreeMap, BTreeSet};

use super::domains::{DomainOrigin, DomainOwners};
use crate::model::{Certificate, CertificateId, ClusterState, EnvironmentId};

/// Returns each of `names` that a certificate covers, with the environments that serve it. Exact names are
/// looked up directly, so `names` is scanned only for a wildcard certificate.
pub fn covered<'a>(
    names: &'a DomainOwners,
    certificate: &'a Certificate,
) -> impl Iterator<Item = (&'a String, &'a BTreeMap<EnvironmentId, DomainOrigin>)> {
    let scanned = certificate.has_wildcard().then_some(names).into_iter().flatten();
    let by_wildcard = scanned.filter(|(name, _)| certificate.covers(name));
    certificate.names.iter().filter_map(|name| names.get_key_value(name)).chain(by_wildcard)
}

/// Returns the environments that use a certificate: those that serve one of its names.
///
/// Any project can claim a free name under a wildcard, and must not keep another project's private key in
/// service that way. So the wildcard of an uploaded certificate counts only for the certificate's own
/// environment, and for those that it is shared with.
#[must_use]
pub fn users(state: &ClusterState, names: &DomainOwners, id: CertificateId) -> BTreeSet<EnvironmentId> {
    let Some(certificate) = state.tls.certificates.get(&id) else { return BTreeSet::new() };
    let shared_with = state.tls.shared_wildcards.get(&id);
    let may_use_wildcard = |environment: &EnvironmentId| {
        certificate.environment.is_none_or(|own| own == *environment)
            || shared_with.is_some_and(|others| others.contains(environment))
    };
    let mut users = BTreeSet::new();
    for (name, owners) in covered(names, certificate) {
        let is_exact = !name.starts_with("*.") && certificate.names.contains(name);
        users.extend(owners.keys().copied().filter(|environment| is_exact || may_use_wildcard(environment)));
    }
    users
}

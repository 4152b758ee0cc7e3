//! Domain names: which environments serve them, where they were configured, and which need a certificate.

use std::collections::{BTreeMap, BTreeSet};

use super::routes::{AddedDomains, claimed_routes};
use super::{address, host};
use crate::model::{
    Acme, Certificate, CertificateId, CertificateOrder, CertificateOrigin, ClusterState, EnvironmentId,
    Millis,
};
use crate::sort;

/// Where a domain name was configured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DomainOrigin {
    /// Added explicitly by a user.
    Added,
    /// Listed in a release's `temps.toml`.
    Release,
    /// The default name that every environment has.
    Default,
    /// The environment's default host name under a former domain of the cluster.
    Former,
}

impl DomainOrigin {
    /// Whether the name can share the wildcard certificate of a current or former domain of the cluster.
    fn is_default(self) -> bool {
        matches!(self, Self::Default | Self::Former)
    }
}

/// Domain names, with the environments that serve each.
pub type DomainOwners = BTreeMap<String, BTreeMap<EnvironmentId, DomainOrigin>>;

/// Returns all domain names, each with the environments that serve a path under it.
#[must_use]
pub fn names(state: &ClusterState) -> DomainOwners {
    let mut names = DomainOwners::new();
    for (name, environment) in state.domains.iter() {
        names.entry(name.clone()).or_default().insert(*environment, DomainOrigin::Added);
    }
    let added_domains = AddedDomains::all(state);
    for environment in state.environments.values() {
        let default_host = address::public_host(state, environment, &state.domain);
        for (name, _) in claimed_routes(state, environment, &added_domains) {
            let origin = if Some(&name) == default_host.as_ref() {
                DomainOrigin::Default
            } else if environment.former_hosts.contains(&name) {
                DomainOrigin::Former
            } else {
                DomainOrigin::Release
            };
            names.entry(name).or_default().entry(environment.id).or_insert(origin);
        }
    }
    names
}

/// Returns the default addresses under a former domain of the cluster.
pub fn former_addresses<'a>(names: &'a DomainOwners, domain: &'a str) -> impl Iterator<Item = &'a String> {
    let below = names.iter().filter(move |(name, _)| host::parent(name) == domain);
    below
        .filter(|(_, owners)| owners.values().any(|origin| *origin == DomainOrigin::Former))
        .map(|(name, _)| name)
}

/// Whether a certificate is the ACME wildcard of the cluster's domain. This certificate is kept even if no
/// application uses it. The dashboard may need it, and ACME servers limit how often the same name can be
/// ordered.
pub(crate) fn is_cluster_wildcard(certificate: &Certificate, cluster_domain: &str) -> bool {
    certificate.origin == CertificateOrigin::Acme
        && certificate.names.iter().any(|name| name.strip_prefix("*.") == Some(cluster_domain))
}

/// Whether the name could be a public domain name, as opposed to an IP address, `localhost` or a single
/// label.
#[must_use]
pub fn can_get_certificate(name: &str) -> bool {
    let last_label = name.rsplit('.').next().unwrap_or(name);
    name.contains('.')
        && !name.starts_with('*')
        && !host::is_ip_address(name)
        && last_label != "localhost"
        && !name.contains('_')
}

#[must_use]
pub fn uses_dns_challenge(acme: &Acme, name: &str) -> bool {
    let base_domain = name.strip_prefix("*.").unwrap_or(name);
    let is_in_zone = |zone: &String| {
        base_domain == zone || base_domain.strip_suffix(zone).is_some_and(|rest| rest.ends_with('.'))
    };
    acme.dns.as_ref().is_some_and(|dns| dns.zones.is_empty() || dns.zones.iter().any(is_in_zone))
}

/// Returns the name to put in the certificate order for `name`. Default host names share one wildcard
/// certificate if possible.
fn order_name(acme: &Acme, name: &str, is_default: bool) -> Option<String> {
    let wildcard = format!("*.{}", host::parent(name));
    if is_default && uses_dns_challenge(acme, &wildcard) && can_get_certificate(name) {
        return Some(wildcard);
    }
    let base_domain = name.strip_prefix("*.").filter(|_| uses_dns_challenge(acme, name)).unwrap_or(name);
    can_get_certificate(base_domain).then(|| name.to_owned())
}

/// Returns the pending or failed order for a domain's certificate, with the order's name.
#[must_use]
pub fn order_for<'a>(
    state: &'a ClusterState,
    name: &str,
    origin: DomainOrigin,
) -> Option<(&'a String, &'a CertificateOrder)> {
    let orders = &state.tls.orders;
    let shared_order = || orders.get_key_value(&format!("*.{}", host::parent(name)));
    orders.get_key_value(name).or_else(|| shared_order().filter(|_| origin.is_default()))
}

/// Whether a certificate should be ordered for `name`.
pub(crate) fn needs_certificate(state: &ClusterState, names: &DomainOwners, name: &str) -> bool {
    let mut cluster_domains = state.former_domains.iter().chain([&state.domain]);
    names.contains_key(name) || cluster_domains.any(|domain| name.strip_prefix("*.") == Some(domain))
}

/// A certificate that needs to be ordered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DueOrder {
    pub name: String,
    /// The certificate that the new one replaces.
    pub replaces: Option<CertificateId>,
    /// Number of consecutive failed attempts.
    pub attempts: u32,
}

/// Returns the certificates to order, each with its due time in Unix milliseconds, earliest first.
#[must_use]
pub fn order_schedule(state: &ClusterState) -> Vec<(Millis, DueOrder)> {
    let Some(acme) = &state.tls.acme else { return Vec::new() };
    let is_default = |owners: &BTreeMap<_, DomainOrigin>| owners.values().all(|origin| origin.is_default());
    let mut order_names: BTreeSet<String> =
        names(state).iter().filter_map(|(name, owners)| order_name(acme, name, is_default(owners))).collect();
    let certificate_for = state.tls.certificates_by_name();
    // The wildcards of the cluster's domains are renewed even while no application uses them.
    for domain in state.former_domains.iter().chain([&state.domain]) {
        let wildcard = format!("*.{domain}");
        if certificate_for(&wildcard).is_some_and(|(_, c)| is_cluster_wildcard(c, domain)) {
            order_names.extend(order_name(acme, &wildcard, false));
        }
    }
    let mut due_orders = Vec::new();
    for name in order_names {
        let order = state.tls.orders.get(&name);
        let retry_at = order.map_or(0, |order| order.retry_at);
        let (due_at, replaces) = match certificate_for(&name) {
            // Users renew uploaded certificates themselves, so order a replacement only after expiry.
            Some((_, c)) if c.origin == CertificateOrigin::Uploaded => (c.not_after, None),
            Some((id, c)) => (c.renew_at, Some(id)),
            None => (0, None),
        };
        due_orders.push((
            due_at.max(retry_at),
            DueOrder { name, replaces, attempts: order.map_or(0, |order| order.attempts) },
        ));
    }
    sort::by_key(&mut due_orders, |(at, _)| *at);
    due_orders
}

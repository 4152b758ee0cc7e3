//! Keeps a certificate for as long as an environment [uses](certificates::users) it, and records the names that
//! lose theirs.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::apply::ApplyContext;
use crate::model::{Certificate, CertificateId, EnvironmentId, ReleaseId};
use crate::routing::domains::{self, DomainOwners};
use crate::routing::{certificates, routes, shared_hosts};

impl ApplyContext<'_> {
    /// Shares the uploaded wildcards among these certificates with every environment that they cover now.
    pub(crate) fn share_with_covered_environments(&mut self, ids: &[CertificateId]) {
        let state = &*self.state;
        let names = std::cell::LazyCell::new(|| domains::names(state));
        let mut shares = Vec::new();
        for id in ids {
            let Some(certificate) = state.tls.certificates.get(id) else { continue };
            let Some(own) = certificate.environment.filter(|_| certificate.has_wildcard()) else { continue };
            let covered = certificates::covered(&names, certificate).flat_map(|(_, owners)| owners.keys());
            shares.extend(covered.filter(|other| **other != own).map(|other| (*id, *other)));
        }
        self.add_shares(shares);
    }

    /// Calls [`Self::share_wildcards`] for the hosts of a release.
    pub(in crate::apply) fn share_wildcards_with_release(&mut self, id: ReleaseId) {
        let Some(release) = self.state.releases.get(&id) else { return };
        let Some(environment) = self.state.environments.get(&release.environment) else { return };
        let hosts = routes::hosts(self.state, environment, &release.spec);
        self.share_wildcards(environment.id, &hosts);
    }

    /// Shares with an environment each uploaded wildcard certificate that covers one of `hosts`, if the caller
    /// is a deployer of the project that uploaded it.
    pub(super) fn share_wildcards(&mut self, environment: EnvironmentId, hosts: &[String]) {
        if !self.format.shares_certificates() {
            return;
        }
        let may_share = |own| own != environment && shared_hosts::may_share(self.state, self.actor, own);
        let shared = self.state.tls.certificates.iter().filter(|(_, c)| {
            c.has_wildcard()
                && c.environment.is_some_and(may_share)
                && hosts.iter().any(|host| c.covers(host))
        });
        let shares = shared.map(|(id, _)| (*id, environment)).collect();
        self.add_shares(shares);
    }

    fn add_shares(&mut self, shares: Vec<(CertificateId, EnvironmentId)>) {
        for (id, environment) in shares {
            Arc::make_mut(&mut self.state.tls.shared_wildcards).entry(id).or_default().insert(environment);
        }
        self.prune_shares();
    }

    fn prune_shares(&mut self) {
        let (tls, environments) = (&mut self.state.tls, &self.state.environments);
        Arc::make_mut(&mut tls.shared_wildcards).retain(|id, others| {
            others.retain(|other| environments.contains_key(other));
            !others.is_empty() && tls.certificates.contains_key(id)
        });
    }

    /// Deletes the orders of names that are no longer served. Also deletes each certificate without users, if it
    /// covers such a name in `previous_names`, or was uploaded for an environment that no longer exists.
    pub(crate) fn release_certificates(
        &mut self,
        previous_names: DomainOwners,
        deleted: Option<EnvironmentId>,
    ) {
        let names = domains::names(self.state);
        let freed_names: DomainOwners =
            previous_names.into_iter().filter(|(name, _)| !names.contains_key(name)).collect();
        let mut orders = std::mem::take(&mut self.state.tls.orders);
        orders.retain(|name, _| domains::needs_certificate(self.state, &names, name));
        self.state.tls.orders = orders;
        if !self.format.shares_certificates() {
            return self.release_owned_certificates(&names, &freed_names, deleted);
        }
        let state = &*self.state;
        let is_released = |c: &Certificate| {
            certificates::covered(&freed_names, c).next().is_some()
                || c.environment.is_some_and(|id| !state.environments.contains_key(&id))
        };
        let unused = state.tls.certificates.iter().filter(|(id, c)| {
            is_released(c)
                && !domains::is_cluster_wildcard(c, &state.domain)
                && certificates::users(state, &names, **id).is_empty()
        });
        let unused: BTreeSet<_> = unused.map(|(id, _)| *id).collect();
        let stored = &mut self.state.tls.certificates;
        let removed: Vec<_> = unused.iter().filter_map(|id| Arc::make_mut(stored).remove(id)).collect();
        self.record_removal(&names, &removed);
    }

    /// Records which of the served `names` the `removed` certificates leave without a certificate.
    pub(super) fn record_removal(&mut self, names: &DomainOwners, removed: &[Certificate]) {
        let tls = &self.state.tls;
        let lost_names = {
            let certificate_for = tls.certificates_by_name();
            let covered = removed.iter().flat_map(|c| certificates::covered(names, c)).map(|(name, _)| name);
            let still_lost = tls.lost_names.iter().filter(|name| names.contains_key(*name));
            covered.filter(|name| certificate_for(name).is_none()).chain(still_lost).cloned().collect()
        };
        self.state.tls.lost_names = Arc::new(lost_names);
        self.prune_shares();
    }
}

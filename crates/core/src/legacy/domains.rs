//! Added domains and uploaded certificates before log format 23, when each belonged to one environment.

use std::sync::Arc;

use crate::apply::ApplyContext;
use crate::command::Rejection;
use crate::model::{Certificate, EnvironmentId};
use crate::routing::certificates::covered;
use crate::routing::domains::{self, DomainOwners};
use crate::routing::shared_hosts::HostClaims;

impl ApplyContext<'_> {
    /// Checks that no other environment serves any path of a domain that `own` is about to add.
    pub(crate) fn check_exclusive_domain(
        &self,
        project: &str,
        own: Option<EnvironmentId>,
        name: &str,
    ) -> Result<(), Rejection> {
        let names = domains::names(self.state);
        if let Some(other) = names.get(name).and_then(|claims| claims.keys().find(|id| Some(**id) != own)) {
            return Err(self.domain_taken_error(name, *other));
        }
        let mut affected = HostClaims::new(self.state).affected_environments(project, name, "/").into_iter();
        affected.try_for_each(|other| self.check_may_share_host(name, other))
    }

    /// Deletes the order and the unused certificates of a domain that was removed.
    pub(crate) fn release_certificates_of_domain(&mut self, name: &str) {
        self.state.tls.orders.remove(name);
        let names = domains::names(self.state);
        self.remove_unused_certificates(&names, |c| c.covers(name));
    }

    /// Deletes the unused certificates that were uploaded for the `deleted` environment, and those without an
    /// environment that cover one of `freed_names`.
    pub(crate) fn release_owned_certificates(
        &mut self,
        names: &DomainOwners,
        freed_names: &DomainOwners,
        deleted: Option<EnvironmentId>,
    ) {
        self.remove_unused_certificates(names, |c| match c.environment {
            Some(owner) => Some(owner) == deleted,
            None => covered(freed_names, c).next().is_some(),
        });
    }

    /// Removes the selected certificates, unless one of `names` or the cluster itself needs them. A certificate
    /// that was uploaded for an environment must cover one of that environment's names.
    fn remove_unused_certificates(
        &mut self,
        names: &DomainOwners,
        is_selected: impl Fn(&Certificate) -> bool,
    ) {
        let keeps_wildcard = self.format.keeps_cluster_wildcard();
        let cluster_domain = &self.state.domain;
        Arc::make_mut(&mut self.state.tls.certificates).retain(|_, c| {
            !is_selected(c)
                || covered(names, c)
                    .any(|(_, owners)| c.environment.is_none_or(|id| owners.contains_key(&id)))
                || keeps_wildcard && domains::is_cluster_wildcard(c, cluster_domain)
        });
    }
}

//! Changes the cluster's domain. An environment keeps its default host names under a former domain until an
//! admin removes that domain.

use crate::apply::{ApplyContext, ApplyResult, done, invalid, not_found, unchanged, validate};
use crate::command::Rejection;
use crate::limits::MAX_FORMER_DOMAINS;
use crate::model::{ClusterState, Environment, EnvironmentId, ReleaseId};
use crate::routing::domains::DomainOrigin;
use crate::routing::shared_hosts::HostClaims;
use crate::routing::{address, domains, host};

/// Maximum length of the cluster's domain. A host name has at most 253 characters, and up to 64 of them are
/// needed for an environment's subdomain label and the dot.
const MAX_DOMAIN_LEN: usize = 189;

impl ApplyContext<'_> {
    pub(in crate::apply) fn set_cluster_domain(&mut self, name: &str) -> ApplyResult {
        if name == self.state.domain {
            return unchanged();
        }
        validate::check_domain(name, self.format)?;
        check_can_have_subdomains(name)?;
        let state = &mut *self.state;
        if state.former_domains.iter().filter(|former| *former != name).count() >= MAX_FORMER_DOMAINS {
            return Err(invalid(format!(
                "the cluster already has {MAX_FORMER_DOMAINS} former domains; remove one with `temps cluster domain --forget NAME`"
            )));
        }
        check_addresses_are_free(state, name)?;
        let served = state.environments.values().filter(|e| has_routes(state, e));
        let addresses: Vec<_> =
            served.filter_map(|e| Some((e.id, address::public_host(state, e, &state.domain)?))).collect();
        for (id, address) in addresses {
            if let Some(environment) = state.environments.get_mut(&id)
                && !environment.former_hosts.contains(&address)
            {
                environment.former_hosts.push(address);
            }
        }
        state.former_domains.retain(|former| former != name);
        state.former_domains.push(std::mem::replace(&mut state.domain, name.to_owned()));
        done()
    }

    pub(in crate::apply) fn forget_cluster_domain(&mut self, name: &str) -> ApplyResult {
        if name == self.state.domain {
            return Err(invalid(format!(
                "{name} is the cluster's current domain; first set another one with `temps cluster domain NAME`"
            )));
        }
        if !self.state.former_domains.iter().any(|former| former == name) {
            return Err(not_found(format!("former domain {name:?}")));
        }
        let mut previous_names = domains::names(self.state);
        // Include the wildcard name, so that the domain's wildcard certificate is removed even if no
        // environment uses the domain.
        previous_names.entry(format!("*.{name}")).or_default();
        let is_forgotten = |address: &String| host::parent(address) == name;
        self.state.former_domains.retain(|former| former != name);
        self.state.environments.update_where(
            |environment| environment.former_hosts.iter().any(is_forgotten),
            |environment| environment.former_hosts.retain(|address| !is_forgotten(address)),
        );
        self.release_certificates(previous_names, None);
        done()
    }

    /// Makes an environment without routes give up host names that may now belong to another environment.
    /// Clears its `former_hosts`, and assigns a new subdomain label if its default host name is taken.
    ///
    /// An environment has no routes before its first deployment, or if that deployment has failed. During
    /// that time its host names are not reserved, so other environments can take them.
    pub(in crate::apply) fn drop_unclaimed_hosts(&mut self, id: EnvironmentId, release: ReleaseId) {
        let state = &*self.state;
        let Some(environment) = state
            .environments
            .get(&id)
            .filter(|e| self.format.has_cluster_domain_changes() && !has_routes(state, e))
        else {
            return;
        };
        let label = address::public_host(state, environment, &state.domain).and_then(|host| {
            let names = domains::names(state);
            let is_taken = names.get(&host)?.iter().any(|(owner, origin)| {
                *owner != id
                    && (*origin == DomainOrigin::Default || self.check_may_share_host(&host, *owner).is_err())
            });
            let has_same_path = || {
                let prefix = &state.releases.get(&release)?.spec.routes.path_prefix;
                HostClaims::new(state).other_owner(Some(id), &host, prefix)
            };
            let is_taken = is_taken || self.format.shares_added_domains() && has_same_path().is_some();
            is_taken.then(|| address::numbered_label(&names, &host)).flatten()
        });
        if (label.is_some() || !environment.former_hosts.is_empty())
            && let Some(environment) = self.state.environments.get_mut(&id)
        {
            environment.label = label.or(environment.label.take());
            environment.former_hosts.clear();
        }
    }
}

/// Whether the environment has a release that serves, or is about to serve, at its default address.
fn has_routes(state: &ClusterState, environment: &Environment) -> bool {
    let releases = state.open_deployments_of(environment.id).map(|d| d.to).chain(environment.current);
    releases.filter_map(|id| state.releases.get(&id)).any(|release| !release.spec.routes.is_private())
}

fn check_can_have_subdomains(name: &str) -> Result<(), Rejection> {
    let problem = if name.starts_with('*') {
        "a wildcard".to_owned()
    } else if host::is_ip_address(name) {
        "an IP address".to_owned()
    } else if name.len() > MAX_DOMAIN_LEN {
        format!("longer than {MAX_DOMAIN_LEN} characters")
    } else {
        return Ok(());
    };
    Err(invalid(format!(
        "the cluster's domain cannot be {problem}, because applications are served at PROJECT.DOMAIN; use a name such as apps.example.com"
    )))
}

/// Checks that no environment's default host name under `domain` would take requests or cookies from another
/// environment. Environments that are not deployed yet are checked too.
fn check_addresses_are_free(state: &ClusterState, domain: &str) -> Result<(), Rejection> {
    let names = domains::names(state);
    let owners = |name: &str| names.get(name).into_iter().flat_map(|owners| owners.keys().copied());
    let describe = |id: EnvironmentId| {
        let Some(environment) = state.environments.get(&id) else {
            return "a removed environment".to_owned();
        };
        format!("{} ({})", state.project_of_environment(id).unwrap_or("?"), environment.name)
    };
    let conflict = |name: &str, owner: EnvironmentId, problem: &str| Rejection::Conflict {
        reason: format!(
            "{name} belongs to {}, but {problem}; remove that name first, or choose another domain for the cluster",
            describe(owner)
        ),
    };
    let wildcard = format!("*.{domain}");
    if let Some(owner) = owners(&wildcard).next() {
        return Err(conflict(
            &wildcard,
            owner,
            "the addresses of other applications would take its requests",
        ));
    }
    let certificate_for = state.tls.certificates_by_name();
    for environment in state.environments.values() {
        let Some(address) = address::public_host(state, environment, domain) else { continue };
        let is_kept = environment.former_hosts.contains(&address) && has_routes(state, environment);
        if !is_kept && let Some(owner) = owners(&address).find(|id| *id != environment.id) {
            let problem = format!("would become the address of {}", describe(environment.id));
            return Err(conflict(&address, owner, &problem));
        }
        // Refuse a host name that is covered by another project's uploaded certificate, because that project
        // has the private key and could impersonate the host.
        let is_foreign = |id: &EnvironmentId| match state.environments.get(id) {
            Some(uploader) => uploader.project != environment.project,
            None => state.format().shares_certificates(),
        };
        let uploader = certificate_for(&address).and_then(|(_, certificate)| certificate.environment);
        if !is_kept && let Some(uploader) = uploader.filter(is_foreign) {
            return Err(Rejection::Conflict {
                reason: format!(
                    "a certificate of {} covers {address}, which would become the address of another project; remove it first with `temps domains rm NAME --certificate`",
                    describe(uploader)
                ),
            });
        }
    }
    Ok(())
}

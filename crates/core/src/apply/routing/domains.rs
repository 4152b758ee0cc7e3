//! Custom domains of environments, TLS certificates and ACME orders.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::apply::{ApplyContext, ApplyResult, done, invalid, not_found, unchanged, validate};
use crate::command::{AcmeUpdate, Rejection};
use crate::model::{
    Acme, Certificate, CertificateId, CertificateOrder, CertificateOrigin, Challenge, EnvironmentId,
    EventKind, Millis, Redacted,
};
use crate::routing::domains::{self, DomainOrigin, DomainOwners};
use crate::routing::{host, shared_hosts};
use crate::version::{FIRST_FORMAT, LogFormat};

/// Maximum number of manually added domains. The same limit applies to certificates.
const MAX_DOMAINS_OR_CERTS: usize = 10_000;
const MAX_CHAIN_BYTES: usize = 64 << 10;
const MAX_KEY_BYTES: usize = 32 << 10;
const MAX_CERTIFICATE_NAMES: usize = 100;
/// Maximum length in bytes of short text fields, such as an issuer or an ACME challenge token.
const MAX_TEXT_LEN: usize = 2_000;

impl ApplyContext<'_> {
    pub(in crate::apply) fn add_domain(
        &mut self,
        project: &str,
        environment: &str,
        name: &str,
    ) -> ApplyResult {
        validate::name("project", project)?;
        validate::name("environment", environment)?;
        validate::check_domain(name, self.format)?;
        self.check_not_removing(project, environment)?;
        let environment_id = self.state.environment(project, environment).map(|e| e.id);
        if environment_id.is_some() && self.state.domains.get(name) == environment_id.as_ref() {
            return unchanged();
        }
        if let Some(other_env) = domains::names(self.state)
            .get(name)
            .and_then(|claims| claims.keys().find(|id| Some(**id) != environment_id).copied())
        {
            return Err(self.domain_taken_error(name, other_env));
        }
        for other in shared_hosts::HostClaims::new(self.state).affected_environments(project, name, "/") {
            self.check_may_share_host(name, other)?;
        }
        if self.state.domains.len() >= MAX_DOMAINS_OR_CERTS {
            return Err(invalid(format!(
                "the cluster already has {MAX_DOMAINS_OR_CERTS} custom domains; remove some first"
            )));
        }
        let id = self.ensure_environment(project, environment);
        Arc::make_mut(&mut self.state.domains).insert(name.to_owned(), id);
        self.emit(
            None,
            Some(id),
            EventKind::DomainAdded { name: name.to_owned(), actor: self.actor.to_owned() },
        );
        done()
    }

    /// Checks that the caller may share `host` with another project. This requires the deployer role in that
    /// project.
    pub(in crate::apply) fn check_may_share_host(
        &self,
        host: &str,
        other: EnvironmentId,
    ) -> Result<(), Rejection> {
        if !self.format.protects_shared_hosts() || shared_hosts::may_share_host(self.state, self.actor, other)
        {
            return Ok(());
        }
        Err(Rejection::Conflict {
            reason: format!(
                "the domain {host:?} overlaps with another project's domain, so it could receive that project's requests or cookies. Ask a deployer of both projects to add the domain"
            ),
        })
    }

    /// Builds the error for a domain that belongs to another environment.
    pub(in crate::apply) fn domain_taken_error(&self, name: &str, other: EnvironmentId) -> Rejection {
        let environment = self.state.environments.get(&other);
        let project = self.state.project_of_environment(other).unwrap_or("?");
        // Reveal the other project's name only if the caller has access to that project.
        if self.state.grant_of(self.actor).is_some_and(|grant| grant.project_role(project).is_none()) {
            let reason =
                format!("the domain {name:?} belongs to another project; ask an admin of the cluster");
            return Rejection::Conflict { reason };
        }
        Rejection::Conflict {
            reason: format!(
                "the domain {name:?} belongs to project {project:?}, environment {:?}; remove the domain from that environment first",
                environment.map_or("?", |e| e.name.as_str())
            ),
        }
    }

    pub(in crate::apply) fn remove_domain(&mut self, name: &str) -> ApplyResult {
        let Some(environment) = Arc::make_mut(&mut self.state.domains).remove(name) else {
            return match domains::names(self.state).get(name) {
                Some(owners) if owners.values().any(|origin| *origin == DomainOrigin::Former) => {
                    Err(invalid(format!(
                        "{name} is an address under a former domain of the cluster; an admin can remove all of those with `temps cluster domain --forget {}`",
                        host::parent(name)
                    )))
                }
                Some(_) => Err(invalid(format!(
                    "the domain {name:?} was not added manually; remove it from [routes] in temps.toml and deploy"
                ))),
                None => Err(not_found(format!("domain {name:?}"))),
            };
        };
        self.state.tls.orders.remove(name);
        let names = domains::names(self.state);
        self.remove_unused_certificates(&names, |c| c.covers(name));
        let event = EventKind::DomainRemoved { name: name.to_owned(), actor: self.actor.to_owned() };
        self.emit(None, Some(environment), event);
        done()
    }

    /// Deletes the certificates and certificate orders for names in `previous_names` that are no longer
    /// served. Also deletes the certificates that were uploaded for the `deleted` environment. A certificate
    /// is always kept if a host name that is still served needs it.
    pub(crate) fn release_certificates(
        &mut self,
        previous_names: DomainOwners,
        deleted: Option<EnvironmentId>,
    ) {
        let names = domains::names(self.state);
        let freed_names: DomainOwners =
            previous_names.into_iter().filter(|(name, _)| !names.contains_key(name)).collect();
        let is_unrelated = |c: &Certificate| match c.environment {
            Some(owner) => Some(owner) != deleted,
            None => domains::covered(&freed_names, c).next().is_none(),
        };
        let mut orders = std::mem::take(&mut self.state.tls.orders);
        orders.retain(|name, _| domains::needs_certificate(self.state, &names, name));
        self.state.tls.orders = orders;
        self.remove_unused_certificates(&names, |c| !is_unrelated(c));
    }

    /// Removes the selected certificates, unless one of `names` or the cluster itself needs them.
    fn remove_unused_certificates(
        &mut self,
        names: &DomainOwners,
        is_selected: impl Fn(&Certificate) -> bool,
    ) {
        let keeps_wildcard = self.format.keeps_cluster_wildcard();
        let cluster_domain = &self.state.domain;
        Arc::make_mut(&mut self.state.tls.certificates).retain(|_, c| {
            !is_selected(c)
                || domains::is_used(names, c)
                || keeps_wildcard && domains::is_cluster_wildcard(c, cluster_domain)
        });
    }

    pub(in crate::apply) fn put_certificate(&mut self, certificate: &Certificate) -> ApplyResult {
        let mut certificate = certificate.clone();
        certificate.origin = CertificateOrigin::Uploaded;
        self.store_certificate(certificate, Some(self.actor.to_owned()))
    }

    /// Removes a certificate. Each of its domains falls back to another matching certificate, or loses HTTPS
    /// if there is none.
    pub(in crate::apply) fn remove_certificate(&mut self, id: CertificateId) -> ApplyResult {
        let certificate = Arc::make_mut(&mut self.state.tls.certificates).remove(&id);
        let certificate = certificate.ok_or_else(|| not_found(format!("certificate {id}")))?;
        let environment = certificate
            .environment
            .or_else(|| self.first_owner(certificate.names.iter().map(String::as_str)));
        let event = EventKind::CertificateRemoved {
            names: certificate.names.into_iter().collect(),
            actor: self.actor.to_owned(),
        };
        self.emit(None, environment, event);
        done()
    }

    pub(in crate::apply) fn set_acme(&mut self, acme: Option<&Acme>) -> ApplyResult {
        let mut acme = acme.cloned();
        if let Some(acme) = &mut acme {
            let fields = [
                Some(&acme.directory),
                acme.contact.as_ref(),
                acme.root_cert.as_ref(),
                acme.profile.as_ref(),
            ];
            if fields.into_iter().flatten().any(|text| text.len() > MAX_CHAIN_BYTES) {
                return Err(invalid("an ACME setting is too long"));
            }
            if !acme.directory.starts_with("https://") {
                return Err(invalid("the ACME directory must be a URL that begins with https://"));
            }
            if let Some(dns) = &acme.dns {
                if dns.provider.len() > MAX_TEXT_LEN
                    || dns.secret.0.len() > MAX_CHAIN_BYTES
                    || dns.zones.len() > MAX_CERTIFICATE_NAMES
                {
                    return Err(invalid("the DNS provider settings are too long"));
                }
                for zone in &dns.zones {
                    validate::check_domain(zone, LogFormat(FIRST_FORMAT))?;
                }
            }
            let previous_acme = self.state.tls.acme.as_ref();
            let reusable_config =
                previous_acme.filter(|b| b.directory == acme.directory && b.contact == acme.contact);
            let reusable_config = reusable_config.filter(|_| acme.external_account.is_none());
            acme.account = reusable_config.and_then(|previous| previous.account.clone());
        }
        if self.state.tls.acme == acme {
            return unchanged();
        }
        self.state.tls.acme = acme;
        // Retry orders that failed with the previous settings.
        self.state.tls.orders.clear();
        done()
    }

    pub(in crate::apply) fn acme_update(&mut self, update: &AcmeUpdate) -> ApplyResult {
        match update {
            AcmeUpdate::Account { directory, account } => self.store_acme_account(directory, account),
            AcmeUpdate::Challenge { name, token, key_authorization } => {
                if [name, token, key_authorization].iter().any(|text| text.len() > MAX_TEXT_LEN) {
                    return Err(invalid("the challenge is too long"));
                }
                let index = self.index;
                self.ensure_order(name)?.challenge = Some(Challenge {
                    token: token.clone(),
                    key_authorization: key_authorization.clone(),
                    index,
                });
                done()
            }
            AcmeUpdate::Failed { name, reason, retry_at, earliest_retry_at } => {
                self.record_order_failure(name, reason, *retry_at, *earliest_retry_at)
            }
            AcmeUpdate::Issued(certificate) => {
                let mut certificate = certificate.clone();
                certificate.origin = CertificateOrigin::Acme;
                self.store_certificate(certificate, None)
            }
            AcmeUpdate::Renewal { certificate, at } => self.set_renewal_time(*certificate, *at),
        }
    }

    fn store_acme_account(&mut self, directory: &str, account: &Redacted) -> ApplyResult {
        match &mut self.state.tls.acme {
            Some(acme) if acme.directory == directory && account.0.len() <= MAX_KEY_BYTES => {
                acme.account = Some(account.clone());
                done()
            }
            _ => Err(Rejection::Conflict {
                reason: "the ACME settings have changed since this request began".to_owned(),
            }),
        }
    }

    /// Returns the ACME order for a domain, creating the order if needed. The domain must be in use by an
    /// environment.
    fn ensure_order(&mut self, name: &str) -> Result<&mut CertificateOrder, Rejection> {
        if !domains::needs_certificate(self.state, &domains::names(self.state), name) {
            return Err(not_found(format!("domain {name:?}")));
        }
        Ok(self.state.tls.orders.entry(name.to_owned()).or_default())
    }

    fn record_order_failure(
        &mut self,
        name: &str,
        reason: &str,
        retry_at: Millis,
        earliest_retry_at: Option<Millis>,
    ) -> ApplyResult {
        let reason = crate::text::sanitize(reason, MAX_TEXT_LEN / 4);
        let order = self.ensure_order(name)?;
        let is_first_failure = order.attempts == 0;
        *order = CertificateOrder {
            challenge: None,
            attempts: order.attempts.saturating_add(1),
            retry_at,
            earliest_retry_at,
            failure: Some(reason.clone()),
        };
        if is_first_failure {
            let environment = self.first_owner([name]);
            self.emit(None, environment, EventKind::CertificateFailed { name: name.to_owned(), reason });
        }
        done()
    }

    pub(in crate::apply) fn retry_certificate(&mut self, name: &str) -> ApplyResult {
        match self.state.tls.orders.get_mut(name) {
            Some(order) if order.retry_at > 0 => {
                order.retry_at = 0;
                done()
            }
            Some(_) => unchanged(),
            None => Err(not_found(format!("certificate order for {name:?}"))),
        }
    }

    /// Brings forward the next retry of the failed certificate orders for an environment's domains. A
    /// deployment triggers this, because users often deploy again after they have corrected DNS or a
    /// firewall.
    pub(in crate::apply) fn retry_certificates_of(&mut self, environment: EnvironmentId) {
        let earlier_time =
            |order: &CertificateOrder| order.earliest_retry_at.filter(|at| *at < order.retry_at);
        // Return early in the usual case, because listing all domains is expensive.
        if self.state.tls.orders.values().all(|order| earlier_time(order).is_none()) {
            return;
        }
        let retries: Vec<_> = domains::names(self.state)
            .iter()
            .filter_map(|(name, owners)| domains::order_for(self.state, name, *owners.get(&environment)?))
            .filter_map(|(name, order)| Some((name.clone(), earlier_time(order)?)))
            .collect();
        for (name, at) in retries {
            self.state.tls.orders.entry(name).and_modify(|order| order.retry_at = at);
        }
    }

    fn first_owner<'n>(&self, names: impl IntoIterator<Item = &'n str>) -> Option<EnvironmentId> {
        let owners = domains::names(self.state);
        names.into_iter().find_map(|name| owners.get(name)?.keys().next().copied())
    }

    fn set_renewal_time(&mut self, id: CertificateId, at: Millis) -> ApplyResult {
        let certificate = Arc::make_mut(&mut self.state.tls.certificates).get_mut(&id);
        let certificate = certificate.ok_or_else(|| not_found(format!("certificate {id}")))?;
        if certificate.renew_at == at {
            return unchanged();
        }
        certificate.renew_at = at;
        done()
    }

    /// Returns the certificates that will still be in use after `new` is stored. They must be kept even if
    /// they have expired, or their domains would be served over plain HTTP. As a shortcut, returns an empty
    /// set if no certificate has expired.
    fn certificates_needed_beside(&self, new: &Certificate) -> BTreeSet<CertificateId> {
        let has_expired = |certificate: &Certificate| certificate.not_after <= self.wall_time;
        if !self.format.keeps_expired_certificates() || !self.state.tls.certificates.values().any(has_expired)
        {
            return BTreeSet::new();
        }
        let certificate_for = self.state.tls.certificates_by_name();
        let names = domains::names(self.state);
        names
            .keys()
            .filter(|name| !new.covers(name))
            .filter_map(|name| Some(certificate_for(name)?.0))
            .collect()
    }

    /// Stores a certificate. Removes expired certificates that are not needed, and any certificate with the same names
    /// and origin as the new one.
    fn store_certificate(&mut self, certificate: Certificate, actor: Option<String>) -> ApplyResult {
        validate_certificate(&certificate)?;
        let wall_time = self.wall_time;
        let needed = self.certificates_needed_beside(&certificate);
        let tls = &mut self.state.tls;
        if tls.certificates.values().any(|existing| *existing == certificate) {
            return unchanged();
        }
        Arc::make_mut(&mut tls.certificates).retain(|id, existing| {
            let is_replaced = existing.origin == certificate.origin && existing.names == certificate.names;
            !is_replaced && (existing.not_after > wall_time || needed.contains(id))
        });
        if tls.certificates.len() >= MAX_DOMAINS_OR_CERTS {
            return Err(invalid(format!(
                "the cluster already has {MAX_DOMAINS_OR_CERTS} certificates; remove some domains first"
            )));
        }
        tls.orders.retain(|name, _| !certificate.covers(name));
        tls.last_certificate_id += 1;
        let id = CertificateId(tls.last_certificate_id);
        let names: Vec<_> = certificate.names.iter().cloned().collect();
        let environment = self.first_owner(names.iter().map(String::as_str));
        let event = EventKind::CertificateIssued { names, issuer: certificate.issuer.clone(), actor };
        Arc::make_mut(&mut self.state.tls.certificates).insert(id, certificate);
        self.emit(None, environment, event);
        done()
    }
}

fn validate_certificate(certificate: &Certificate) -> Result<(), Rejection> {
    let Certificate { names, chain, key, not_before, not_after, issuer, .. } = certificate;
    if names.is_empty() || names.len() > MAX_CERTIFICATE_NAMES {
        return Err(invalid(format!("a certificate must cover 1 to {MAX_CERTIFICATE_NAMES} names")));
    }
    for name in names {
        validate::check_domain(name.strip_prefix("*.").unwrap_or(name), LogFormat(FIRST_FORMAT))?;
    }
    if chain.len() > MAX_CHAIN_BYTES || key.0.len() > MAX_KEY_BYTES || issuer.len() > MAX_TEXT_LEN {
        return Err(invalid("the certificate is too long"));
    }
    if not_before >= not_after {
        return Err(invalid("the certificate expires before it becomes valid"));
    }
    Ok(())
}

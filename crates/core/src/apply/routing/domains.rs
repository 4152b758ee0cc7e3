//! Custom domains of environments, TLS certificates and ACME orders.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::apply::{ApplyContext, ApplyResult, done, invalid, not_found, unchanged, validate};
use crate::command::{AcmeUpdate, Rejection};
use crate::model::{
    Acme, Certificate, CertificateId, CertificateOrder, CertificateOrigin, Challenge, EnvironmentId,
    EventKind, Millis, Redacted,
};
use crate::routing::domains::{self, DomainOrigin};
use crate::routing::host;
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
        let existing = self.state.environment(project, environment);
        let environment_id = existing.map(|e| e.id);
        if environment_id.is_some() && self.state.domains.get(name) == environment_id.as_ref() {
            return unchanged();
        }
        if self.format.shares_added_domains() {
            self.check_added_domain(project, existing, name)?;
        } else {
            self.check_exclusive_domain(project, environment_id, name)?;
        }
        if self.state.domains.len() >= MAX_DOMAINS_OR_CERTS {
            return Err(invalid(format!(
                "the cluster already has {MAX_DOMAINS_OR_CERTS} custom domains; remove some first"
            )));
        }
        let id = self.ensure_environment(project, environment);
        Arc::make_mut(&mut self.state.domains).insert(name.to_owned(), id);
        self.share_wildcards(id, &[name.to_owned()]);
        self.emit(
            None,
            Some(id),
            EventKind::DomainAdded { name: name.to_owned(), actor: self.actor.to_owned() },
        );
        done()
    }

    pub(in crate::apply) fn remove_domain(&mut self, name: &str) -> ApplyResult {
        let previous_names = domains::names(self.state);
        let Some(environment) = Arc::make_mut(&mut self.state.domains).remove(name) else {
            return match previous_names.get(name) {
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
        if self.format.shares_certificates() {
            self.release_certificates(previous_names, None);
        } else {
            self.release_certificates_of_domain(name);
        }
        let event = EventKind::DomainRemoved { name: name.to_owned(), actor: self.actor.to_owned() };
        self.emit(None, Some(environment), event);
        done()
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
        if self.format.shares_certificates() {
            self.record_removal(&domains::names(self.state), std::slice::from_ref(&certificate));
        }
        let environment = certificate
            .environment
            .filter(|id| !self.format.shares_certificates() || self.state.environments.contains_key(id))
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
            let reusable_config = previous_acme.filter(|previous| {
                let is_same_account = if self.format.merges_records() {
                    acme.external_account.is_none() || acme.external_account == previous.external_account
                } else {
                    acme.external_account.is_none() && acme.contact == previous.contact
                };
                is_same_account && previous.directory == acme.directory
            });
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
        Arc::make_mut(&mut tls.lost_names).retain(|name| !certificate.covers(name));
        tls.last_certificate_id += 1;
        let id = CertificateId(tls.last_certificate_id);
        let names: Vec<_> = certificate.names.iter().cloned().collect();
        let environment = self.first_owner(names.iter().map(String::as_str));
        let event = EventKind::CertificateIssued { names, issuer: certificate.issuer.clone(), actor };
        Arc::make_mut(&mut self.state.tls.certificates).insert(id, certificate);
        if self.format.shares_certificates() {
            // Whoever uploads a certificate must be a deployer of every project that it covers.
            self.share_with_covered_environments(&[id]);
        }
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

//! TLS certificates for application domains, and the ACME orders that obtain them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::model::id::{CertificateId, EnvironmentId, Index, Millis};
use crate::model::redacted::Redacted;

/// Certificates, ACME configuration and pending orders.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tls {
    #[serde(rename = "last")]
    pub last_certificate_id: u64,
    /// Wrapped in an `Arc` because the cluster state is cloned often.
    pub certificates: Arc<BTreeMap<CertificateId, Certificate>>,
    /// The ACME account used to order certificates. If `None`, no certificates are ordered.
    pub acme: Option<Acme>,
    /// Pending and failed orders, by domain name.
    pub orders: BTreeMap<String, Order>,
    /// For each uploaded wildcard certificate, the other environments that it is shared with. They keep it in
    /// use after its own environment is gone.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub shared_wildcards: Arc<BTreeMap<CertificateId, BTreeSet<EnvironmentId>>>,
    /// The host names that have had no certificate since theirs was removed.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub lost_names: Arc<BTreeSet<String>>,
}

impl Tls {
    /// Returns the certificate to serve for a domain. If several match, returns the one that expires last.
    #[must_use]
    pub fn certificate_for(&self, name: &str) -> Option<(CertificateId, &Certificate)> {
        let candidates = self.certificates.iter().filter(|(_, certificate)| certificate.covers(name));
        candidates.max_by_key(|(id, c)| (c.not_after, **id)).map(|(id, certificate)| (*id, certificate))
    }

    /// Returns a lookup function equivalent to [`Tls::certificate_for`]. Faster for many lookups, because the
    /// certificates are scanned only once.
    pub fn certificates_by_name<'a>(&'a self) -> impl Fn(&str) -> Option<(CertificateId, &'a Certificate)> {
        let mut latest_expiry = BTreeMap::<&str, (Millis, CertificateId)>::new();
        for (id, certificate) in self.certificates.iter() {
            let candidate = (certificate.not_after, *id);
            for name in &certificate.names {
                latest_expiry
                    .entry(name)
                    .and_modify(|best| *best = candidate.max(*best))
                    .or_insert(candidate);
            }
        }
        move |name| {
            let wildcard_match =
                name.split_once('.').and_then(|(_, rest)| latest_expiry.get(&*format!("*.{rest}")).copied());
            let (_, id) = latest_expiry.get(name).copied().max(wildcard_match)?;
            Some((id, self.certificates.get(&id)?))
        }
    }

    /// Returns whether a certificate is renewed automatically and its renewal is less than a day overdue.
    pub(crate) fn renews(&self, certificate: &Certificate, wall_now: Millis) -> bool {
        certificate.origin == CertificateOrigin::Acme
            && self.acme.is_some()
            && wall_now < certificate.renew_at.saturating_add(crate::model::DAY)
    }

    /// Returns the pending challenges that edges must respond to.
    pub fn challenges(&self) -> impl Iterator<Item = (&String, &Challenge)> {
        self.orders.iter().filter_map(|(name, order)| Some((name, order.challenge.as_ref()?)))
    }
}

/// An ACME server (RFC 8555) and the cluster's account on it. The server's terms of service have been
/// accepted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acme {
    /// URL of the ACME directory.
    pub directory: String,
    /// Contact email address for the account.
    pub contact: Option<String>,
    /// Root certificate in PEM for verifying the ACME server, if the server uses a private CA.
    #[serde(rename = "root")]
    pub root_cert: Option<String>,
    /// Encrypted account credentials, created with the first order.
    pub account: Option<Redacted>,
    /// Encrypted key ID and key for external account binding (RFC 8555, section 7.3.4).
    #[serde(rename = "binding", default, skip_serializing_if = "Option::is_none")]
    pub external_account: Option<Redacted>,
    /// Certificate profile to request. `None` uses the server's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub profile: Option<String>,
    /// Configuration for DNS-01 challenges (RFC 8555, section 8.4).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dns: Option<AcmeDns>,
}

/// The DNS provider and credentials for DNS-01 challenges.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcmeDns {
    /// Provider name, such as `cloudflare`.
    pub provider: String,
    /// DNS zones whose domains are validated with DNS-01. Empty means all domains.
    pub zones: BTreeSet<String>,
    /// Encrypted settings and credentials.
    pub secret: Redacted,
}

/// How a certificate was obtained.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CertificateOrigin {
    /// Ordered and renewed through ACME.
    Acme,
    /// Uploaded by a user, who must also renew the certificate.
    Uploaded,
}

/// A certificate with its private key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificate {
    /// Normalised domain names. A wildcard such as `*.example.com` covers all direct subdomains.
    pub names: BTreeSet<String>,
    /// The certificate chain in PEM.
    pub chain: String,
    /// The encrypted private key in PEM.
    pub key: Redacted,
    /// Start of the validity period, in Unix milliseconds.
    pub not_before: Millis,
    /// End of the validity period, in Unix milliseconds.
    pub not_after: Millis,
    /// When the certificate should be renewed, in Unix milliseconds.
    pub renew_at: Millis,
    /// Human-readable issuer name.
    pub issuer: String,
    #[serde(rename = "from")]
    pub origin: CertificateOrigin,
    /// The environment that the certificate was uploaded for, which may no longer exist. If a wildcard of the
    /// certificate covers domains of other environments, those domains are not redirected to HTTPS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub environment: Option<EnvironmentId>,
}

impl Certificate {
    pub(crate) fn has_wildcard(&self) -> bool {
        self.names.iter().any(|name| name.starts_with("*."))
    }

    /// Returns whether the certificate covers `name`, exactly or by wildcard.
    #[must_use]
    pub fn covers(&self, name: &str) -> bool {
        self.names.contains(name)
            || name.split_once('.').is_some_and(|(_, rest)| {
                self.names.iter().any(|pattern| pattern.strip_prefix("*.").is_some_and(|base| base == rest))
            })
    }
}

/// A pending certificate order for one domain.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    /// The current challenge, while validation is in progress.
    pub challenge: Option<Challenge>,
    /// Number of consecutive failures.
    pub attempts: u32,
    /// Time of the next attempt, in Unix milliseconds.
    pub retry_at: Millis,
    /// The lower limit for `retry_at`, which a deployment moves to an earlier time to get the certificate
    /// sooner. The limit keeps retries within the ACME server's rate limits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub earliest_retry_at: Option<Millis>,
    /// The most recent error message.
    pub failure: Option<String>,
}

/// An ACME challenge for one domain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Challenge {
    /// The token in the HTTP-01 request path.
    pub token: String,
    /// The key authorization (RFC 8555, section 8.1). Used for both HTTP-01 and TLS-ALPN-01.
    #[serde(rename = "authorization")]
    pub key_authorization: String,
    /// Index of the log entry that published the challenge to edges.
    #[serde(rename = "since")]
    pub index: Index,
}

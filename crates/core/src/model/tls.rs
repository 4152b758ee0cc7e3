//! Names that people add to environments, and the certificates with which edges answer for names.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::id::{CertificateId, EnvironmentId, Index, Millis};
use super::spec::Opaque;

/// Everything that edges need for TLS, and what is on its way.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tls {
    /// The last number given to a certificate.
    pub last: u64,
    /// Certificates. Shared between copies of the state, which are made often.
    pub certificates: Arc<BTreeMap<CertificateId, Certificate>>,
    /// Where certificates are ordered; nowhere where `None`.
    pub acme: Option<Acme>,
    /// Names for which a certificate is being ordered, or could not be.
    pub orders: BTreeMap<String, Order>,
}

impl Tls {
    /// The certificate with which a name is answered: the one that is valid the longest.
    #[must_use]
    pub fn certificate_for(&self, name: &str) -> Option<(CertificateId, &Certificate)> {
        let covering = self.certificates.iter().filter(|(_, certificate)| certificate.covers(name));
        covering.max_by_key(|(id, c)| (c.not_after, **id)).map(|(id, certificate)| (*id, certificate))
    }

    /// [`Tls::certificate_for`] for many names: all certificates are looked at once, and not for each name.
    pub fn certificates_by_name<'a>(&'a self) -> impl Fn(&str) -> Option<(CertificateId, &'a Certificate)> {
        let mut longest = BTreeMap::<&str, (Millis, CertificateId)>::new();
        for (id, certificate) in self.certificates.iter() {
            let own = (certificate.not_after, *id);
            for name in &certificate.names {
                longest.entry(name).and_modify(|known| *known = own.max(*known)).or_insert(own);
            }
        }
        move |name| {
            let wildcard =
                name.split_once('.').and_then(|(_, rest)| longest.get(&*format!("*.{rest}")).copied());
            let (_, id) = longest.get(name).copied().max(wildcard)?;
            Some((id, self.certificates.get(&id)?))
        }
    }

    /// Challenges that edges must be able to answer.
    pub fn challenges(&self) -> impl Iterator<Item = (&String, &Challenge)> {
        self.orders.iter().filter_map(|(name, order)| Some((name, order.challenge.as_ref()?)))
    }
}

/// Where certificates are ordered: a server of RFC 8555 and an account there. Its terms were agreed to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acme {
    /// The URL of its directory.
    pub directory: String,
    /// The address that it may write to.
    pub contact: Option<String>,
    /// The root certificate of its own web server in PEM, where that is none of the public ones.
    pub root: Option<String>,
    /// The account, sealed; made with the first order.
    pub account: Option<Opaque>,
    /// To which account with its operator that is bound (RFC 8555, 7.3.4): its id and its key, sealed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub binding: Option<Opaque>,
    /// Which kind of certificate, of those that the server offers; its usual one where `None`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub profile: Option<String>,
    /// How names are shown to be ours by records of DNS (RFC 8555, 8.4): the provider for display, and all it needs, sealed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dns: Option<AcmeDns>,
}

/// Who keeps the records of names, and with what they are changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcmeDns {
    /// The word for the provider, such as `cloudflare`.
    pub provider: String,
    /// Names below these domains are shown to be ours so; all where empty.
    pub zones: BTreeSet<String>,
    /// Settings and credentials, sealed.
    pub secret: Opaque,
}

/// How a certificate came here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CertificateFrom {
    /// Ordered by ACME, and renewed so.
    Acme,
    /// Given by a person, who renews it.
    Uploaded,
}

/// A certificate with its key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificate {
    /// The names in it, normalised; `*.example.com` for all names right below.
    pub names: BTreeSet<String>,
    /// It and those up to the root, in PEM.
    pub chain: String,
    /// Its key in PEM, sealed.
    pub key: Opaque,
    /// When it begins to be valid, in Unix milliseconds.
    pub not_before: Millis,
    /// Until when it is valid, in Unix milliseconds.
    pub not_after: Millis,
    /// When it is to be renewed, in Unix milliseconds.
    pub renew_at: Millis,
    /// Who signed it, for a person.
    pub issuer: String,
    /// How it came here.
    pub from: CertificateFrom,
    /// The environment that it was given for. Others whose names it covers, too, are not sent to HTTPS for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub environment: Option<EnvironmentId>,
}

impl Certificate {
    /// Whether it is for this name, by itself or with all beside it.
    #[must_use]
    pub fn covers(&self, name: &str) -> bool {
        self.names.contains(name)
            || name.split_once('.').is_some_and(|(_, rest)| {
                self.names.iter().any(|own| own.strip_prefix("*.").is_some_and(|base| base == rest))
            })
    }
}

/// A certificate on its way for one name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    /// By what the name is shown to be ours, while that is asked.
    pub challenge: Option<Challenge>,
    /// How often it failed in a row.
    pub attempts: u32,
    /// Not before this moment it is tried again, in Unix milliseconds.
    pub retry_at: Millis,
    /// Why it failed last, for a person.
    pub failure: Option<String>,
}

/// What a server of ACME asks of a name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Challenge {
    /// The part of the path that it asks by HTTP.
    pub token: String,
    /// What it is answered, RFC 8555 section 8.1; also the secret of TLS-ALPN-01.
    pub authorization: String,
    /// The log index since which edges can know it.
    pub since: Index,
}

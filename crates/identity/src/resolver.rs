//! Selects a node's server certificate by SNI name. If the cluster has a certificate for that name, the node
//! presents that certificate, which browsers trust. Otherwise the node presents its own node certificate,
//! which other nodes and the CLI verify.

use std::sync::Arc;

use parking_lot::RwLock;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use temps_core::model::Authorities;
use temps_core::routing::table::Certificates;
use tracing::warn;

use crate::certificate::certified_key;
use crate::subject::parse_node_name;
use crate::{CLUSTER_DNS_NAME, CertificateMap, NodeIdentity, authority};

/// Server certificates by SNI name, kept in sync with the cluster state.
#[derive(Debug, Default)]
pub struct SniCertificates {
    by_host: RwLock<CertificateMap<Arc<CertifiedKey>>>,
    /// Certificate chains by CA name; empty while clients trust only the original CA. See
    /// [`authority::server_chains`].
    by_authority: RwLock<Vec<(String, Arc<CertifiedKey>)>>,
}

impl SniCertificates {
    /// Replaces the certificates. Each one is served for the names that it covers. Unusable certificates are
    /// logged and skipped.
    pub fn replace(&self, certificates: &Certificates) {
        let provider = default_provider();
        let mut by_host = CertificateMap::default();
        for certificate in &certificates.0 {
            match certified_key(certificate, &provider) {
                Ok(key) => {
                    let key = Arc::new(key);
                    for name in certificate.names.iter().filter(|name| !is_reserved_name(name)) {
                        by_host.add(name, certificate.not_after, &key);
                    }
                }
                Err(error) => warn!(names = ?certificate.names, error, "skipping an unusable certificate"),
            }
        }
        *self.by_host.write() = by_host;
    }

    /// Reissues this node's client-facing certificates from the given CAs.
    pub fn set_authorities(&self, identity: &NodeIdentity, authorities: &Authorities) {
        let chains = if authorities.is_first() {
            Ok(Vec::new())
        } else {
            authority::server_chains(identity, authorities, &default_provider())
        };
        match chains {
            Ok(chains) => *self.by_authority.write() = chains,
            Err(error) => warn!(%error, "cannot issue a certificate for this node from the cluster's new CA"),
        }
    }

    fn find(&self, host: &str) -> Option<Arc<CertifiedKey>> {
        let host_cert = self.by_host.read().find(host).cloned();
        // Nodes always verify each other with the original CA.
        host_cert
            .or_else(|| if parse_node_name(host).is_some() { None } else { self.chain_for_authority(host) })
    }

    /// Returns the chain for the CA with this SNI name, falling back to the current CA.
    fn chain_for_authority(&self, name: &str) -> Option<Arc<CertifiedKey>> {
        let chains = self.by_authority.read();
        let chain = chains.iter().find(|(ca_name, _)| ca_name == name).or_else(|| chains.first())?;
        Some(Arc::clone(&chain.1))
    }
}

/// Returns whether the name is reserved for node certificates. No other certificate may be served for such a
/// name.
fn is_reserved_name(name: &str) -> bool {
    CLUSTER_DNS_NAME.split_once('.').is_some_and(|(_, base)| name.ends_with(base))
}

#[derive(Debug)]
pub(crate) struct Resolver {
    pub(crate) certificates: Arc<SniCertificates>,
    pub(crate) node_cert: Arc<CertifiedKey>,
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let host = hello.server_name().unwrap_or_default().to_ascii_lowercase();
        let cert = self.certificates.find(&host);
        Some(cert.unwrap_or_else(|| Arc::clone(&self.node_cert)))
    }
}

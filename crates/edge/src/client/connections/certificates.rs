//! Server certificates for client connections, selected by host name.
//!
//! Each certificate has its own TLS configuration, so selecting one during a handshake needs no lock. An
//! update builds a new keyring; existing connections keep their certificate.

use std::collections::HashMap;
use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use rcgen::{CertificateParams, CustomExtension, KeyPair};
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::{Ticketer, default_provider};
use rustls::pki_types::PrivateKeyDer;
use rustls::server::{ClientHello, NoServerSessionStorage, ProducesTickets, ResolvesServerCert};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ServerConfig, version};
use temps_core::routing::table::{Certificates, ServerCertificate};
use temps_identity::CertificateMap;
use temps_identity::certificate::certified_key;
use temps_identity::tls::{HTTP1, HTTP2};
use tracing::warn;

/// ALPN protocol ID of the ACME TLS-ALPN-01 challenge (RFC 8737). Such a connection only inspects the
/// certificate.
pub(crate) const ACME_ALPN: &[u8] = b"acme-tls/1";

/// A certificate's TLS configuration and the host names it covers.
#[derive(Debug)]
pub(crate) struct ServerCert {
    pub(crate) config: Arc<ServerConfig>,
    names: Vec<String>,
    not_after: u64,
}

impl ServerCert {
    pub(crate) fn covers(&self, host: &str) -> bool {
        let parent_domain = host.split_once('.').map(|(_, parent_domain)| parent_domain);
        self.names.iter().any(|name| match name.strip_prefix("*.") {
            Some(wildcard_base) => parent_domain == Some(wildcard_base),
            None => name == host,
        })
    }
}

/// An immutable snapshot of all certificates.
#[derive(Debug)]
pub(crate) struct Keyring {
    by_host: CertificateMap<Arc<ServerCert>>,
    /// The certificate for clients that send no SNI.
    fallback: Option<Arc<ServerCert>>,
    no_cert_config: Arc<ServerConfig>,
}

impl Keyring {
    /// Returns the certificate for `host`. If several cover it, the one that expires last wins.
    pub(crate) fn find(&self, host: &str) -> Option<&Arc<ServerCert>> {
        self.by_host.find(host)
    }

    /// Returns the certificate for clients that send no SNI. Prefers wildcards, then the most host names,
    /// then the latest expiry.
    pub(crate) fn fallback(&self) -> Option<&Arc<ServerCert>> {
        self.fallback.as_ref()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_host.is_empty()
    }

    /// Returns a TLS configuration that fails the handshake with the proper alert. Used for hosts without a
    /// certificate.
    pub(crate) fn no_cert_config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.no_cert_config)
    }
}

/// Builds keyrings that all share one session ticketer, so that clients can resume TLS sessions across
/// certificate updates.
#[derive(Debug)]
pub(crate) struct KeyringBuilder {
    provider: Arc<CryptoProvider>,
    ticketer: Arc<dyn ProducesTickets>,
    no_cert_config: Arc<ServerConfig>,
    /// Certificates of the previous keyring, for reuse.
    cache: HashMap<ServerCertificate, Arc<ServerCert>>,
}

impl KeyringBuilder {
    pub(crate) fn new() -> Result<Self, rustls::Error> {
        let provider = Arc::new(default_provider());
        let ticketer = Ticketer::new()?;
        let no_cert_config = Arc::new(server_config(&provider, &ticketer, Arc::new(NoCertResolver))?);
        Ok(Self { provider, ticketer, no_cert_config, cache: HashMap::new() })
    }

    /// Builds a keyring. An unusable certificate is logged and skipped, so that it does not affect the
    /// others.
    pub(crate) fn build(&mut self, certificates: &Certificates) -> Keyring {
        let mut cache = HashMap::new();
        let mut by_host = CertificateMap::default();
        for certificate in &certificates.0 {
            let cert = match self.cache.get(certificate) {
                Some(cert) => Arc::clone(cert),
                None => match self.load_cert(certificate) {
                    Ok(cert) => Arc::new(cert),
                    Err(reason) => {
                        warn!(names = ?certificate.names, reason, "skipping unusable certificate");
                        continue;
                    }
                },
            };
            for name in &certificate.names {
                by_host.add(name, cert.not_after, &cert);
            }
            cache.insert(certificate.clone(), cert);
        }
        let fallback_rank = |cert: &&Arc<ServerCert>| {
            let is_wildcard = cert.names.iter().any(|name| name.starts_with("*."));
            (is_wildcard, cert.names.len(), cert.not_after)
        };
        // Iterate in input order, so that every node picks the same fallback.
        let usable_certs = certificates.0.iter().filter_map(|certificate| cache.get(certificate));
        let fallback = usable_certs.max_by_key(fallback_rank).cloned();
        self.cache = cache;
        Keyring { by_host, fallback, no_cert_config: Arc::clone(&self.no_cert_config) }
    }

    fn load_cert(&self, certificate: &ServerCertificate) -> Result<ServerCert, String> {
        let key = certified_key(certificate, &self.provider)?;
        let config = server_config(&self.provider, &self.ticketer, Arc::new(SingleCertAndKey::from(key)))
            .map_err(|error| error.to_string())?;
        Ok(ServerCert {
            config: Arc::new(config),
            names: certificate.names.clone(),
            not_after: certificate.not_after,
        })
    }
}

fn server_config(
    provider: &Arc<CryptoProvider>,
    ticketer: &Arc<dyn ProducesTickets>,
    resolver: Arc<dyn ResolvesServerCert>,
) -> Result<ServerConfig, rustls::Error> {
    let mut config = ServerConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(&[&version::TLS13, &version::TLS12])?
        .with_no_client_auth()
        .with_cert_resolver(resolver);
    config.alpn_protocols = vec![HTTP2.to_vec(), HTTP1.to_vec()];
    config.ticketer = Arc::clone(ticketer);
    config.session_storage = Arc::new(NoServerSessionStorage {});
    Ok(config)
}

/// Builds the TLS configuration for an ACME TLS-ALPN-01 challenge (RFC 8737).
///
/// # Errors
/// Fails if the challenge certificate cannot be generated.
pub(crate) fn challenge_config(host: &str, authorization: &str) -> Result<Arc<ServerConfig>, String> {
    let digest = digest(&SHA256, authorization.as_bytes());
    let generate_cert = || {
        let mut params = CertificateParams::new(vec![host.to_owned()])?;
        params.custom_extensions = vec![CustomExtension::new_acme_identifier(digest.as_ref())];
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        Ok::<_, rcgen::Error>((params.self_signed(&key)?, key))
    };
    let (certificate, key) = generate_cert().map_err(|error| error.to_string())?;
    let provider = default_provider();
    let key = PrivateKeyDer::try_from(key.serialize_der()).map_err(str::to_owned)?;
    let key = provider.key_provider.load_private_key(key).map_err(|error| error.to_string())?;
    // Skip validation: the certificate has a critical extension that only ACME servers understand.
    let cert = CertifiedKey::new(vec![certificate.der().clone()], key);
    let mut config = ServerConfig::builder_with_provider(Arc::new(provider))
        .with_protocol_versions(&[&version::TLS13, &version::TLS12])
        .map_err(|error| error.to_string())?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(cert)));
    config.alpn_protocols = vec![ACME_ALPN.to_vec()];
    Ok(Arc::new(config))
}

#[derive(Debug)]
struct NoCertResolver;

impl ResolvesServerCert for NoCertResolver {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        None
    }
}

//! Parses and validates application certificates and their keys, in the PEM form that users and ACME servers
//! provide.

mod chain;

use std::collections::BTreeSet;

use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use temps_core::routing::host;
use temps_core::routing::table::ServerCertificate;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

pub use chain::{Chain, sort_chain};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateInfo {
    /// Normalised DNS names, including wildcards such as `*.example.com`.
    pub names: BTreeSet<String>,
    /// Start of the validity period, in Unix milliseconds.
    pub not_before: u64,
    /// End of the validity period, in Unix milliseconds.
    pub not_after: u64,
    /// Human-readable issuer name.
    pub issuer: String,
}

/// Converts a PEM chain and its key for use with rustls, checking that they match.
///
/// # Errors
/// A description of the problem, which never includes the key.
pub fn certified_key(
    certificate: &ServerCertificate,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, String> {
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(certificate.chain.as_bytes()).collect();
    let chain = chain.map_err(|error| format!("invalid certificate: {error}"))?;
    let key = PrivateKeyDer::from_pem_slice(certificate.key.as_bytes())
        .map_err(|error| format!("invalid private key: {error}"))?;
    CertifiedKey::from_der(chain, key, provider).map_err(|error| error.to_string())
}

/// Parses a certificate chain (leaf first) and checks that the key matches the leaf.
///
/// # Errors
/// A user-facing description of the problem, which never includes the key.
pub fn parse(chain: &str, key: &str) -> Result<CertificateInfo, String> {
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(chain.as_bytes()).collect();
    let certificates = certificates.map_err(|e| format!("the certificate is not valid PEM: {e}"))?;
    let leaf = certificates
        .first()
        .cloned()
        .ok_or("the certificate is not in PEM format: there is no BEGIN CERTIFICATE line")?;
    let private_key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|_| {
        "the key is not a private key in PEM format, or the key is password-protected".to_owned()
    })?;
    let leaf_matches = chain::matches_key(&leaf, &private_key);
    let matches_key = |cert| chain::matches_key(cert, &private_key);
    if !leaf_matches && certificates.iter().any(matches_key) {
        return Err(
            "the certificates are in the wrong order: the leaf certificate must come first, then its issuer, and so on up to the root"
                .to_owned(),
        );
    }
    CertifiedKey::from_der(certificates, private_key, &default_provider()).map_err(|_| {
        "the key does not belong to the certificate, or the key type is not supported".to_owned()
    })?;
    let (_, cert) =
        X509Certificate::from_der(&leaf).map_err(|e| format!("the certificate is damaged: {e}"))?;
    let names = dns_names(&cert)?;
    let validity = cert.validity();
    Ok(CertificateInfo {
        names,
        not_before: to_millis(validity.not_before.timestamp()),
        not_after: to_millis(validity.not_after.timestamp()),
        issuer: issuer_name(&cert),
    })
}

/// Returns when the first certificate in `pem` expires, in Unix milliseconds.
///
/// # Errors
/// Fails if `pem` has no readable certificate.
pub fn expiry(pem: &str) -> Result<u64, String> {
    let der = CertificateDer::from_pem_slice(pem.as_bytes())
        .map_err(|e| format!("the certificate is not valid PEM: {e}"))?;
    let (_, cert) =
        X509Certificate::from_der(&der).map_err(|e| format!("the certificate is damaged: {e}"))?;
    Ok(to_millis(cert.validity().not_after.timestamp()))
}

fn to_millis(seconds: i64) -> u64 {
    u64::try_from(seconds).unwrap_or(0).saturating_mul(1_000)
}

fn dns_names(cert: &X509Certificate<'_>) -> Result<BTreeSet<String>, String> {
    let alt_names =
        cert.subject_alternative_name().map_err(|e| format!("the certificate is damaged: {e}"))?;
    let mut names = BTreeSet::new();
    for name in alt_names.iter().flat_map(|names| &names.value.general_names) {
        let GeneralName::DNSName(name) = name else { continue };
        let pattern = host::normalise_pattern(name);
        names.insert(
            pattern.map_err(|e| format!("the certificate contains the invalid host name {name:?}: {e}"))?,
        );
    }
    if names.is_empty() {
        return Err(
            "the certificate contains no host name: it needs a DNS subject alternative name".to_owned()
        );
    }
    Ok(names)
}

fn issuer_name(cert: &X509Certificate<'_>) -> String {
    let issuer = cert.issuer();
    let parts = issuer.iter_organization().chain(issuer.iter_common_name());
    let name_parts: Vec<_> = parts.filter_map(|part| part.as_str().ok()).collect();
    let text = if name_parts.is_empty() { issuer.to_string() } else { name_parts.join(" ") };
    text.chars().filter(|c| !c.is_control()).take(200).collect()
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, KeyPair};

    use super::parse;

    fn self_signed(names: &[&str]) -> (String, String) {
        let names: Vec<_> = names.iter().map(|n| (*n).to_owned()).collect();
        let mut params = CertificateParams::new(names).unwrap();
        params.distinguished_name.push(DnType::OrganizationName, "Ann's\u{7} shop");
        params.not_before = rcgen::date_time_ymd(2026, 1, 1);
        params.not_after = rcgen::date_time_ymd(2027, 1, 1);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        (params.self_signed(&key).unwrap().pem(), key.serialize_pem())
    }

    #[test]
    fn parses_names_validity_and_issuer() {
        let (chain, key) = self_signed(&["Shop.example", "*.shop.example", "10.0.0.1"]);
        let info = parse(&chain, &key).unwrap();
        assert_eq!(info.names.iter().collect::<Vec<_>>(), ["*.shop.example", "shop.example"]);
        assert_eq!((info.not_before, info.not_after), (1_767_225_600_000, 1_798_761_600_000));
        assert!(info.issuer.starts_with("Ann's shop"), "{}", info.issuer);
    }

    #[test]
    fn reports_invalid_input_without_leaking_key() {
        let ((chain, key), (_, other_key)) = (self_signed(&["a.example"]), self_signed(&["a.example"]));
        let (ip_chain, ip_key) = self_signed(&["10.0.0.1"]);
        for (chain, key, expected) in [
            (chain.as_str(), other_key.as_str(), "does not belong"),
            (&chain, "secret", "not a private key in PEM"),
            (&chain, &chain, "not a private key in PEM"),
            ("", &key, "there is no BEGIN CERTIFICATE"),
            (&key, &key, "there is no BEGIN CERTIFICATE"),
            (&chain.replace('M', "%"), &key, "not valid PEM"),
            (&ip_chain, &ip_key, "contains no host name"),
        ] {
            let error = parse(chain, key).unwrap_err();
            assert!(error.contains(expected) && !error.contains("secret"), "{error}");
        }
    }
}

//! Certificate signing requests (CSRs), with which a machine obtains its node certificate.

use std::path::Path;
use std::{fs, io};

use rcgen::{CertificateParams, DistinguishedName, KeyPair, PKCS_ECDSA_P256_SHA256, PublicKeyData};
use sha2::{Digest, Sha256};
use x509_parser::prelude::{FromDer, X509Certificate, X509CertificationRequest};

use crate::error::IdentityError;
use crate::files::{self, FileMode};
use crate::store::{self, NODE_KEY_FILE};
use crate::subject::pem_to_der;

/// Generates a key pair and a CSR for it. Returns the DER request and the PEM key.
///
/// # Errors
/// [`IdentityError::Signing`] if either cannot be generated.
pub fn generate_csr() -> Result<(Vec<u8>, String), IdentityError> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    Ok((build_csr(&key)?, key.serialize_pem()))
}

/// Like [`generate_csr`], but reuses the key from an earlier attempt if `dir` has one. Otherwise stores the
/// new key in `dir`. This makes it safe to retry a join after a crash.
///
/// # Errors
/// [`IdentityError`] if the key cannot be read, stored or used.
pub fn pending_csr(dir: &Path) -> Result<(Vec<u8>, String), IdentityError> {
    let path = dir.join(NODE_KEY_FILE);
    match store::read_key(&path) {
        Ok(key_pem) => Ok((build_csr(&parse_key(&key_pem)?)?, key_pem)),
        Err(IdentityError::File { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
            let (csr, key_pem) = generate_csr()?;
            fs::create_dir_all(dir)
                .and_then(|()| files::write_atomically(&path, key_pem.as_bytes(), FileMode::OwnerOnly))
                .map_err(|source| IdentityError::File { path, source })?;
            Ok((csr, key_pem))
        }
        Err(error) => Err(error),
    }
}

/// Creates a CSR for an existing PEM key.
///
/// # Errors
/// [`IdentityError`] if the key is invalid.
pub(crate) fn csr_for(key_pem: &str) -> Result<Vec<u8>, IdentityError> {
    build_csr(&parse_key(key_pem)?)
}

/// Returns the hex SHA-256 of the request's public key.
///
/// # Errors
/// [`IdentityError::Damaged`] if the request is malformed or not signed by that key.
pub fn csr_fingerprint(csr_der: &[u8]) -> Result<String, IdentityError> {
    let damaged_error = |reason: String| IdentityError::damaged("the certificate request", reason);
    let (rest, csr) =
        X509CertificationRequest::from_der(csr_der).map_err(|e| damaged_error(e.to_string()))?;
    if !rest.is_empty() {
        return Err(damaged_error("it has trailing data".to_owned()));
    }
    csr.verify_signature().map_err(|e| damaged_error(e.to_string()))?;
    Ok(fingerprint_of_spki(csr.certification_request_info.subject_pki.raw))
}

pub(crate) fn fingerprint_of_cert(subject: &'static str, pem: &str) -> Result<String, IdentityError> {
    let der = pem_to_der(subject, pem)?;
    let (_, cert) = X509Certificate::from_der(&der).map_err(|e| IdentityError::damaged(subject, e))?;
    Ok(fingerprint_of_spki(cert.public_key().raw))
}

fn fingerprint_of_spki(spki_der: &[u8]) -> String {
    hex::encode(Sha256::digest(spki_der))
}

pub(crate) fn fingerprint_of_key(key_pem: &str) -> Result<String, IdentityError> {
    Ok(fingerprint_of_spki(&parse_key(key_pem)?.subject_public_key_info()))
}

fn build_csr(key: &KeyPair) -> Result<Vec<u8>, IdentityError> {
    // The cluster assigns all names, so the request contains none.
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    Ok(params.serialize_request(key)?.der().to_vec())
}

fn parse_key(key_pem: &str) -> Result<KeyPair, IdentityError> {
    KeyPair::from_pem(key_pem).map_err(|e| IdentityError::damaged("a key", e))
}

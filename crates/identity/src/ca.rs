//! The cluster's own certificate authority.

use std::fmt;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SanType,
    SerialNumber,
};
use rustls_pki_types::CertificateSigningRequestDer;
use temps_core::model::NodeId;
use time::{Duration, OffsetDateTime};

use crate::error::IdentityError;
use crate::subject::{CLUSTER_DNS_NAME, node_name};
use crate::{csr, secret_bytes};

/// Lifetime of a CA. `temps cluster rotate-ca` must be run before it expires.
const CA_VALIDITY: Duration = Duration::days(30 * 365);
const NODE_CERT_VALIDITY: Duration = Duration::days(10 * 365);
/// Certificates are backdated by this much to tolerate clock skew between nodes.
const CLOCK_SKEW_MARGIN: Duration = Duration::days(1);

#[derive(Clone, PartialEq, Eq)]
pub struct ClusterCa {
    pub cert_pem: String,
    pub key_pem: String,
}

impl fmt::Debug for ClusterCa {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterCa").finish_non_exhaustive()
    }
}

impl ClusterCa {
    /// Generates a new self-signed CA.
    ///
    /// # Errors
    /// [`IdentityError::Signing`] if the key or certificate cannot be generated.
    pub fn create(cluster: &str) -> Result<Self, IdentityError> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let mut params = params_valid_for(CA_VALIDITY);
        params.distinguished_name.push(DnType::CommonName, format!("{cluster} temps CA"));
        // With path length 0, this CA can sign node certificates but not intermediate CAs.
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let cert = params.self_signed(&key)?;
        Ok(Self { cert_pem: cert.pem(), key_pem: key.serialize_pem() })
    }

    /// Issues a PEM certificate for `node` from the signing request `csr_der`. Only the public key is taken
    /// from the request.
    ///
    /// # Errors
    /// [`IdentityError`] if the request is malformed, not signed by its own key, or not for a P-256 key.
    pub fn sign_node(&self, csr_der: &[u8], node: NodeId) -> Result<String, IdentityError> {
        self.sign_node_until(csr_der, node, OffsetDateTime::now_utc() + NODE_CERT_VALIDITY)
    }

    /// Like [`ClusterCa::sign_node`], with an explicit expiry time.
    ///
    /// # Errors
    /// See [`ClusterCa::sign_node`].
    pub fn sign_node_until(
        &self,
        csr_der: &[u8],
        node: NodeId,
        not_after: OffsetDateTime,
    ) -> Result<String, IdentityError> {
        let request = CertificateSigningRequestParams::from_der(&CertificateSigningRequestDer::from(csr_der))
            .map_err(|e| IdentityError::damaged("the certificate request", e))?;
        if request.public_key.algorithm() != &PKCS_ECDSA_P256_SHA256 {
            return Err(IdentityError::damaged(
                "the certificate request",
                "its key is not an ECDSA P-256 key",
            ));
        }
        let mut params = params_valid_for(NODE_CERT_VALIDITY);
        params.not_after = not_after;
        params.distinguished_name.push(DnType::CommonName, node_name(node));
        for name in [node_name(node), CLUSTER_DNS_NAME.to_owned()] {
            params.subject_alt_names.push(SanType::DnsName(name.try_into()?));
        }
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;

        let issuer = Issuer::from_ca_cert_pem(&self.cert_pem, self.key()?)?;
        let cert =
            CertificateSigningRequestParams { params, public_key: request.public_key }.signed_by(&issuer)?;
        Ok(cert.pem())
    }

    fn key(&self) -> Result<KeyPair, IdentityError> {
        KeyPair::from_pem(&self.key_pem).map_err(|e| IdentityError::damaged("the CA key", e))
    }

    pub(crate) fn check_key_matches(&self) -> Result<(), IdentityError> {
        if csr::fingerprint_of_cert("the CA certificate", &self.cert_pem)?
            == csr::fingerprint_of_key(&self.key_pem)?
        {
            Ok(())
        } else {
            Err(IdentityError::Mismatch("the CA certificate does not match the CA key".to_owned()))
        }
    }
}

fn params_valid_for(validity: Duration) -> CertificateParams {
    let now = OffsetDateTime::now_utc();
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.not_before = now - CLOCK_SKEW_MARGIN;
    params.not_after = now + validity;
    params.serial_number = Some(random_serial());
    params
}

/// Generates a random, positive serial number of at most 20 bytes, as RFC 5280 section 4.1.2.2 requires.
fn random_serial() -> SerialNumber {
    let mut bytes: [u8; 16] = secret_bytes::random();
    bytes[0] = bytes[0] & 0x7f | 0x40;
    SerialNumber::from_slice(&bytes)
}
